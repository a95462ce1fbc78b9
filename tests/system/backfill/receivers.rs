use super::bank::{self, AccountEvent, Found, MIRROR, NAME, latest_run, options, with_mirror};
use chrono::DateTime;
use outbox_core::{
    OutboxOperator, OutboxTools,
    operate::{CatchUp, PublishAgain},
    publish::Publication,
    testing::MemoryBroker,
};
use outbox_seaorm::{Backfill, Batch, RelayConfig, StartOptions, prelude::*};
use outbox_tests::{command::outbox, database::TestDatabase, for_each_database, running::fast};
use sea_orm::Condition;
use std::{
    future::{Ready, ready},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
};

for_each_database! {
    only_the_receivers_get_a_run_and_a_page,
    only_a_named_publication_sends_the_events_also_again,
    the_command_shows_the_receivers_of_an_event on [sqlite],
    a_renamed_receiver_gets_its_events on [sqlite],
    unknown_receivers_are_refused on [sqlite],
    only_a_build_with_the_definition_of_a_run_works_on_it,
}

/// Counts the calls of handlers that no backfill names: an ordinary one, an independent one, and one of batches with a `Tx`.
#[derive(Clone, Default)]
pub(super) struct Others(Arc<[AtomicU32; 2]>);

impl Others {
    pub(super) fn add_to(&self, options: StartOptions) -> StartOptions {
        let [charge, mail, count] = [(); 3].map(|()| self.clone());
        options.router(move |router| {
            router
                .on_set("billing.charge", move |event: AccountEvent| charge.record([event]))
                .on_set("mail.send", move |event: AccountEvent| mail.record([event]))
                .independent("mail.send")
                .on_batch("sales.count", 100, move |events: Batch<AccountEvent>, _: Tx| {
                    count.record(events.into_iter().map(|(event, _)| event))
                })
        })
    }

    fn record(&self, events: impl IntoIterator<Item = AccountEvent>) -> Ready<Result<(), HandlerError>> {
        for event in events {
            self.0[usize::from(matches!(event, AccountEvent::Found(_)))].fetch_add(1, SeqCst);
        }
        ready(Ok(()))
    }

    pub(super) fn live(&self) -> u32 {
        self.0[0].load(SeqCst)
    }

    pub(super) fn of_backfill(&self) -> u32 {
        self.0[1].load(SeqCst)
    }
}

fn for_handler(id: &str) -> Backfill {
    Backfill::new(NAME, bank::raise_found).deliver_to([id])
}

/// Names the program, so that its relay stores its handlers in the registry.
fn registered(options: StartOptions) -> StartOptions {
    options.config(RelayConfig { program: "bank".to_owned(), ..fast() })
}

async fn only_the_receivers_get_a_run_and_a_page(database: &TestDatabase) {
    let (db, others, backfill) = (&database.db, Others::default(), for_handler(MIRROR));
    bank::create(db, 10).await;
    let mut relay = others.add_to(with_mirror()).backfill(backfill.clone()).test_relay(db).await.unwrap();
    backfill.start(db).await.unwrap();
    relay.drain().await.assert_all_dispatched();
    assert_eq!(bank::differences(db).await, []);

    bank::fill(db, 11..=12).await;
    assert_eq!(backfill.store_page(db, Condition::all(), None).await.unwrap().rows, 12);
    bank::with_balance(1, -1).update(db).await.unwrap();
    relay.drain().await.assert_all_dispatched();
    assert_eq!(bank::differences(db).await, []);
    assert_eq!((others.of_backfill(), others.live()), (0, 3));
}

async fn only_a_named_publication_sends_the_events_also_again(database: &TestDatabase) {
    let (db, broker, backfill) = (&database.db, MemoryBroker::default(), for_handler("broker.search"));
    bank::create(db, 3).await;
    let [search, billing] = ["search", "billing"]
        .map(|topic| Publication::new(&format!("broker.{topic}"), broker.clone()).events("bank.*").to(topic));
    let publishing = options().router(|router| router.publish(search).publish(billing));
    let relay = publishing.backfill(backfill.clone()).start(db).await.unwrap();
    backfill.start(db).await.unwrap();
    bank::finished(db).await;
    bank::delivered(db, "").await;

    for (publication, events) in [("broker.billing", 0), ("broker.search", 3)] {
        let again = PublishAgain::new(publication, DateTime::UNIX_EPOCH);
        assert_eq!(options().store(db).publish_again(&again, "ann", None).await.unwrap(), events);
    }
    bank::delivered(db, "").await;
    relay.shutdown().await.unwrap();
    let sent = broker.messages();
    assert_eq!(sent.iter().map(|message| &*message.destination).collect::<Vec<_>>(), ["search"; 6]);
    assert!(sent.iter().all(|message| !message.headers.contains_key("outbox-receivers")));
}

async fn the_command_shows_the_receivers_of_an_event(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 1).await;
    let relay = registered(Others::default().add_to(with_mirror())).start(db).await.unwrap();
    assert_eq!(for_handler(MIRROR).store_page(db, Condition::all(), None).await.unwrap().rows, 1);
    bank::delivered(db, "").await;
    relay.shutdown().await.unwrap();

    let text = outbox(database, &["show", "1"]).await.success().out;
    assert!(text.contains("receivers    mirror.apply") && !text.contains("billing.charge"), "{text}");
    let shown = outbox(database, &["show", "1", "--json"]).await.json();
    assert_eq!(shown["receivers"], serde_json::json!([MIRROR]));
    let handlers = shown["handlers"].as_array().unwrap();
    assert_eq!(handlers.iter().map(|history| &history["handler"]).collect::<Vec<_>>(), [MIRROR]);
}

async fn a_renamed_receiver_gets_its_events(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 3).await;
    // No relay has registered the former id yet.
    assert_eq!(for_handler(MIRROR).store_page(db, Condition::all(), None).await.unwrap().rows, 3);
    let renamed = || with_mirror().router(|router| router.formerly(MIRROR, "mirror.first"));
    renamed().test_relay(db).await.unwrap().drain().await.assert_all_dispatched();
    assert_eq!(bank::differences(db).await, []);

    let relay = registered(renamed()).start(db).await.unwrap();
    assert_eq!(for_handler(MIRROR).store_page(db, Condition::all(), None).await.unwrap().rows, 3);
    assert_eq!(database.count("outbox WHERE headers LIKE '%mirror.first%'").await, 3);
    bank::delivered(db, "").await;
    let mut request = CatchUp::new(MIRROR, DateTime::UNIX_EPOCH);
    request.dry_run = true;
    assert_eq!(options().store(db).catch_up(&request, "ann", None).await.unwrap().events, 6);
    relay.shutdown().await.unwrap();
}

async fn unknown_receivers_are_refused(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 3).await;
    let nobody = Backfill::new(NAME, bank::raise_found).deliver_to([""; 0]);
    for (backfill, expected) in
        [(for_handler("mirror.aply"), "did you mean \"mirror.apply\"?"), (nobody, "has no receiver")]
    {
        let error = with_mirror().backfill(backfill).start(db).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }

    let audit = async |_: bank::Changed| Ok::<_, HandlerError>(());
    let worker =
        with_mirror().router(move |router| router.on("audit.record", audit)).start(db).await.unwrap();
    for (id, expected) in
        [("mirror.aply", "no handler or publication has the id"), ("audit.record", "none of its receivers")]
    {
        let error = for_handler(id).store_page(db, Condition::all(), None).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    assert_eq!(database.count("outbox").await, 0);

    // The receiver can be in another program.
    let api = options().backfill(for_handler(MIRROR)).start(db).await.unwrap();
    api.shutdown().await.unwrap();
    worker.shutdown().await.unwrap();
}

async fn only_a_build_with_the_definition_of_a_run_works_on_it(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 3).await;
    let outdated = Backfill::new(NAME, |row: &bank::account::Model, events| {
        events.raise(Found { id: row.id, balance: 0 });
    });
    let old = with_mirror().backfill(outdated.deliver_to([MIRROR])).start(db).await.unwrap();
    let revised = for_handler(MIRROR).revision(2);
    assert!(revised.start_once(db).await.unwrap());
    assert_eq!(bank::waiting_for(db, "started with revision 2 of the table bank_accounts").await.rows, 0);

    let new = with_mirror().backfill(revised).start(db).await.unwrap();
    assert_eq!(bank::finished(db).await.rows, 3);
    bank::delivered(db, "").await;
    assert_eq!(bank::differences(db).await, []);

    outbox(database, &["backfill", "start", NAME]).await.failed(1, "when the deploy has ended");
    old.shutdown().await.unwrap();
    new.shutdown().await.unwrap();
    for other in [bank::backfill().revision(2), for_handler(MIRROR)] {
        for_handler(MIRROR).revision(2).start(db).await.unwrap();
        let drained = with_mirror().backfill(other).test_relay(db).await.unwrap().drain().await;
        assert!(drained.warnings[0].contains("but this build has"), "{:?}", drained.warnings);
    }
    let relay = with_mirror().backfill(for_handler(MIRROR).revision(3)).start(db).await.unwrap();
    options().store(db).start_backfill(NAME, "ann").await.unwrap();
    assert_eq!(latest_run(db).await.definition.unwrap().revision, 3);
    relay.shutdown().await.unwrap();
}
