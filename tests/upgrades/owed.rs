//! Checks the events of `history.rs` in SQL tables.

use super::{
    history::{LIVE_EVENTS, OWED, OWED_AFTER_REPAIRS, assert_events, by_key, chain, repair_events},
    service::{CURRENT, Site},
};
use outbox_tests::wait::until;

impl Site<'_> {
    /// Lets the current build take over, and checks what operators see and which handlers run.
    pub(super) async fn assert_takeover(self) {
        self.assert_history().await;
        self.execute("DELETE FROM calls").await;
        let service = self.serve(CURRENT);
        self.assert_owed_calls().await;
        service.stop().await;
        assert_eq!(self.calls().await, [""; 0]);
    }

    /// Needs a running relay.
    pub(super) async fn assert_owed_calls(self) {
        self.until_live(LIVE_EVENTS[0].into()).await;
        assert_eq!(self.calls().await, OWED);
        repair_events(&self.store()).await;
        self.until_live(LIVE_EVENTS[1].into()).await;
        assert_eq!(self.calls().await, OWED_AFTER_REPAIRS);
        let unresolved = format!("{} WHERE status = 'dead' AND resolved_at IS NULL", self.table("outbox"));
        assert_eq!(self.database.count(&unresolved).await, 0);
    }

    pub(super) async fn assert_history(self) {
        assert_events(&self.store()).await;
        let (outbox, attempts) = (self.table("outbox"), self.table("outbox_attempts"));
        let strays =
            format!("{outbox} o JOIN {attempts} a ON a.outbox_id = o.id AND a.message_id <> o.message_id");
        assert_eq!(self.database.count(&strays).await, 0);
        assert_eq!(
            self.database.count(&format!("{outbox} WHERE crashes = 1 AND status = 'claimed'")).await,
            1
        );
        let bytes = chain(&self.store(), "replayed/1").await[0].contents.as_ref().unwrap().payload.len();
        assert_eq!(
            self.database
                .count(&format!("{outbox} WHERE ordering_key LIKE '%replayed' AND payload_bytes = {bytes}"))
                .await,
            3
        );
    }

    pub(super) async fn until_live(self, rows: i64) {
        let live = format!("{} WHERE finished_at IS NULL", self.table("outbox"));
        until("the due events are delivered", || async { self.database.count(&live).await <= rows }).await;
    }

    /// Takes the recorded calls, as one line for each key.
    pub(super) async fn calls(self) -> Vec<String> {
        let calls = self.texts("SELECT concat_ws(' ', handler, label) FROM calls ORDER BY id").await;
        self.execute("DELETE FROM calls").await;
        by_key(calls)
    }
}
