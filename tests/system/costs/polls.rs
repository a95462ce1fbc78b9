use super::{Meter, Table};
use outbox_core::{
    DueTime, EventName, OutboxStore,
    spi::{ClaimRequest, Transition, delivery::queue_name},
};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::statements::rows_read;
use outbox_tests::{
    conformance::{BESIDE, mark, request},
    database::{Backend, TestDatabase, connect},
    events::{placed, placed_many},
    subject::{Sql, append},
    wait::until,
};
use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, Statement};
use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

const LATER_ROWS: i32 = 5_000;

/// The number of polls whose reads are averaged. PostgreSQL switches to a generic plan after five.
const POLLS: usize = 10;

pub(super) async fn measure(database: &TestDatabase, table: &mut Table) {
    let (meter, db) = Meter::connect(database, 1).await;
    let store = checked(&db).await;
    let queue = [EventName::stored(queue_name("mail.send", "orders.order-placed"), 1)];
    for (row, request) in [
        ("statements of an idle poll", request(100, None)),
        ("the same for deliveries", ClaimRequest { routes: &queue, ..request(100, None) }),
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
    let of_check = reads_of(database, async |store, _| assert!(!check(store).await));
    table.record("rows that a check reads", of_check.await);
    for (row, due) in
        [("rows that an idle poll reads", 0), ("rows that saving two events and their poll read", 2)]
    {
        let reads = reads_of(database, async |store, round| {
            let events = [placed(1), placed(2).with_ordering_key(&format!("due-{round}"))];
            append(store.connection(), &events[..due]).await;
            assert_eq!(poll(store, request(100, None)).await, due);
        });
        table.record(row, reads.await);
    }
}

async fn check(store: &SeaOrmStore) -> bool {
    let names = ["orders.order-placed".to_owned(), queue_name("mail.send", "orders.order-placed")];
    store.may_have_due_rows(&names.map(|name| EventName::stored(name, 1)), None).await.unwrap()
}

async fn checked(db: &DatabaseConnection) -> SeaOrmStore {
    let store = SeaOrmStore::new(db.clone());
    store.check().await.unwrap();
    store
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

async fn analyze(db: &DatabaseConnection) {
    let backend = db.get_database_backend();
    let sql = if backend == DbBackend::MySql { "ANALYZE TABLE outbox" } else { "ANALYZE outbox" };
    db.query_all_raw(Statement::from_string(backend, sql)).await.unwrap();
}

/// Runs `work` in a session of its own, and waits until that has ended. PostgreSQL has then counted its reads.
async fn alone<T>(database: &TestDatabase, work: impl AsyncFnOnce(&DatabaseConnection) -> T) -> T {
    let db = connect(&database.url, 1).await;
    let output = work(&db).await;
    db.close().await.unwrap();
    if database.backend == Backend::Postgres {
        until("the session has ended", async || database.other_sessions().await == 0).await;
    }
    output
}

/// The average reads of `work`, which gets the number of its round: rows and index entries, or on SQLite the steps of its virtual machine.
async fn reads_of(database: &TestDatabase, work: impl AsyncFn(&SeaOrmStore, usize)) -> usize {
    let before = reads_on_postgres(database).await;
    let reads = alone(database, async |db| {
        let steps = count_steps(db).await;
        let store = checked(db).await;
        let mut reads = 0;
        for round in 0..POLLS {
            let so_far = async || usize::try_from(rows_read(db).await).unwrap() + steps.load(SeqCst);
            let before = so_far().await;
            work(&store, round).await;
            reads += so_far().await - before;
        }
        reads
    })
    .await;
    (reads + reads_on_postgres(database).await - before) / POLLS
}

/// Counts the steps of SQLite. On MySQL, makes [`rows_read`] include the index entries that the storage engine would reject itself.
async fn count_steps(db: &DatabaseConnection) -> Arc<AtomicUsize> {
    let steps = Arc::new(AtomicUsize::new(0));
    match db.get_database_backend() {
        DbBackend::Sqlite => {
            let counted = steps.clone();
            let mut connection = db.get_sqlite_connection_pool().acquire().await.unwrap();
            connection
                .lock_handle()
                .await
                .unwrap()
                .set_progress_handler(1, move || counted.fetch_add(1, SeqCst) < usize::MAX);
        }
        DbBackend::MySql => {
            db.execute_unprepared("SET optimizer_switch = 'index_condition_pushdown=off'").await.unwrap();
        }
        _ => {}
    }
    steps
}

async fn reads_on_postgres(database: &TestDatabase) -> usize {
    if database.backend != Backend::Postgres {
        return 0;
    }
    let sql = "SELECT (seq_tup_read + (SELECT sum(idx_tup_read) FROM pg_stat_user_indexes AS i WHERE i.relid = t.relid))::bigint
        FROM pg_stat_user_tables AS t WHERE relname = 'outbox'";
    let row = database.db.query_one_raw(Statement::from_string(DbBackend::Postgres, sql)).await.unwrap();
    usize::try_from(row.unwrap().try_get_by_index::<i64>(0).unwrap()).unwrap()
}
