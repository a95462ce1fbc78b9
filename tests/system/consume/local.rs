//! Copies of events in a second set of tables.

use outbox_core::{
    Envelope, HandlerError, OutboxEvent, OutboxStore, Relay, Router, Status,
    consume::{InboundStore, LocalPublisher},
    publish::Publication,
    testing::{Inspect, MemoryStore, TestRelay},
};
use outbox_seaorm::{SeaOrmStore, TableNames};
use outbox_tests::{
    database::TestDatabase,
    events::{CodeRequested, NoteTaken, OrderPlaced, placed},
    for_each_database,
    running::{Running, fast, run_program},
    subject::{Sql, Subject},
    wait::until,
};
use std::time::Duration;
use tokio::time::{Instant, sleep};

for_each_database! {
    a_copy_is_given_up_when_its_event_would_be,
}

async fn ignore<E: OutboxEvent>(_: E) -> Result<(), HandlerError> {
    Ok(())
}

fn publications<S: InboundStore + Clone>(local: LocalPublisher<S>) -> Router {
    let local = Publication::new("local.handlers", local);
    let local = local.event::<OrderPlaced>().event::<NoteTaken>().event::<CodeRequested>();
    Router::builder().publish(local).build().unwrap()
}

/// A relay that copies a note, and then an order of the same key.
fn publishing(local: LocalPublisher<MemoryStore>) -> (MemoryStore, Running) {
    let (outbox, note) =
        (MemoryStore::default(), Envelope::new(&NoteTaken { text: "a".to_owned() }).unwrap());
    outbox.append_envelopes(&[note, placed(1)].map(|event| event.with_ordering_key("a"))).unwrap();
    (outbox.clone(), Running::start(Relay::new(outbox, publications(local)).with_config(fast())))
}

fn handling_orders(copies: &MemoryStore) -> Running {
    let router = Router::builder().on("tests.order", ignore::<OrderPlaced>).build().unwrap();
    Running::start(Relay::new(copies.clone(), router).with_config(fast()))
}

/// The clock is paused, so the minutes take no time.
async fn until_dispatched(store: &MemoryStore) {
    let is_done = || store.rows().iter().all(|row| row.status == Status::Dispatched);
    for _ in 0..120 {
        if !is_done() {
            sleep(Duration::from_secs(1)).await;
        }
    }
    assert!(is_done(), "{:?}", store.rows());
}

/// Returns the events that were copied for a handler.
fn names(store: &MemoryStore) -> Vec<String> {
    store
        .rows()
        .iter()
        .filter(|row| row.resolved_at.is_none())
        .map(|row| row.envelope.event_type.to_string())
        .collect()
}

const BOTH: [&str; 2] = ["notes.note-taken", "orders.order-placed"];

#[outbox_tests::test(start_paused = true)]
async fn an_event_without_a_handler_is_kept_and_blocks_no_key() {
    let copies = MemoryStore::default();
    // It is the first start, and the relay of the handlers is a little later.
    let (outbox, publishing) = publishing(LocalPublisher::new(copies.clone()));
    sleep(Duration::from_millis(500)).await;
    let handling = handling_orders(&copies);
    let started = Instant::now();
    until_dispatched(&outbox).await;
    until_dispatched(&copies).await;
    assert!(
        started.elapsed() < Duration::from_secs(5),
        "a relay of this process has all handlers of the build"
    );
    assert_eq!((names(&copies), copies.rows().len()), (vec!["orders.order-placed".to_owned()], 2));
    tokio::join!(publishing.stop(), handling.stop());
}

#[outbox_tests::test(start_paused = true)]
async fn an_event_is_copied_for_a_program_that_is_away() {
    let copies = MemoryStore::default();
    run_program(&copies, "worker", "search.index").await;
    let (outbox, publishing) = publishing(LocalPublisher::new(copies.clone()));
    until_dispatched(&outbox).await;
    assert_eq!(names(&copies), ["orders.order-placed"]);
    publishing.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn an_event_is_copied_for_a_new_handler_whose_relay_is_still_starting() {
    let copies = MemoryStore::default();
    run_program(&copies, "worker", "search.index").await;
    let (outbox, publishing) = publishing(LocalPublisher::new(copies.clone()));
    sleep(Duration::from_secs(20)).await;
    let router = Router::builder().on("tests.note", ignore::<NoteTaken>).build().unwrap();
    let handling = Running::start(Relay::new(copies.clone(), router).with_config(fast()));
    until_dispatched(&outbox).await;
    assert_eq!(names(&copies), BOTH);
    tokio::join!(publishing.stop(), handling.stop());
}

#[outbox_tests::test(start_paused = true)]
async fn all_events_are_copied_until_a_relay_has_run_on_the_tables() {
    let copies = MemoryStore::default();
    let (outbox, publishing) = publishing(LocalPublisher::new(copies.clone()));
    until_dispatched(&outbox).await;
    assert_eq!(names(&copies), BOTH);
    publishing.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn events_without_a_handler_are_copied_on_request() {
    let copies = MemoryStore::default();
    let handling = handling_orders(&copies);
    until("it runs", || async { !copies.control().await.unwrap().relays.is_empty() }).await;
    let (outbox, publishing) = publishing(LocalPublisher::new(copies.clone()).keep_unhandled());
    until_dispatched(&outbox).await;
    assert_eq!(names(&copies), BOTH);
    tokio::join!(publishing.stop(), handling.stop());
}

async fn a_copy_is_given_up_when_its_event_would_be(database: &TestDatabase) {
    const COPIES: TableNames = TableNames::new().prefix("handled_");
    COPIES.migrate(&database.db).await.unwrap();
    Sql::new(database).append(&[Envelope::new(&CodeRequested { account_id: 1 }).unwrap()]).await;
    given_up_copy(SeaOrmStore::new(database.db.clone()), COPIES.store(database.db.clone())).await;
}

#[outbox_tests::test]
async fn a_copy_in_memory_is_given_up_when_its_event_would_be() {
    let outbox = MemoryStore::default();
    outbox.append(CodeRequested { account_id: 1 });
    given_up_copy(outbox, MemoryStore::default()).await;
}

/// The event has 15 minutes. It is copied after ten, and the handler's relay comes six minutes later.
async fn given_up_copy<S: InboundStore + Clone + Inspect>(outbox: S, copies: S) {
    let mut publishing =
        TestRelay::new(outbox, publications(LocalPublisher::new(copies.clone()).keep_unhandled()));
    publishing.advance(Duration::from_mins(10));
    publishing.drain().await.assert_all_dispatched();
    assert_eq!(copies.unfinished(9).await.unwrap(), 1);
    let refuse = |_: CodeRequested| async { Err::<(), _>(HandlerError::transient("it is called")) };
    let router = Router::builder().on("tests.code", refuse).build().unwrap();
    let mut handling = TestRelay::new(copies.clone(), router);
    handling.advance(Duration::from_mins(6));
    handling.pass().await;
    assert_eq!(copies.unfinished(9).await.unwrap(), 0, "the copy is too late");
}
