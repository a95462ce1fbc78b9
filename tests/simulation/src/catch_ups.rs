//! Records which events each catch-up promises, and runs a purge after each of its steps.

use crate::{
    database::Database,
    history::Entry,
    operator::{event, progress},
    scenario::{Handler, Side},
    tables::Tables,
};
use outbox_core::{
    OutboxStore, Status,
    operate::{ListedRow, Purge, PurgeTarget, StateFilter},
    spi::catch_up::{Reached, Step},
};

/// A catch-up that has begun.
pub(crate) struct Promise {
    /// Its place in the history.
    began: usize,
    /// The kept events that the handler has to get, each with its first row if that is a dead letter.
    events: Vec<(usize, Option<i64>)>,
}

impl<D: Database> Tables<D> {
    pub(crate) async fn before_step(&self, step: &Step) {
        if step.dry_run || step.is_stored {
            return;
        }
        let (stage, handler) = (&self.stage, Handler::of(&step.job.handler));
        let mut rows = self.rows(&[Status::Dispatched, Status::Dead].map(StateFilter::Status)).await;
        rows.retain(|row| row.handler.is_none());
        let open = self.open_rows().await;
        // A delivery without a key needs no new place, so one that runs stays as it is.
        let stays = |row: &ListedRow| {
            row.ordering_key.is_none()
                && open.iter().any(|open| (open.event, open.handler) == (event(row), Some(handler)))
        };
        let has_had =
            |row: &ListedRow| row.status == "dispatched" || progress(row, handler).as_deref() == Some("done");
        let dead_letter = |row: &ListedRow| {
            let first = rows.iter().find(|first| first.message_id == row.message_id && first.replay == 0);
            first.filter(|first| first.status == "dead").map(|first| first.id.0)
        };
        let kept = rows.iter().filter(|row| has_had(row) && !stays(row));
        let events = kept.map(|row| (event(row), dead_letter(row))).collect();
        let began = stage.state().history.len();
        stage.record(Entry::RepeatBegins { side: self.side, handler, may_repeat: !step.job.skips_repeats });
        stage.state().catch_ups.insert(step.job.id.clone(), Promise { began, events });
    }

    /// Records the deliveries that a step has added without replacing one. `before` are the rows that preceded the step.
    pub(crate) async fn record_resumed_tokens(&self, before: &[ListedRow]) {
        for row in self.rows(&[StateFilter::Live]).await {
            let Some(handler) = row.handler.as_deref() else { continue };
            let earlier = || before.iter().filter(|other| other.message_id == row.message_id);
            if earlier().all(|other| other.handler != row.handler) {
                let tokens = earlier().filter(|other| other.handler.is_none()).map(|other| other.claims);
                let token = tokens.max().unwrap_or_default();
                self.stage.record(Entry::TokensResume(self.side, Handler::of(handler), event(&row), token));
            }
        }
    }

    pub(crate) async fn after_step(&self, step: &Step) {
        let (stage, retention) =
            (&self.stage, self.stage.settings.retention.filter(|_| self.side == Side::Outbox));
        if !step.dry_run && step.reached == Reached::End {
            let Promise { began, events } =
                stage.state().catch_ups.remove(&step.job.id).expect("it has begun");
            // Only a purge is a reason to leave out a dead letter that the handler had, and only if it is named.
            let is_named =
                |id: i64| retention.is_some() && step.job.named.iter().any(|(named, _)| *named == id);
            let events = events.into_iter().filter(|(_, dead)| !dead.is_some_and(is_named));
            let (handler, events) =
                (Handler::of(&step.job.handler), events.map(|(event, _)| event).collect());
            stage.record(Entry::RepeatEnds {
                side: self.side,
                handler,
                began,
                events,
                may_repeat: !step.job.skips_repeats,
            });
        }
        stage.travel().await;
        if let Some(older_than) = retention {
            let purge = Purge { target: PurgeTarget::Dispatched, older_than, limit: 1_000 };
            self.purge(&purge).await.expect("the operator's store has no faults");
        }
    }
}
