use super::bank::{self, Changed, FOUND, Found, NAME, account, backfill, latest_run, options};
use outbox_core::{Envelope, OutboxOperator, operate::Pause};
use outbox_seaorm::{Backfill, RetryPolicy, Scheduled, StartOptions, prelude::*};
use outbox_tests::{
    command::outbox, database::TestDatabase, for_each_database, running::fast, subject::append, wait::until,
};
use sea_orm::ConnectionTrait;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::SeqCst},
    },
    time::Duration,
};

for_each_database! {
    a_run_waits_for_a_paused_handler_also_after_a_restart,
    a_run_waits_for_the_outage_of_an_independent_handler,
    dead_letters_stop_their_run_but_not_the_next_one,
    small_dead_pages_stop_a_run_until_they_are_replayed on [sqlite],
    the_command_fails_if_one_of_the_last_events_dies,
    a_run_does_not_wait_for_retries_or_behind_them,
    a_backlog_of_live_events_of_the_same_type_does_not_hold_up_a_run,
    pages_of_few_events_wait_for_a_paused_handler_too on [sqlite],
    a_run_does_not_wait_for_scheduled_events on [sqlite],
    a_run_waits_for_the_events_behind_an_outage_under_one_key on [postgres],
}

const HANDLER: &str = "index.put";

/// Options with the backfill and a handler that returns `result`. A retry comes after an hour.
fn failing(result: impl Fn() -> Result<(), HandlerError> + Clone + Send + Sync + 'static) -> StartOptions {
    let hour = Duration::from_hours(1);
    let retry = RetryPolicy { base: hour, cap: hour, ..RetryPolicy::default() };
    let handler = move |_: Found| std::future::ready(result());
    options().backfill(backfill()).router(|router| router.on(HANDLER, handler).retry::<Found>(retry))
}

async fn a_run_waits_for_a_paused_handler_also_after_a_restart(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 1_100).await;
    let (store, pause) = (options().store(db), Pause::Handler(HANDLER.to_owned()));
    store.pause(&pause, "ann", None).await.unwrap();
    backfill().start(db).await.unwrap();
    let first = failing(|| Ok(())).start(db).await.unwrap();
    let run = bank::waiting_for(db, "paused: handler index.put").await;
    first.shutdown().await.unwrap();
    assert!((501..=1_000).contains(&run.events) && run.wait.unwrap().is_for_handlers);

    let mut second = failing(|| Ok(())).test_relay(db).await.unwrap();
    assert!(second.drain().await.warnings[0].contains("handlers haven't finished"));
    assert_eq!(latest_run(db).await.events, run.events);

    store.resume(&pause).await.unwrap();
    second.drain().await.assert_all_dispatched();
    assert_eq!(database.count("outbox").await, 1_100);
}

async fn pages_of_few_events_wait_for_a_paused_handler_too(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 33_000).await;
    let sparse = Backfill::new(NAME, |row: &account::Model, events| {
        if row.id % 100 == 1 {
            bank::raise_found(row, events);
        }
    })
    .deliver_to_all();
    options().store(db).pause(&Pause::All, "ann", None).await.unwrap();
    backfill().start(db).await.unwrap();
    let drained = bank::with_mirror().backfill(sparse).test_relay(db).await.unwrap().drain().await;
    assert!(drained.warnings[0].contains("paused: everything"), "{:?}", drained.warnings);
}

async fn a_run_waits_for_the_outage_of_an_independent_handler(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 2_000).await;
    let options = failing(|| Err(HandlerError::unavailable("connection refused")));
    let relay = options.router(|router| router.independent(HANDLER)).start(db).await.unwrap();
    backfill().start(db).await.unwrap();
    bank::waiting_for(db, "handlers haven't finished its earlier pages (index.put").await;
    until("all events are handed over", async || {
        database.count("outbox WHERE finished_at IS NULL").await == 0
    })
    .await;
    let since = latest_run(db).await.updated_at;
    until("the run was written again", async || latest_run(db).await.updated_at > since).await;
    assert!(latest_run(db).await.events <= 1_000);
    relay.shutdown().await.unwrap();
}

async fn dead_letters_stop_their_run_but_not_the_next_one(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 1_600).await;
    let rejects = Arc::new(AtomicBool::new(true));
    let flag = rejects.clone();
    let options =
        failing(move || if flag.load(SeqCst) { Err(HandlerError::terminal("no tenant")) } else { Ok(()) });
    let relay = options.router(|router| router.independent(HANDLER)).start(db).await.unwrap();
    let start = ["backfill", "start", NAME, "--wait"];
    outbox(database, &start).await.failed(1, "dead letters (no tenant");
    bank::delivered(db, "").await;
    let dead = database.count("outbox_deliveries WHERE status = 'dead'").await;
    assert!(dead <= 1_000 && latest_run(db).await.is_running(), "{dead}");

    rejects.store(false, SeqCst);
    let second = outbox(database, &start).await.success();
    assert!(second.err.contains(&format!("older dead letters hold up {dead} events")), "{}", second.err);
    assert_eq!(latest_run(db).await.events, 1_600);
    relay.shutdown().await.unwrap();
}

async fn small_dead_pages_stop_a_run_until_they_are_replayed(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 60).await;
    let handler = async |_: Found| Err::<(), _>(HandlerError::terminal("no tenant"));
    let options = options().router(|router| router.on(HANDLER, handler));
    let relay = options.backfill(backfill().rows_per_second(6)).start(db).await.unwrap();
    let run = backfill().start(db).await.unwrap().id.to_string();
    bank::waiting_for(db, "dead letters (no tenant").await;
    bank::delivered(db, "").await;
    relay.shutdown().await.unwrap();

    outbox(database, &["replay", "--correlation", &run, "--yes"]).await.success();
    failing(|| Ok(())).test_relay(db).await.unwrap().drain().await.assert_no_warnings();
    assert_eq!(latest_run(db).await.rows, 60);
}

async fn the_command_fails_if_one_of_the_last_events_dies(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 3).await;
    let handler = async |event: Found| if event.id == 3 { Err(HandlerError::terminal("no")) } else { Ok(()) };
    let (store, pause) = (options().store(db), Pause::Handler(HANDLER.to_owned()));
    store.pause(&pause, "ann", None).await.unwrap();
    let relay =
        options().router(|router| router.on(HANDLER, handler)).backfill(backfill()).start(db).await.unwrap();
    let resume = async {
        until("the page is stored", async || database.count("outbox").await == 3).await;
        store.resume(&pause).await.unwrap();
    };
    let (waited, ()) = tokio::join!(outbox(database, &["backfill", "start", NAME, "--wait"]), resume);
    let list = format!("list --unresolved --correlation {}", latest_run(db).await.id);
    assert!(waited.err.contains(&list), "{}", waited.err);
    waited.failed(1, "the run has 1 dead letter (no");
    assert!(outbox(database, &list.split(' ').collect::<Vec<_>>()).await.success().out.contains(FOUND));
    relay.shutdown().await.unwrap();
}

async fn a_run_does_not_wait_for_retries_or_behind_them(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 1_100).await;
    // Every fifth call succeeds, so the circuit stays closed, in whichever order the calls end.
    let calls = Arc::new(AtomicU32::new(0));
    let mostly_later = move || match calls.fetch_add(1, SeqCst) % 5 {
        0 => Ok(()),
        _ => Err(HandlerError::transient("later").retry_after(Duration::from_hours(1))),
    };
    let mut config = fast();
    config.circuit.failures = 1_000;
    let relay = failing(mostly_later).config(config).start(db).await.unwrap();
    for _ in 0..2 {
        backfill().start(db).await.unwrap();
        assert_eq!(bank::finished(db).await.events, 1_100);
    }
    assert!(database.count("outbox WHERE finished_at IS NULL").await >= 2 * 880);
    relay.shutdown().await.unwrap();
}

async fn a_backlog_of_live_events_of_the_same_type_does_not_hold_up_a_run(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 1_100).await;
    let live = |id: i32| {
        let event = Envelope::new(&Found { id, balance: 0 }).unwrap();
        event.with_aggregate("other", &id.to_string()).with_header("tenant", "paused")
    };
    // These events get their ids while the first page is built.
    let raised = Arc::new(std::sync::Mutex::new(Vec::new()));
    let sink = raised.clone();
    let with_traffic = Backfill::new(NAME, move |row: &account::Model, events| {
        bank::raise_found(row, events);
        sink.lock().unwrap().extend([live(row.id), live(-row.id)]);
    })
    .deliver_to_all();
    let (store, is_held) = (options().store(db), Pause::Event(FOUND.to_owned()));
    store.pause(&is_held, "ann", None).await.unwrap();
    store.pause(&Pause::from_parts("header", "tenant=paused").unwrap(), "ann", None).await.unwrap();
    let options = options().router(|router| router.on(HANDLER, async |_: Found| Ok::<_, HandlerError>(())));
    let relay = options.backfill(with_traffic).start(db).await.unwrap();
    backfill().start(db).await.unwrap();
    bank::waiting_for(db, "paused").await;

    let backlog = raised.lock().unwrap()[..600].to_vec();
    append(db, &backlog).await;
    store.resume(&is_held).await.unwrap();
    assert_eq!(bank::finished(db).await.events, 1_100);
    assert_eq!(database.count("outbox WHERE aggregate_type = 'other' AND finished_at IS NULL").await, 600);
    relay.shutdown().await.unwrap();
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "bank.review-due", version = 1, ordering = none)]
struct ReviewDue {}

async fn a_run_does_not_wait_for_scheduled_events(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 1_100).await;
    let reviews = Backfill::new(NAME, |_: &account::Model, events| {
        events.raise(Scheduled::after(Duration::from_hours(1), ReviewDue {}));
    })
    .deliver_to_all();
    let options = options().router(|router| router.ignore::<ReviewDue>().ignore::<Changed>());
    let relay = options.backfill(reviews).start(db).await.unwrap();
    backfill().start(db).await.unwrap();
    bank::finished(db).await;
    assert_eq!(database.count("outbox WHERE finished_at IS NULL").await, 1_100);
    relay.shutdown().await.unwrap();
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "bank.ledger-line-found", version = 1, ordering = key(ledger))]
struct LineFound {
    ledger: i32,
}

async fn a_run_waits_for_the_events_behind_an_outage_under_one_key(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 1_600).await;
    let handler = async |_: LineFound| {
        Err::<(), _>(HandlerError::unavailable("down").retry_after(Duration::from_hours(1)))
    };
    let lines = Backfill::new(NAME, |_: &account::Model, events| events.raise(LineFound { ledger: 1 }))
        .deliver_to_all();
    let relay =
        options().router(|router| router.on(HANDLER, handler)).backfill(lines).start(db).await.unwrap();
    backfill().start(db).await.unwrap();
    bank::waiting_for(db, "down").await;
    // A claim does this when it meets rows behind the first of their key.
    let postpone = "UPDATE outbox SET turn_at = turn_at + interval '1 day' WHERE error_class IS NULL";
    db.execute_unprepared(postpone).await.unwrap();
    let since = latest_run(db).await.updated_at;
    until("the run was written again", async || latest_run(db).await.updated_at > since).await;
    assert!(latest_run(db).await.events <= 1_000);
    relay.shutdown().await.unwrap();
}
