//! One endpoint fails, is disabled, paused and repaired, while another one notices nothing.

use super::{SECRET, Server, Table, local, relay, status, stored, try_once};
use chrono::{DateTime, TimeDelta, Utc};
use outbox_core::{
    OutboxOperator, Router, Status,
    operate::{HeaderFilter, ListRequest, StateFilter},
    testing::TestRelay,
};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    conformance::repeating,
    database::TestDatabase,
    for_each_database,
    receiving::numbered,
    running::{Running, fast},
    subject::append,
    wait::until,
};
use outbox_webhooks::{FAN_OUT, Requests};
use sea_orm::ConnectionTrait;
use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU16, Ordering::SeqCst},
    },
    time::Duration,
};

for_each_database! {
    one_endpoint_is_paused_skipped_and_sent_its_requests_again,
    a_replay_and_a_catch_up_start_the_time_until_a_request_is_given_up_anew,
}

/// The endpoint `ill` answers with the status in the returned value, and all others with 200.
async fn customers(first: u16) -> (Server, Arc<AtomicU16>) {
    let code = Arc::new(AtomicU16::new(first));
    let answer = code.clone();
    (
        Server::start(move |endpoint, _| status(if endpoint == "ill" { answer.load(SeqCst) } else { 200 }))
            .await,
        code,
    )
}

async fn raise(database: &TestDatabase, numbers: Range<u32>) {
    append(&database.db, &numbers.map(numbered).collect::<Vec<_>>()).await;
}

async fn count(store: &SeaOrmStore, endpoint: &str, state: StateFilter) -> usize {
    store.list(&ListRequest::new(&Requests::to(store, endpoint).filter(state))).await.unwrap().rows.len()
}

async fn one_endpoint_is_paused_skipped_and_sent_its_requests_again(database: &TestDatabase) {
    let ((server, _), store) = (customers(200).await, SeaOrmStore::new(database.db.clone()));
    let requests = Requests::to(&store, "ill");
    let start = || Running::start(relay(&store, local(&store, server.table(&["ill", "well"]))));
    let has = async |endpoint, n| {
        until(endpoint, || async {
            server.of(endpoint).len() == n && count(&store, endpoint, StateFilter::Live).await == 0
        })
        .await;
    };
    requests.pause("ann", None).await.unwrap();
    raise(database, 0..3).await;
    let running = start();
    has("well", 3).await;
    until("it waits", || async { database.count("outbox WHERE error_class = 'paused'").await == 1 }).await;
    running.stop().await;
    assert_eq!((requests.skip("ann", None).await.unwrap(), server.of("ill").len()), (3, 0));

    raise(database, 3..6).await;
    let running = start();
    has("well", 6).await;
    assert!(server.of("ill").is_empty() && requests.resume().await.unwrap());
    has("ill", 3).await;
    let report = requests.send_again(DateTime::UNIX_EPOCH, "ann", None).await.unwrap();
    assert_eq!((report.events, report.left_out.count), (3, 3), "the skipped ones are left out");
    has("ill", 6).await;
    running.stop().await;
    assert_eq!([server.numbers("ill"), server.numbers("well")], [[3, 4, 5, 3, 4, 5], [0, 1, 2, 3, 4, 5]]);
    assert_eq!(server.of("ill")[0].headers["webhook-id"], server.of("ill")[3].headers["webhook-id"]);
}

async fn a_replay_and_a_catch_up_start_the_time_until_a_request_is_given_up_anew(database: &TestDatabase) {
    let ((server, code), store) = (customers(429).await, SeaOrmStore::new(database.db.clone()));
    let requests = Requests::to(&store, "ill");
    let relay = || relay(&store, local(&store, server.table(&["ill"])));
    raise(database, 0..1).await;
    let passes = relay();
    until("it has failed", || async { passes.pass().await.is_ok() && !server.of("ill").is_empty() }).await;
    let old = r#"UPDATE outbox SET created_at = '2020-01-01 00:00:00', headers = '{"webhook-endpoint":"ill","webhook-since":"0",
        "webhook-id":"019ad4f0-0000-7000-8000-000000000000","webhook-event":"orders.order-numbered.v1"}'
        WHERE event_type = 'outbox.webhook'"#;
    let is_sqlite = database.db.get_database_backend() == sea_orm::DbBackend::Sqlite;
    database
        .db
        .execute_unprepared(&if is_sqlite {
            old.replace(" 00:00:00", "T00:00:00.000000+00:00")
        } else {
            old.to_owned()
        })
        .await
        .unwrap();
    let running = Running::start(relay());
    until("it is given up", || async { count(&store, "ill", StateFilter::Replayable).await == 1 }).await;

    let survives_two_failures = async || {
        let calls = server.of("ill").len() + 3;
        until("it is tried again", || async { server.of("ill").len() >= calls }).await;
        code.store(200, SeqCst);
        until("it is sent", || async { count(&store, "ill", StateFilter::Live).await == 0 }).await;
        assert_eq!(count(&store, "ill", StateFilter::Unresolved).await, 0);
        code.store(429, SeqCst);
    };
    assert_eq!(requests.replay("ann", None).await.unwrap(), 1);
    survives_two_failures().await;
    assert_eq!(requests.send_again(DateTime::UNIX_EPOCH, "ann", None).await.unwrap().events, 1);
    survives_two_failures().await;
    running.stop().await;
}

#[outbox_tests::test]
async fn the_replayed_requests_of_a_key_arrive_in_their_order() {
    // The endpoint fails the only attempt of three requests, and once more after their replay.
    let server = Server::start(|_, earlier| status(if earlier < 4 { 500 } else { 200 })).await;
    let store = stored(&[0, 1, 2].map(numbered));
    let relay = || relay(&store, local(&store, server.table(&["ill"])));
    let mut once = fast();
    once.retry.max_attempts = 1;
    let running = Running::start(relay().with_config(once));
    let dead =
        || store.rows().iter().filter(|row| row.status == Status::Dead && row.resolved_at.is_none()).count();
    until("all are dead letters", async || dead() == 3).await;
    running.stop().await;
    assert_eq!(Requests::to(&store, "ill").replay("ann", None).await.unwrap(), 3);
    let running = Running::start(relay());
    until("all are delivered", async || dead() == 0).await;
    running.stop().await;
    assert_eq!(server.numbers("ill"), [0, 1, 2, 0, 0, 1, 2]);
}

#[tokio::test]
async fn a_catch_up_of_the_publication_gives_a_new_endpoint_the_past_events_of_its_customer() {
    let (server, _) = customers(200).await;
    let store = stored(
        &[(1, "acme"), (2, "globex")].map(|(number, tenant)| numbered(number).with_header("tenant", tenant)),
    );
    let table = server.table(&["old"]);
    let running = Running::start(relay(&store, local(&store, table.clone())));
    until("both are sent", || async { server.of("old").len() == 2 }).await;
    table.with("new", &server.url("new"), &[SECRET]);
    let (header, mut request) =
        (HeaderFilter::new("tenant", "acme"), repeating(FAN_OUT, DateTime::UNIX_EPOCH));
    request.header = Some(&header);
    assert_eq!(store.catch_up(&request, "ann", None).await.unwrap().events, 1);
    until("one is sent again", || async { server.of("new").len() + server.of("old").len() == 4 }).await;
    running.stop().await;
    assert_eq!((server.numbers("old"), server.numbers("new")), (vec![1, 2, 1], vec![1]));
}

fn failing_since(table: &Table, id: &str) -> Option<DateTime<Utc>> {
    table.lock().rows[id].failing_since
}

#[tokio::test]
async fn the_application_is_told_only_when_nothing_has_succeeded_for_the_set_time() {
    let (server, code) = customers(500).await;
    let table = server.table(&["ill", "well"]);
    table.lock().watch = Some(Duration::from_hours(24));
    // Each request is made by a new relay.
    let request = async |answer| {
        code.store(answer, SeqCst);
        let store = stored(&[numbered(1)]);
        try_once(&store, local(&store, table.clone())).await;
    };
    let backdate = |hours| {
        table.lock().rows.get_mut("ill").unwrap().failing_since = Some(Utc::now() - TimeDelta::hours(hours));
    };
    request(500).await;
    let since = failing_since(&table, "ill");
    request(503).await;
    assert!(since.is_some() && failing_since(&table, "ill") == since);
    backdate(25);
    request(200).await;
    assert_eq!(failing_since(&table, "ill"), None);
    backdate(23);
    request(404).await;
    assert!(!table.lock().rows["ill"].is_disabled);
    backdate(25);
    request(404).await;
    assert!(table.lock().rows["ill"].is_disabled && !table.lock().rows["well"].is_disabled);
    assert_eq!(table.lock().changes, 2, "only a change is stored");
}

#[tokio::test]
async fn a_disabled_endpoint_is_not_called_and_gets_what_it_missed_in_order() {
    let (server, code) = customers(500).await;
    let (table, store) = (server.table(&["ill", "well"]), stored(&(0..5).map(numbered).collect::<Vec<_>>()));
    table.lock().watch = Some(Duration::ZERO);
    let running = Running::start(relay(&store, local(&store, table.clone())));
    let waits = |row: &outbox_core::OutboxRow| {
        row.claims > 3 && row.last_error.as_ref().is_some_and(|(_, error)| error.contains("is disabled"))
    };
    until("it is disabled", || async { store.rows().iter().any(waits) }).await;
    assert_eq!(server.numbers("ill"), [0]);
    code.store(200, SeqCst);
    table.lock().rows.get_mut("ill").unwrap().is_disabled = false;
    until("all are sent", || async { store.rows().iter().all(|row| row.status == Status::Dispatched) }).await;
    running.stop().await;
    assert_eq!(
        (server.numbers("ill"), server.numbers("well")),
        (vec![0, 0, 1, 2, 3, 4], vec![0, 1, 2, 3, 4])
    );
}

#[tokio::test]
async fn the_limits_of_a_failing_endpoint_follow_the_test_clock() {
    let (server, _) = customers(503).await;
    let (table, store) = (server.table(&["ill"]), stored(&[]));
    table.lock().watch = Some(Duration::from_hours(48));
    let router = local(&store, table.clone()).add_to(Router::builder().discover_only([])).unwrap();
    let mut relay = TestRelay::new(store.clone(), router.build().unwrap());
    // A request's age begins at the test's time too.
    relay.advance(Duration::from_hours(1_000));
    store.append_envelopes(&[numbered(0)]).unwrap();
    for (hours, is_disabled, dead) in [(47, false, 0), (3, true, 0), (21, true, 0), (2, true, 1)] {
        let drained = relay.run_for(Duration::from_hours(hours)).await;
        assert_eq!(
            (table.lock().rows["ill"].is_disabled, drained.report.dead),
            (is_disabled, dead),
            "{hours}"
        );
    }
}
