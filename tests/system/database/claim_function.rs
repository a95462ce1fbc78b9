use super::{execute, keyed, texts, until_unfinished};
use outbox_core::{
    Envelope, EventName, MessageId, OutboxStore,
    spi::{ClaimReport, ClaimRequest, Claimed, Transition},
};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    conformance::{BESIDE, mark, request},
    database::{Backend, TestDatabase, connect},
    running::Running,
    subject::{Sql, Subject, append},
    wait::until,
    wire::Wire,
};
use sea_orm::{DatabaseConnection, TransactionTrait};
use serde_json::json;
use std::time::{Duration, Instant};

/// The requests of some work. The pool pings a connection before and after each use.
async fn requests_of<T>(wire: &Wire, db: &DatabaseConnection, work: impl Future<Output = T>) -> (usize, T) {
    let is_idle = async || db.get_postgres_connection_pool().num_idle() == 1;
    until("the connection is back", is_idle).await;
    let before = wire.requests();
    let output = work.await;
    until("the connection is back", is_idle).await;
    (wire.requests() - before, output)
}

async fn checked(db: DatabaseConnection) -> Sql {
    let subject = Sql::on(db);
    subject.store().check().await.unwrap();
    subject
}

#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn an_ordered_claim_is_one_request_on_postgres() {
    let database = TestDatabase::ready(Backend::Postgres, "claim_function::claim").await;
    let wire = Wire::before(&database.url).await;
    let db = connect(&wire.url, 1).await;
    let subject = checked(db.clone()).await;
    let handlers = ["mail.send".to_owned()];
    for report_on in [None, Some(&handlers[..])] {
        subject.store().claim_ordered(&ClaimRequest { report_on, ..request(1) }, BESIDE).await.unwrap();
    }
    for (rows, keys) in [(1, 1), (100, 1), (100, 100), (1_000, 10)] {
        let events: Vec<_> = (0..rows).map(|order| keyed(order, &format!("k{}", order % keys))).collect();
        append(&database.db, &events).await;
        let request = ClaimRequest { report_on: (rows == keys).then_some(&handlers), ..request(1_000) };
        let (requests, claimed) =
            requests_of(&wire, &db, subject.store().claim_ordered(&request, BESIDE)).await;
        let Claimed { rows: claimed, report, .. } = claimed.unwrap();
        assert_eq!(report, request.report_on.map(|_| ClaimReport::default()));
        assert_eq!((requests, claimed.len()), (2 + 1, events.len()), "{rows} rows of {keys} keys");
        mark(&subject, request.token, &claimed, &Transition::Dispatched, None).await;
    }
    database.drop().await;
}

/// A store that wasn't checked doesn't call the function.
#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn the_function_claims_the_same_rows_as_the_statements() {
    let database = TestDatabase::ready(Backend::Postgres, "claim_function::same").await;
    let wire = Wire::before(&database.url).await;
    let db = connect(&wire.url, 1).await;
    let (at_once, in_steps) = (checked(db.clone()).await, Sql::new(&database));
    at_once.store().claim_ordered(&request(1), BESIDE).await.unwrap();
    let routes: Vec<_> = (0..12).map(|n| EventName::stored(format!("tests.kind-{n}"), 1)).collect();
    let mut random = fastrand::Rng::with_seed(42);
    for _ in 0..60 {
        let event = |_| {
            // Some events are more frequent than others.
            let route = &routes[random.usize(..12).min(random.usize(..12))];
            let payload = "1".repeat(random.usize(1..200));
            Envelope::stored(MessageId::new(), route.name.to_string(), 1, payload)
                .with_ordering_key(&random.u8(..40).to_string())
        };
        append(&database.db, &(0..10).map(event).collect::<Vec<_>>()).await;
    }
    for _ in 0..30 {
        let (limit, max_bytes) = (random.u32(1..150), random.u64(1..15_000));
        let request =
            ClaimRequest { routes: &routes, event_limit: random.u32(1..=limit), max_bytes, ..request(limit) };
        let expected = in_steps.store().claim_ordered(&request, BESIDE).await.unwrap();
        mark(&in_steps, request.token, &expected.rows, &Transition::Release, None).await;
        let (requests, claimed) =
            requests_of(&wire, &db, at_once.store().claim_ordered(&request, BESIDE)).await;
        let claimed = claimed.unwrap();
        let ids =
            |rows: &[outbox_core::observe::ClaimedRow]| rows.iter().map(|row| row.id).collect::<Vec<_>>();
        assert_eq!(
            (ids(&claimed.rows), claimed.oldest),
            (ids(&expected.rows), expected.oldest),
            "{request:?}"
        );
        assert_eq!(requests, 2 + 1, "it hasn't declined");
        mark(&in_steps, request.token, &claimed.rows, &Transition::Release, None).await;
    }
    database.drop().await;
}

/// Relays of other releases and operators lock the lane of a key before they change its turn.
#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn the_function_claims_no_key_whose_lane_is_locked() {
    let database = TestDatabase::ready(Backend::Postgres, "claim_function::lane").await;
    let subject = checked(database.db.clone()).await;
    let events = [keyed(1, "held"), keyed(2, "free")];
    let ids = subject.append(&events).await;
    let lane = outbox_core::spi::lane(events[0].ordering_key.as_deref().unwrap());
    let holder = database.db.begin().await.unwrap();
    execute(&holder, &format!("SELECT lane FROM outbox_lanes WHERE lane = {lane} FOR UPDATE")).await;
    let claimed = subject.store().claim_ordered(&request(10), BESIDE).await.unwrap().rows;
    assert_eq!(claimed.iter().map(|row| row.id).collect::<Vec<_>>(), [ids[1]]);
    holder.rollback().await.unwrap();
    database.drop().await;
}

#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn ordered_events_are_claimed_without_the_function_too() {
    let database = TestDatabase::ready(Backend::Postgres, "claim_function::missing").await;
    let subject = checked(database.db.clone()).await;
    for function in ["outbox_claim_report", "outbox_claim"] {
        execute(&database.db, &format!("DROP FUNCTION {function}")).await;
        for key in ["a", "b"] {
            subject.append(&[keyed(1, &format!("{function}/{key}"))]).await;
            let request = ClaimRequest { report_on: Some(&[]), ..request(10) };
            let claimed = subject.store().claim_ordered(&request, BESIDE).await.unwrap();
            assert_eq!((claimed.rows.len(), claimed.report), (1, None), "{function}");
        }
    }
    database.drop().await;
}

/// The plans are made while both tables are empty. The rows are committed after the statement has begun.
#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn the_report_sees_later_commits_and_reads_few_rows() {
    let database = TestDatabase::ready(Backend::Postgres, "claim_function::report").await;
    execute(&database.db, "ANALYZE outbox, outbox_deliveries").await;
    let reader = database.db.begin().await.unwrap();
    let report = r#"outbox_claim_report('[{"event_type": "a.b", "event_version": 1}]', 'epoch', 'infinity', '["@1:"]',
        ARRAY(SELECT k FROM pg_advisory_xact_lock_shared(148), unnest(ARRAY['k7', 'other']) AS k))"#;
    let writer = database.db.begin().await.unwrap();
    execute(&writer, "SELECT pg_advisory_xact_lock(148)").await;
    let plan = report.replace("(148)", "(1)");
    assert_eq!(texts(&reader, &plan, "").await, ["[[false,false], []]"]);

    let fill = async {
        let is_waiting = async || {
            database.count("pg_locks WHERE locktype = 'advisory' AND objid = 148 AND NOT granted").await > 0
        };
        until("the statement has begun", is_waiting).await;
        for (table, prefix) in [("outbox", ""), ("outbox_deliveries", "@1:")] {
            let fill = format!(
                "INSERT INTO {table} (message_id, event_type, event_version, ordering_key, ordered, occurred_at, payload)
                 SELECT gen_random_uuid(), 'a.b', 1, '{prefix}k' || n % 20, 1, now(), '1' FROM generate_series(1, 2000) AS n"
            );
            execute(&writer, &fill).await;
        }
        writer.commit().await.unwrap();
    };
    assert_eq!(tokio::join!(texts(&reader, report, ""), fill).0, [r#"[[false,true], ["@1:k7"]]"#]);
    let read = texts(
        &reader,
        "sum(pg_stat_get_xact_tuples_returned(oid))",
        "FROM pg_class WHERE relname LIKE 'outbox%'",
    )
    .await;
    assert!(read[0].parse::<u32>().unwrap() < 10, "{read:?}");
    reader.rollback().await.unwrap();
    database.drop().await;
}

/// The function keeps its plans too.
#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn the_function_reads_no_more_rows_for_a_larger_backlog_or_more_events() {
    let database = TestDatabase::ready(Backend::Postgres, "claim_function::rows").await;
    execute(&database.db, "ALTER TABLE outbox SET (autovacuum_enabled = false); ANALYZE outbox").await;
    let db = connect(&database.url, 1).await;
    let mut read = Vec::new();
    for (rows, kinds) in [(1_000, 1), (10_000, 1), (10_000, 50)] {
        let routes: Vec<_> = (0..kinds)
            .map(|n| json!({ "n": n, "event_type": format!("a.b{n}"), "event_version": 1 }))
            .collect();
        let fill = format!(
            "TRUNCATE outbox;
             INSERT INTO outbox (message_id, event_type, event_version, ordering_key, ordered, occurred_at, payload, turn_at)
             SELECT gen_random_uuid(), 'a.b' || n % {kinds}, 1, 'k' || n % 20, 1, now(), '1', now() - ({rows} - n) * interval '1 ms'
               FROM generate_series(1, {rows}) AS n"
        );
        execute(&database.db, &fill).await;
        let tx = db.begin().await.unwrap();
        let returned = async || {
            let of =
                "FROM pg_class WHERE relname IN ('outbox', 'outbox_pkey', 'outbox_live', 'outbox_live_key')";
            texts(&tx, "sum(pg_stat_get_xact_tuples_returned(oid))", of).await[0].parse::<u32>().unwrap()
        };
        let before = returned().await;
        let claim = format!(
            "FROM outbox_claim('{}', 'epoch', clock_timestamp(), now(), 200, 100, 100, 9999, 500, 'a', gen_random_uuid(), now())",
            json!(routes)
        );
        assert_eq!(texts(&tx, "count(id)", &claim).await, ["100"]);
        read.push(returned().await - before);
        tx.rollback().await.unwrap();
    }
    assert!(read[0] >= 300 && read[1] <= read[0] && read[2] <= 2 * read[0], "{read:?}");
    database.drop().await;
}

#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn the_function_passes_the_turn_to_the_next_row() {
    let database = TestDatabase::ready(Backend::Postgres, "claim_function::turn").await;
    let subject = checked(database.db.clone()).await;
    let ids = subject.append(&[keyed(1, "a"), keyed(2, "a"), keyed(3, "a")]).await;
    let without_turn = format!("UPDATE outbox SET turn_at = now() + interval '1 day' WHERE id > {}", ids[0]);
    execute(&database.db, &without_turn).await;
    for id in ids {
        let request = request(1);
        let claimed = subject.store().claim_ordered(&request, BESIDE).await.unwrap().rows;
        assert_eq!(claimed.iter().map(|row| row.id).collect::<Vec<_>>(), [id]);
        mark(&subject, request.token, &claimed, &Transition::Dispatched, None).await;
    }
    database.drop().await;
}

/// The rows of the claim are more than its socket holds.
#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn the_server_ends_the_function_of_a_relay_that_reads_no_more() {
    let database = TestDatabase::ready(Backend::Postgres, "claim_function::vanished").await;
    let wire = Wire::before(&database.url).await;
    let (vanishing, other) = (checked(connect(&wire.url, 1).await).await, checked(database.db.clone()).await);
    let large = |order| {
        let mut event = keyed(order, "a");
        event.payload += &" ".repeat(900_000);
        event
    };
    append(&database.db, &(0..30).map(large).collect::<Vec<_>>()).await;
    let holder = database.db.begin().await.unwrap();
    execute(&holder, "LOCK TABLE outbox_control").await;
    let request = request(30);
    tokio::select! {
        claimed = vanishing.store().claim_ordered(&request, BESIDE) => panic!("{:?}", claimed.err()),
        () = until("the function waits", async || database.waiting_sessions().await == 1) => wire.silence(),
    }
    holder.rollback().await.unwrap();
    let claim = async || other.store().claim_ordered(&request, BESIDE).await.unwrap().rows.len() == 30;
    until("another relay claims the rows", claim).await;
    database.drop().await;
}

#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn the_function_claims_no_row_behind_a_dead_letter_or_of_another_relay() {
    let database = TestDatabase::ready(Backend::Postgres, "claim_function::unusual").await;
    let subject = checked(database.db.clone()).await;
    let claimed =
        "status = 'claimed', lease_token = message_id, lease_expires_at = now() + interval '1 hour'";
    for (row, change, expected) in
        [(0, "status = 'dead', finished_at = now(), error_class = 'terminal'", 0), (1, claimed, 1)]
    {
        execute(&database.db, "DELETE FROM outbox").await;
        let ids = subject.append(&[keyed(1, "a"), keyed(2, "a"), keyed(3, "a")]).await;
        execute(&database.db, &format!("UPDATE outbox SET {change} WHERE id = {}", ids[row])).await;
        let claimed = subject.store().claim_ordered(&request(10), BESIDE).await.unwrap().rows;
        assert_eq!(claimed.iter().map(|row| row.id).collect::<Vec<_>>(), ids[..expected], "{change}");
    }
    database.drop().await;
}

#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn locked_lanes_hold_up_no_event_without_a_key() {
    let database = TestDatabase::ready(Backend::Postgres, "claim_function::lanes").await;
    let relay = super::accepting(&database.db);
    let (health, running) = (relay.health(), Running::start(relay));
    until("it works", async || health.is_healthy()).await;
    let holder = database.db.begin().await.unwrap();
    execute(&holder, "LOCK TABLE outbox_lanes IN EXCLUSIVE MODE").await;
    append(&database.db, &[keyed(0, "a")]).await;
    until("a claim waits", async || database.waiting_sessions().await > 0).await;
    append(&database.db, &outbox_tests::events::placed_many(500)).await;
    until_unfinished(&database.db, 1).await;
    holder.rollback().await.unwrap();
    until_unfinished(&database.db, 0).await;
    running.stop().await;
    database.drop().await;
}

/// Otherwise each claim would wait for the lock again.
#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn no_keys_are_claimed_for_a_while_after_the_lanes_were_locked() {
    let database = TestDatabase::ready(Backend::Postgres, "claim_function::lanes_pause").await;
    append(&database.db, &[keyed(0, "a")]).await;
    let store = SeaOrmStore::new(database.db.clone());
    let claim = async || store.claim_ordered(&request(10), BESIDE).await.unwrap().rows.len();
    let holder = database.db.begin().await.unwrap();
    execute(&holder, "LOCK TABLE outbox_lanes IN EXCLUSIVE MODE").await;
    let began = Instant::now();
    assert_eq!(claim().await, 0);
    holder.rollback().await.unwrap();
    until("the key is claimed", async || claim().await == 1).await;
    assert!(began.elapsed() >= Duration::from_secs(4), "{:?}", began.elapsed());
    database.drop().await;
}
