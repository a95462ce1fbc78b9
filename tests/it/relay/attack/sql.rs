use outbox_core::{HandlerError, Relay, RelayConfig, Router, Status};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    conformance::{BESIDE, at, claim, recover},
    database::TestDatabase,
    events::{OrderPlaced, placed, placed_many},
    for_each_database,
    running::Running,
    subject::{Sql, Subject},
    wait::until,
};
use sea_orm::{ConnectionTrait, TransactionTrait};
use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

for_each_database! {
    a_locked_row_does_not_prevent_the_recovery_of_others on [postgres, mysql], // There is only one writer.
    a_mark_that_ran_into_a_timeout_is_written_later on [postgres], // On MySQL, the timeout is a setting of the whole server.
    a_locked_row_does_not_cost_others_their_leases on [postgres, mysql], // There is only one writer.
    a_locked_row_does_not_stop_the_relay on [postgres, mysql], // There is only one writer.
}

async fn a_locked_row_does_not_prevent_the_recovery_of_others(database: &TestDatabase) {
    let subject = Sql::new(database);
    let ids = subject.append(&placed_many(3)).await;
    claim(&subject, 3, at(0)).await;
    // A session keeps its lock, because the server hasn't noticed yet that the client is gone.
    let hanging = database.db.begin().await.unwrap();
    hanging
        .execute_unprepared(&format!("UPDATE outbox SET last_error = 'x' WHERE id = {}", ids[0].0))
        .await
        .unwrap();
    let recovered = outbox_tests::conformance::ids(&recover(&subject, BESIDE, 100).await.1.rows);
    hanging.rollback().await.unwrap();
    assert_eq!(recovered, ids[1..]);
}

async fn a_mark_that_ran_into_a_timeout_is_written_later(database: &TestDatabase) {
    let subject = Sql::new(database);
    subject.append(&placed_many(1)).await;
    let name = database.url.rsplit_once('/').unwrap().1;
    let sql = format!("ALTER DATABASE {name} SET statement_timeout = '200ms'");
    database.db.execute_unprepared(&sql).await.unwrap();
    let calls = Arc::new(AtomicUsize::new(0));
    let handler = {
        let (calls, db) = (calls.clone(), database.db.clone());
        move |_: OrderPlaced| {
            let (calls, db) = (calls.clone(), db.clone());
            async move {
                if calls.fetch_add(1, SeqCst) == 0 {
                    let other = db.begin().await.unwrap();
                    other.execute_unprepared("SELECT id FROM outbox FOR UPDATE").await.unwrap();
                    tokio::spawn(async move {
                        tokio::time::sleep(Duration::from_secs(1)).await;
                        other.rollback().await.unwrap();
                    });
                }
                Ok::<(), HandlerError>(())
            }
        }
    };
    let router = Router::builder().on("tests.lock", handler).build().unwrap();
    let db = database.connect().await;
    let running = Running::start(Relay::new(SeaOrmStore::new(db.clone()), router));
    until("it is dispatched", || async { database.count("outbox WHERE status = 'dispatched'").await == 1 })
        .await;
    running.stop().await;
    db.close().await.unwrap();
    assert_eq!(
        calls.load(SeqCst),
        1,
        "the handler had succeeded, and the mark could be written a second later"
    );
    let row = database.count("outbox WHERE status = 'dispatched' AND attempts = 1").await;
    assert_eq!((row, Status::Dispatched), (1, Status::Dispatched));
}

/// Returns a relay with slow handlers, and the number of calls for each order.
async fn slow_relay(database: &TestDatabase, takes: Duration) -> (Running, Arc<[AtomicUsize; 3]>) {
    let calls: Arc<[AtomicUsize; 3]> = Arc::default();
    let handler = {
        let calls = calls.clone();
        move |event: OrderPlaced| {
            calls[usize::try_from(event.order_id).unwrap()].fetch_add(1, SeqCst);
            async move {
                tokio::time::sleep(takes).await;
                Ok::<(), HandlerError>(())
            }
        }
    };
    let router = Router::builder().on("tests.slow", handler).build().unwrap();
    let poll = Duration::from_millis(10);
    let config = RelayConfig {
        lease: Duration::from_secs(3),
        poll_min: poll,
        poll_max: poll,
        shutdown_timeout: Duration::ZERO,
        ..RelayConfig::default()
    };
    let relay = Relay::new(SeaOrmStore::new(database.connect().await), router).with_config(config);
    (Running::start(relay), calls)
}

async fn a_locked_row_does_not_cost_others_their_leases(database: &TestDatabase) {
    let subject = Sql::new(database);
    let ids = subject.append(&placed_many(2)).await;
    let (running, calls) = slow_relay(database, Duration::from_secs(7)).await;
    until("both run", || async { calls[1].load(SeqCst) + calls[2].load(SeqCst) == 2 }).await;
    let hanging = database.db.begin().await.unwrap();
    let sql = format!("SELECT id FROM outbox WHERE id = {} FOR UPDATE", ids[0].0);
    hanging.execute_unprepared(&sql).await.unwrap();
    tokio::time::sleep(Duration::from_secs(8)).await;
    hanging.rollback().await.unwrap();
    let dispatched = format!("outbox WHERE status = 'dispatched' AND id = {}", ids[1].0);
    until("the other is dispatched", || async { database.count(&dispatched).await == 1 }).await;
    running.stop().await;
    assert_eq!(calls[2].load(SeqCst), 1, "this row wasn't locked");
}

async fn a_locked_row_does_not_stop_the_relay(database: &TestDatabase) {
    let subject = Sql::new(database);
    let ids = subject.append(&placed_many(1)).await;
    let (running, calls) = slow_relay(database, Duration::from_millis(500)).await;
    until("it runs", || async { calls[1].load(SeqCst) == 1 }).await;
    let hanging = database.db.begin().await.unwrap();
    let sql = format!("SELECT id FROM outbox WHERE id = {} FOR UPDATE", ids[0].0);
    hanging.execute_unprepared(&sql).await.unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    subject.append(&[placed(2)]).await;
    until("another row is handled", || async { calls[2].load(SeqCst) == 1 }).await;
    hanging.rollback().await.unwrap();
    running.stop().await;
}
