use super::{
    booked, booking,
    calls::{Call, Write},
    execute, keyed, mixed, texts,
};
use chrono::{TimeDelta, Utc};
use outbox_seaorm::{Outbox, OutboxTransaction, migration::exclusively};
use outbox_tests::{
    conformance::When,
    database::{Backend, TestDatabase, connect},
    entities::Order,
    for_each_database, for_each_server,
    subject::append,
    wait::{TIMEOUT, polls},
    wire::{Moment, Wire},
};
use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, Statement};
use std::time::Duration;
use tokio::time::timeout;

for_each_database! {
    a_dropped_write_stores_both_or_neither_and_leaves_its_pool_usable,
    a_dropped_call_leaves_its_pool_usable,
    a_transaction_with_a_dropped_statement_commits_all_or_reports_an_error,
    a_transaction_with_a_dropped_append_is_not_committed,
}

for_each_server! {
    the_result_of_a_write_is_true_wherever_its_connection_breaks,
    a_call_leaves_its_pool_usable_wherever_its_connection_breaks,
    a_handler_commits_once_wherever_the_connection_breaks,
}

/// A pool of one connection. A server on this machine could answer before the client waits.
pub(super) async fn slow_pool(database: &TestDatabase) -> DatabaseConnection {
    if database.backend == Backend::Sqlite {
        return connect(&database.url, 1).await;
    }
    let wire = Wire::before(&database.url).await;
    wire.slow_down();
    connect(&wire.url, 1).await
}

/// The settings that the library changes for its own transactions.
async fn settings(database: &TestDatabase, db: &DatabaseConnection) -> Vec<String> {
    let settings = match database.backend {
        Backend::MySql => "CONCAT_WS(' ', @@wait_timeout, @@innodb_lock_wait_timeout, @@lock_wait_timeout)",
        Backend::Postgres => {
            "current_setting('lock_timeout') || current_setting('idle_in_transaction_session_timeout')"
        }
        Backend::Sqlite => "''",
    };
    texts(db, settings, "").await
}

/// The application's next write on a pool of one is stored, and its session is as it was.
pub(super) async fn assert_usable(database: &TestDatabase, db: &DatabaseConnection, case: &str) {
    let insert = format!("INSERT INTO notes VALUES ('{case}', '')");
    timeout(TIMEOUT, execute(db, &insert)).await.unwrap_or_else(|_| panic!("{case}: the pool is stuck"));
    assert_eq!(database.count(&format!("notes WHERE title = '{case}'")).await, 1, "{case}");
    assert_eq!(settings(database, db).await, settings(database, &database.db).await, "{case}");
}

/// Waits until the pool has tested its returned connection, so that the next request belongs to the next call.
async fn until_idle(db: &DatabaseConnection) {
    let is_postgres = db.get_database_backend() == DbBackend::Postgres;
    let idle = || {
        if is_postgres {
            db.get_postgres_connection_pool().num_idle()
        } else {
            db.get_mysql_connection_pool().num_idle()
        }
    };
    while idle() == 0 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Whether the order is stored. Panics unless each order has its event.
async fn is_stored(database: &TestDatabase, code: &str) -> bool {
    // One statement, because a COMMIT can still be under way.
    let difference = "(SELECT COUNT(*) FROM orders) - (SELECT COUNT(*) FROM outbox)";
    assert_eq!(texts(&database.db, difference, "").await, ["0"], "{code}");
    database.count(&format!("orders WHERE code = '{code}'")).await == 1
}

async fn a_dropped_write_stores_both_or_neither_and_leaves_its_pool_usable(database: &TestDatabase) {
    for write in Write::ALL {
        let db = slow_pool(database).await;
        for waits in 1.. {
            let code = format!("{write:?} {waits}");
            let result = polls(waits, Box::pin(write.run(&db, &code))).await;
            assert_usable(database, &db, &code).await;
            let is_stored = is_stored(database, &code).await;
            if let Some(result) = result {
                assert!(result.is_ok() && is_stored, "{code}: {result:?}");
                break;
            }
        }
        db.close().await.unwrap();
    }
}

async fn a_dropped_call_leaves_its_pool_usable(database: &TestDatabase) {
    let db = slow_pool(database).await;
    for call in Call::ALL {
        for waits in steps(call).map(|step| step + 1) {
            let (case, dead) = (format!("{call:?} {waits}"), Call::prepare(database).await);
            let result = polls(waits, Box::pin(call.run(&db, dead))).await;
            assert_usable(database, &db, &case).await;
            if let Some(result) = result {
                result.unwrap_or_else(|error| panic!("{case}: {error}"));
                break;
            }
        }
    }
    // No dropped call has kept the lock of migrations.
    exclusively(&database.db, async |_| Ok(())).await.unwrap();
    db.close().await.unwrap();
}

/// Each step, but only a sample for the calls that repeat one kind of query many times.
fn steps(call: Call) -> impl Iterator<Item = usize> {
    (0..).step_by(if matches!(call, Call::Doctor | Call::Start) { 17 } else { 1 })
}

async fn a_transaction_with_a_dropped_statement_commits_all_or_reports_an_error(database: &TestDatabase) {
    let db = slow_pool(database).await;
    for waits in 1.. {
        let code = waits.to_string();
        let tx = OutboxTransaction::begin(&db).await.unwrap();
        Order::place(&code).save(&tx).await.unwrap();
        // A new text, so that it is prepared.
        let (backend, value) =
            (db.get_database_backend(), if database.backend == Backend::MySql { "?" } else { "$1" });
        let failing = format!("INSERT INTO orders (code, status) VALUES ('{code}', {value})");
        let statement = Statement::from_sql_and_values(backend, failing, ["twice".into()]);
        let has_ended = polls(waits, tx.execute_raw(statement)).await.is_some();
        let committed = timeout(TIMEOUT, tx.commit()).await.unwrap();
        assert_usable(database, &db, &code).await;
        assert_eq!(is_stored(database, &code).await, committed.is_ok(), "{code}: {committed:?}");
        if has_ended {
            break;
        }
    }
    db.close().await.unwrap();
}

async fn a_transaction_with_a_dropped_append_is_not_committed(database: &TestDatabase) {
    let db = slow_pool(database).await;
    for waits in 1.. {
        let tx = OutboxTransaction::begin(&db).await.unwrap();
        let has_ended = polls(waits, Outbox::new().append_envelopes(&tx, &mixed(0..100))).await.is_some();
        assert_eq!(tx.commit().await.is_ok(), has_ended, "{waits}");
        assert_eq!(database.count("outbox").await, if has_ended { 100 } else { 0 }, "{waits}");
        if has_ended {
            break;
        }
    }
    db.close().await.unwrap();
}

async fn the_result_of_a_write_is_true_wherever_its_connection_breaks(database: &TestDatabase) {
    let wire = Wire::before(&database.url).await;
    let db = connect(&wire.url, 1).await;
    for write in Write::ALL {
        let mut unknown = Vec::new();
        for (requests, moment) in
            (0..).flat_map(|requests| [(requests, Moment::Before), (requests, Moment::After)])
        {
            let code = format!("{write:?} {requests} {moment:?}");
            until_idle(&db).await;
            wire.cut_after(requests, moment);
            let result = Box::pin(write.run(&db, &code)).await;
            let has_cut = wire.has_cut();
            assert_usable(database, &db, &code).await;
            match (result, is_stored(database, &code).await) {
                (Ok(()), is_stored) => assert!(is_stored, "{code}"),
                (Err(error), is_stored) if error.is_unknown() => {
                    assert!(!error.is_transient(), "{code}");
                    unknown.push(is_stored);
                }
                // The inbox makes a second run safe.
                (Err(error), true) => {
                    assert!(matches!(write, Write::Inbox) && error.is_transient(), "{code}: {error}");
                    Box::pin(write.run(&db, &code)).await.unwrap();
                }
                (Err(error), false) => assert!(error.is_transient(), "{code}: {error}"),
            }
            if !has_cut && requests > 20 {
                break;
            }
        }
        assert_eq!(unknown.is_empty(), matches!(write, Write::Inbox), "{write:?}");
    }
    db.close().await.unwrap();
}

async fn a_call_leaves_its_pool_usable_wherever_its_connection_breaks(database: &TestDatabase) {
    let wire = Wire::before(&database.url).await;
    let db = connect(&wire.url, 1).await;
    for call in Call::ALL {
        for (requests, moment) in steps(call).flat_map(|step| [(step, Moment::Before), (step, Moment::After)])
        {
            let (case, dead) = (format!("{call:?} {requests} {moment:?}"), Call::prepare(database).await);
            wire.cut_after(requests, moment);
            let result = Box::pin(call.run(&db, dead)).await.map_err(|error| error.to_string());
            let has_cut = wire.has_cut();
            assert_usable(database, &db, &case).await;
            if matches!(call, Call::Replay | Call::Skip) {
                let is_done = database.count("outbox WHERE operated_by IS NOT NULL").await == 1;
                let is_unknown =
                    result.as_ref().is_err_and(|error| error.contains("either everything or nothing"));
                assert!(is_done == result.is_ok() || is_unknown, "{case}: {result:?}");
            }
            if !has_cut {
                result.unwrap_or_else(|error| panic!("{case}: {error}"));
                break;
            }
        }
    }
    db.close().await.unwrap();
}

async fn a_handler_commits_once_wherever_the_connection_breaks(database: &TestDatabase) {
    let wire = Wire::before(&database.url).await;
    let db = connect(&wire.url, 1).await;
    let (breaking, healthy) = (booking(&database.db, &db), booking(&database.db, &database.db));
    let cuts = (0..).flat_map(|requests| [(requests, Moment::Before), (requests, Moment::After)]);
    for (order, (requests, moment)) in (0..).zip(cuts) {
        append(&database.db, &[keyed(order, "a")]).await;
        wire.cut_after(requests, moment);
        breaking.pass().await.unwrap();
        let has_cut = wire.has_cut();
        assert_usable(database, &db, &order.to_string()).await;
        healthy.pass().when(Utc::now() + TimeDelta::hours(1)).await.unwrap();
        let expected: Vec<_> = (0..=order).map(|order| order.to_string()).collect();
        assert_eq!(booked(&database.db).await, expected, "{requests} {moment:?}");
        assert_eq!(database.count("outbox WHERE status <> 'dispatched'").await, 0, "{requests} {moment:?}");
        if !has_cut {
            break;
        }
    }
    db.close().await.unwrap();
}
