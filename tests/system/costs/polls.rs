use super::{
    Meter, Table,
    reads::{alone, analyze, checked, reads_of},
};
use outbox_core::{
    DueTime, EventName, OutboxStore,
    spi::{ClaimRequest, Transition, delivery::queue_name},
};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    conformance::{BESIDE, mark, request},
    database::{Backend, TestDatabase},
    events::{placed, placed_many},
    subject::{Sql, append},
};
use sea_orm::{ConnectionTrait, DatabaseConnection};
use std::time::Duration;

const LATER_ROWS: i32 = 5_000;

/// The number of polls whose reads are averaged. PostgreSQL switches to a generic plan after five.
const POLLS: usize = 10;

pub(super) async fn measure(database: &TestDatabase, table: &mut Table) {
    let (meter, db) = Meter::connect(database, 1).await;
    let store = checked(&db).await;
    let queue = [EventName::stored(queue_name("mail.send", "orders.order-placed"), 1)];
    for (row, request) in [
        ("statements of an idle poll", request(100)),
        ("the same for deliveries", ClaimRequest { routes: &queue, ..request(100) }),
    ] {
        poll(&store, request).await;
        db.ping().await.unwrap();
        let before = meter.total();
        poll(&store, request).await;
        db.ping().await.unwrap();
        table.record(row, meter.total() - before);
    }
    assert!(!check(&store).await);
    db.ping().await.unwrap();
    let before = meter.total();
    assert!(!check(&store).await);
    db.ping().await.unwrap();
    table.record("statements of a check of both tables", meter.total() - before);
    db.close().await.unwrap();
    alone(database, async |db| {
        let keeps_statistics = match database.backend {
            Backend::Postgres => "ALTER TABLE outbox SET (autovacuum_enabled = false)",
            Backend::MySql => "ALTER TABLE outbox STATS_AUTO_RECALC = 0",
            Backend::Sqlite => "SELECT 1",
        };
        db.execute_unprepared(keeps_statistics).await.unwrap();
        analyze(db).await;
        store_later_rows(db).await;
    })
    .await;
    // First with the statistics of an empty table, and then with current ones.
    for _ in 0..2 {
        record_reads(database, table).await;
        alone(database, analyze).await;
    }
    // With these statistics, neither the name of an event nor its key seems to narrow a search.
    for event_type in ["orders.order-placed", "orders.reminder"] {
        alone(database, async |db| {
            db.execute_unprepared("DELETE FROM outbox WHERE ordered = 1 OR finished_at IS NOT NULL")
                .await
                .unwrap();
            let rename = format!("UPDATE outbox SET event_type = '{event_type}'");
            db.execute_unprepared(&rename).await.unwrap();
            if database.backend == Backend::Postgres {
                db.execute_unprepared("VACUUM outbox").await.unwrap();
            }
            analyze(db).await;
        })
        .await;
        record_reads(database, table).await;
    }
}

async fn record_reads(database: &TestDatabase, table: &mut Table) {
    let of_check = reads_of(database, POLLS, async |store, _| assert!(!check(store).await));
    table.record("rows that a check reads", of_check.await);
    for (row, due) in
        [("rows that an idle poll reads", 0), ("rows that saving two events and their poll read", 2)]
    {
        let reads = reads_of(database, POLLS, async |store, round| {
            let events = [placed(1), placed(2).with_ordering_key(&format!("due-{round}"))];
            append(store.connection(), &events[..due]).await;
            assert_eq!(poll(store, request(100)).await, due);
        });
        table.record(row, reads.await);
    }
}

async fn check(store: &SeaOrmStore) -> bool {
    let names = ["orders.order-placed".to_owned(), queue_name("mail.send", "orders.order-placed")];
    store.may_have_due_rows(&names.map(|name| EventName::stored(name, 1))).await.unwrap()
}

/// Sends the three requests of a poll, and returns the number of claimed rows after dispatching them.
async fn poll(store: &SeaOrmStore, request: ClaimRequest<'_>) -> usize {
    let mut rows = store.claim(&request).await.unwrap().rows;
    rows.extend(store.claim_ordered(&request, BESIDE).await.unwrap().rows);
    rows.extend(store.recover(&request, BESIDE).await.unwrap().rows);
    if !rows.is_empty() {
        mark(&Sql::on(store.connection().clone()), request.token, &rows, &Transition::Dispatched, None).await;
    }
    rows.len()
}

/// Stores scheduled events, and as many ordered events that wait for a retry.
async fn store_later_rows(db: &DatabaseConnection) {
    for is_ordered in [false, true] {
        let mut events = placed_many(LATER_ROWS);
        for (number, event) in events.iter_mut().enumerate() {
            event.due = Some(DueTime::After(Duration::from_hours(24)));
            if is_ordered {
                event.correlation_id = Some(format!("key-{number}"));
            }
        }
        append(db, &events).await;
    }
    let sql =
        "UPDATE outbox SET ordered = 1, ordering_key = correlation_id WHERE correlation_id LIKE 'key-%'";
    db.execute_unprepared(sql).await.unwrap();
}
