use outbox_core::OutboxStore;
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    database::{Backend, TestDatabase, connect},
    statements::rows_read,
    wait::until,
};
use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, Statement};
use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::SeqCst},
};

pub(super) async fn checked(db: &DatabaseConnection) -> SeaOrmStore {
    let store = SeaOrmStore::new(db.clone());
    store.check().await.unwrap();
    store
}

pub(super) async fn analyze(db: &DatabaseConnection) {
    let backend = db.get_database_backend();
    let sql = if backend == DbBackend::MySql { "ANALYZE TABLE outbox" } else { "ANALYZE outbox" };
    db.query_all_raw(Statement::from_string(backend, sql)).await.unwrap();
}

/// Runs `work` in a session of its own, and waits until that has ended. PostgreSQL has then counted its reads.
pub(super) async fn alone<T>(database: &TestDatabase, work: impl AsyncFnOnce(&DatabaseConnection) -> T) -> T {
    let db = connect(&database.url, 1).await;
    let output = work(&db).await;
    db.close().await.unwrap();
    if database.backend == Backend::Postgres {
        until("the session has ended", async || database.other_sessions().await == 0).await;
    }
    output
}

/// The average reads of `work`, which gets the number of its round: rows and index entries, or on SQLite the steps of its virtual machine.
pub(super) async fn reads_of(
    database: &TestDatabase,
    rounds: usize,
    work: impl AsyncFn(&SeaOrmStore, usize),
) -> usize {
    let before = reads_on_postgres(database).await;
    let reads = alone(database, async |db| {
        let steps = count_steps(db).await;
        let store = checked(db).await;
        let mut reads = 0;
        for round in 0..rounds {
            let so_far = async || usize::try_from(rows_read(db).await).unwrap() + steps.load(SeqCst);
            let before = so_far().await;
            work(&store, round).await;
            reads += so_far().await - before;
        }
        reads
    })
    .await;
    (reads + reads_on_postgres(database).await - before) / rounds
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
