//! Deliveries and recorded effects, for every release from table format 4 on.

use super::{
    history::{OWED_DELIVERIES, OWED_DELIVERIES_AFTER_REPAIRS, assert_late_successes, releases_from},
    service::{CURRENT, Site, last_release},
};
use outbox_core::{
    Envelope, MessageId, OutboxOperator, OutboxStore, RowId,
    operate::Effect,
    spi::{ClaimRequest, EffectChange, Mark, Transition},
    testing::FaultPoint,
};
use outbox_tests::{
    conformance::{BESIDE, repeating, request},
    database::TestDatabase,
    events::placed,
    for_each_empty_database,
    payments::{self, Provider},
    subject::{Memory, Subject},
    wait::until,
};
use sea_orm::TransactionTrait;
use std::time::Duration;

for_each_empty_database! {
    the_committed_data_of_deliveries_keeps_its_meaning,
    #[ignore = "needs the relay of a release"]
    a_release_runs_batches_beside_direct_calls_and_after_a_rollback,
    #[ignore = "needs the relay of a release"]
    workers_of_a_release_keep_events_for_a_handler_that_has_never_run,
    #[ignore = "needs the relay of a release"]
    a_release_reads_an_unfinished_step_as_uncertain_and_keeps_its_result,
}

const FOLDER: &str = "data/deliveries";

impl Site<'_> {
    /// The ids of the deliveries that match, as operators write them.
    async fn deliveries(self, condition: &str) -> Vec<RowId> {
        let sql = format!("SELECT concat(id) FROM {} WHERE {condition}", self.table("outbox_deliveries"));
        self.texts(&sql).await.iter().map(|id| RowId(-id.parse::<i64>().unwrap())).collect()
    }

    /// Waits until all events are handed over, and the number of waiting deliveries has fallen to the given one.
    pub(super) async fn until_deliveries_wait(self, count: usize) {
        self.until_live(0).await;
        until("the deliveries end", async || self.deliveries("finished_at IS NULL").await.len() <= count)
            .await;
    }

    /// Stores a copy of an event, and returns it.
    async fn copy_event(self, id: MessageId, key: &str) -> Envelope {
        let payloads = self.texts(&format!("SELECT concat(payload) FROM {}", self.table("outbox"))).await;
        let event = Envelope::stored(id, "shop.step".to_owned(), 1, payloads[0].clone());
        let event = event.with_ordering_key(key);
        let tx = self.database.db.begin().await.unwrap();
        self.tables().outbox().append_envelopes(&tx, std::slice::from_ref(&event)).await.unwrap();
        tx.commit().await.unwrap();
        event
    }

    /// Copies an event with the key `a`, and writes the mark of a relay whose call of it is still running. Returns the mark of
    /// that call's success.
    async fn let_a_call_go(self) -> Mark {
        let event = self.copy_event(MessageId::new(), "a").await;
        let (store, request) = (self.store(), ClaimRequest { routes: &[event.event_name()], ..request(1) });
        let id = store.claim_ordered(&request, BESIDE).await.unwrap().rows[0].id;
        let (handlers, then) = (vec!["shop.ledger".to_owned()], Box::new(Transition::Dispatched));
        let leased = Transition::Leased { handlers: handlers.clone(), lease: Duration::from_hours(1), then };
        let transition = Transition::HandOver { handlers, then: Box::new(leased) };
        let mark = Mark { id, token: request.token, transition, is_replay: false };
        store.mark(std::slice::from_ref(&mark)).await.unwrap();
        let id = store.unfinished_rows(&[event.message_id]).await.unwrap()[0].id;
        Mark { id, transition: Transition::Deleted, ..mark }
    }

    /// The labels that a handler was called with, in the order of each key.
    pub(super) async fn calls_of(self, handler: &str) -> Vec<String> {
        let mut labels =
            self.texts(&format!("SELECT label FROM calls WHERE handler = '{handler}' ORDER BY id")).await;
        labels.sort_by_key(|label| label.split('/').next().map(str::to_owned));
        labels
    }
}

async fn the_committed_data_of_deliveries_keeps_its_meaning(database: &TestDatabase) {
    for release in releases_from("6fa3949") {
        Site::freeze(release, database, "history-of-deliveries", FOLDER).await;
        let site = Site::new(database, &format!("r{release}_")).await;
        site.create(release).await;
        site.load_from(release, FOLDER).await;
        site.migrate().await;
        let store = site.store();
        assert_late_successes(&store, release, site.deliveries("status = 'dispatched'").await).await;
        // Its delay may or may not be over.
        let [failing] = site.deliveries("status = 'pending' AND attempts = 1").await[..] else {
            panic!("{release}")
        };
        store.retry_now(failing).await.unwrap();

        let service = site.start(CURRENT, "serve-deliveries");
        site.until_deliveries_wait(3).await;
        for (handler, labels) in OWED_DELIVERIES {
            assert_eq!(site.calls_of(handler).await, labels, "{release}: {handler}");
        }
        site.execute("DELETE FROM calls").await;

        let open = "status = 'dead' AND resolved_at IS NULL AND error_class =";
        let [uncertain] = site.deliveries(&format!("{open} 'uncertain'")).await[..] else {
            panic!("{release}")
        };
        store.skip(uncertain, "bob", None).await.unwrap();
        for id in site.deliveries(&format!("{open} 'terminal'")).await {
            store.replay(id, "ann", None).await.unwrap();
        }
        site.until_deliveries_wait(0).await;
        let all = repeating("shop.pay", chrono::DateTime::UNIX_EPOCH);
        store.catch_up(&all, "ann", None).await.unwrap();
        site.until_deliveries_wait(0).await;
        service.stop().await;
        for (handler, labels) in OWED_DELIVERIES_AFTER_REPAIRS {
            assert_eq!(site.calls_of(handler).await, labels, "{release}: {handler}");
        }
        // No delivery waits for the program that this row names, and the row stays. Later releases don't write it.
        let fence = format!("{} WHERE name = 'newer-library'", site.table("outbox_control"));
        let has_fence = releases_from("b115b4b").all(|later| later != release);
        assert_eq!(database.count(&fence).await, i64::from(has_fence), "{release}");
    }
}

async fn a_release_runs_batches_beside_direct_calls_and_after_a_rollback(database: &TestDatabase) {
    let release = last_release();
    let site = Site::new(database, &format!("r{release}_")).await;
    site.run(release, "migrate").await.success();
    let mut old = site.start(release, "serve-batches");
    site.migrate().await;
    let mut new = site.start(CURRENT, "serve-batches");
    let (keys, mut saved) = (["a", "b", "c"], 0);
    let kinds = format!(
        "(SELECT DISTINCT handler FROM calls WHERE (handler = 'direct' AND relay <> '{release}') OR (handler = 'ledger' AND relay = '{release}')) AS kinds"
    );
    while saved < 12 || database.count(&kinds).await < 2 {
        assert!(saved < 2_000, "there is no direct call, or the release handles nothing");
        for key in keys {
            if saved % 2 == 0 { &mut old } else { &mut new }.save(&format!("{key}/{saved}")).await;
        }
        saved += 1;
    }
    // The release finishes what is left.
    new.stop().await;
    site.until_deliveries_wait(0).await;
    old.stop().await;

    // The release neither repeats nor overtakes a call that is running.
    let success = site.let_a_call_go().await;
    let mut old = site.start(release, "serve-batches");
    for key in keys {
        old.save(&format!("{key}/{saved}")).await;
    }
    site.until_live(0).await;
    let is_held = async || site.deliveries("finished_at IS NULL").await.len() == 2;
    until("only the call and the next event of its key are left", is_held).await;
    assert_eq!(site.calls_of("ledger").await.len(), 3 * saved + 2);
    assert_eq!(site.store().mark(&[success]).await.unwrap().marked, 1);
    site.until_deliveries_wait(0).await;
    old.stop().await;
    let labels: Vec<_> = keys.iter().flat_map(|key| (0..=saved).map(move |n| format!("{key}/{n}"))).collect();
    for handler in ["book", "ledger"] {
        assert_eq!(site.calls_of(handler).await, labels, "{release}: {handler}");
    }
}

async fn workers_of_a_release_keep_events_for_a_handler_that_has_never_run(database: &TestDatabase) {
    let (site, release) = (Site::new(database, "workers_").await, last_release());
    let labels: Vec<_> = (0..30).map(|n| format!("a/{n}")).collect();
    let mut parts = labels.chunks(5);
    let mut start = async |build, command| {
        let mut worker = site.start(build, command);
        for label in parts.next().unwrap() {
            worker.save(label).await;
        }
        site.until_live(0).await;
        worker
    };
    let book = start(release, "worker:book").await;
    let old_mail = start(release, "worker:mail").await;
    // The deploy adds `shop.crm`, and is rolled back before its worker has started.
    let new_mail = start(CURRENT, "worker:mail:crm").await;
    old_mail.stop().await;
    let old_mail = start(release, "worker:mail").await;
    new_mail.stop().await;
    let second_book = start(release, "worker:book").await;
    let crm = start(CURRENT, "worker:crm").await;
    site.until_deliveries_wait(0).await;
    tokio::join!(book.stop(), second_book.stop(), old_mail.stop(), crm.stop());
    for (handler, first) in [("book", 0), ("mail", 0), ("crm", 10)] {
        assert_eq!(site.calls_of(handler).await, labels[first..], "{handler}");
    }
}

/// Returns the record that a step leaves if its process dies at this point.
async fn record_of_step(point: FaultPoint) -> Effect {
    let subject = Memory::default();
    let id = subject.append(&[placed(1)]).await[0];
    let mut relay = payments::relay(&subject, Provider::with(&[]).router());
    relay.crash_at(point);
    relay.pass().await;
    payments::effect(&subject, id, true).await
}

async fn a_release_reads_an_unfinished_step_as_uncertain_and_keeps_its_result(database: &TestDatabase) {
    let (site, release) = (Site::new(database, "steps_").await, last_release());
    site.run(release, "migrate").await.success();
    let (store, mut old) = (site.store(), site.start(release, "serve-deliveries"));
    old.save("a/1").await;

    let mut records = Vec::new();
    for (point, label) in [(FaultPoint::AfterCall, "asking"), (FaultPoint::AfterResult, "result-stored")] {
        let (mut record, message_id) = (record_of_step(point).await, MessageId::new());
        assert_eq!((record.label(), record.state.as_str()), (label, "uncertain"));
        "shop.pay".clone_into(&mut record.handler);
        let change = EffectChange { message_id, handler: "shop.pay", from: None, to: Some(&record) };
        records.push((message_id, store.change_effect(&change).await.unwrap()));
        site.copy_event(message_id, label).await;
    }
    site.until_deliveries_wait(0).await;
    old.stop().await;

    let dead = site.deliveries("status = 'dead' AND error_class = 'uncertain'").await;
    assert_eq!((dead.len(), site.calls_of("pay").await), (2, vec!["a/1".to_owned()]));
    // The release's handler has no step, so it can't ask, and the replay allows another call. A stored result stays.
    for id in dead {
        store.replay(id, "ann", None).await.unwrap();
    }
    for (message_id, record) in records {
        let read = EffectChange { message_id, handler: "shop.pay", from: None, to: None };
        assert_eq!(store.change_effect(&read).await.unwrap(), record.filter(Effect::has_result));
    }
}
