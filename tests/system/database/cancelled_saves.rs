use super::{
    execute,
    interrupted::{assert_usable, slow_pool},
    save_forms::{self, Form},
};
use futures_util::FutureExt;
use outbox_seaorm::{OutboxConnection, OutboxTransaction, SaveError, extend::Transaction};
use outbox_tests::{
    database::{Backend, TestDatabase, count},
    entities::{self, Order},
    for_each_database,
    wait::{TIMEOUT, polls},
    wire::Wire,
};
use sea_orm::{
    ActiveModelTrait, ConnectOptions, ConnectionTrait, Database, DatabaseConnection, Statement, StreamTrait,
    TransactionTrait, sqlx::Connection,
};
use std::{cell::Cell, panic::AssertUnwindSafe, pin::Pin};
use tokio::{task::yield_now, time::timeout};

for_each_database! {
    a_save_is_cancelled_alone,
    a_save_is_cancelled_while_a_query_runs,
    a_save_is_cancelled_between_other_writes,
    a_save_in_hooks_is_cancelled_beside_another_save,
    a_failed_save_that_undoes_another_write_fails_the_commit,
    a_savepoint_that_is_gone_loses_no_later_write,
    a_request_is_dropped_with_its_save_and_its_query,
    a_save_is_cancelled_while_a_stream_is_open,
    a_save_that_is_cancelled_in_its_hook_leaves_the_rest_to_commit,
    a_pool_that_checks_released_connections_survives_a_plain_transaction,
}

/// What else uses the transaction when its save is cancelled.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Neighbour {
    Nothing,
    /// A write that has just begun, and is awaited afterwards.
    Query,
    /// Writes that take turns with the statements of the save.
    Writes,
    /// A write that has just begun, and is dropped with the transaction.
    DroppedQuery,
    /// A stream that has just been opened. In every second case the save then continues, and may wait for the connection.
    Stream,
}

/// A kind of transaction in which saves are cancelled.
pub(super) trait Caller: OutboxConnection + Transaction + StreamTrait + Sized {
    async fn open(db: &DatabaseConnection) -> Self;

    async fn save(&self, form: Form, id: i32) -> Result<(), SaveError>;
}

impl Caller for OutboxTransaction {
    async fn open(db: &DatabaseConnection) -> Self {
        Self::begin(db).await.unwrap()
    }

    async fn save(&self, form: Form, id: i32) -> Result<(), SaveError> {
        form.run(self, id).await
    }
}

struct Case<'a, T> {
    tx: &'a T,
    id: i32,
    /// The number of the neighbour's writes that have returned `Ok`.
    written: Cell<i64>,
}

impl<T: Caller> Case<'_, T> {
    async fn write(&self) -> bool {
        let sql = format!("INSERT INTO tickets (state, lock_version) VALUES ('neighbour', {})", self.id);
        let is_written = self.tx.execute_unprepared(&sql).await.is_ok();
        self.written.set(self.written.get() + i64::from(is_written));
        is_written
    }

    /// Drops the save after a number of waits. Returns whether it had succeeded before.
    async fn cancel(&self, form: Form, waits: usize, neighbour: Neighbour) -> bool {
        let mut save = Box::pin(self.tx.save(form, self.id));
        if neighbour == Neighbour::Writes {
            let is_over = Cell::new(false);
            let writes = async {
                while !is_over.get() && self.written.get() < 3 && self.write().await {
                    yield_now().await;
                }
            };
            let save = polls(waits, save).inspect(|_| is_over.set(true));
            return tokio::join!(biased; writes, save).1.map(Result::unwrap).is_some();
        }
        let is_stream = neighbour == Neighbour::Stream;
        if let Some(result) = polls(if is_stream { waits.div_ceil(2) } else { waits }, &mut save).await {
            result.unwrap();
            return true;
        }
        let mut other: Pin<Box<dyn Future<Output = ()>>> = match neighbour {
            Neighbour::Stream => Box::pin(self.hold_stream()),
            Neighbour::Nothing => return false,
            _ => Box::pin(self.write().map(drop)),
        };
        let is_running = other.as_mut().now_or_never().is_none();
        let result = if is_stream && waits.is_multiple_of(2) { save.as_mut().now_or_never() } else { None };
        drop(save);
        if is_running && neighbour == Neighbour::Query {
            other.await;
        }
        result.map(Result::unwrap).is_some()
    }

    async fn hold_stream(&self) {
        let backend = ConnectionTrait::get_database_backend(self.tx);
        let _stream = self.tx.stream_raw(Statement::from_string(backend, "SELECT 1")).await;
        std::future::pending::<()>().await;
    }
}

/// Cancels each form of save at each of its waits. `reader` sees only what is committed.
pub(super) async fn cancel_everywhere<T: Caller>(
    db: &DatabaseConnection,
    reader: &DatabaseConnection,
    forms: &[Form],
    neighbour: Neighbour,
) {
    save_forms::create_table(reader).await;
    let mut ids = 1..;
    for &form in forms {
        for (waits, id) in (1..).zip(&mut ids) {
            let name = format!("{form:?}, {waits} waits, id {id}");
            form.prepare(reader, id).await;
            let tx = T::open(db).await;
            let case = Case { tx: &tx, id, written: Cell::new(0) };
            execute(&tx, &format!("INSERT INTO tickets (state, lock_version) VALUES ('first', {id})")).await;
            let cancelled = timeout(TIMEOUT, case.cancel(form, waits, neighbour)).await;
            let has_ended = cancelled.unwrap_or_else(|_| panic!("{name}: a statement hangs"));
            let written = case.written.get();
            let is_committed = if neighbour == Neighbour::DroppedQuery {
                drop(tx);
                false
            } else {
                timeout(TIMEOUT, tx.commit()).await.unwrap().is_ok()
            };

            execute(db, &format!("INSERT INTO notes VALUES ('{id}', '')")).await;
            Order::place(&format!("later {id}")).save(db).await.unwrap();
            let stored = async |rows: String| count(reader, &rows).await.unwrap();
            assert_eq!(stored(format!("notes WHERE title = '{id}'")).await, 1, "{name}: a later write");
            assert_eq!(stored(format!("orders WHERE code = 'later {id}'")).await, 1, "{name}: a later save");
            let others = stored(format!("tickets WHERE lock_version = {id}")).await;
            assert_eq!(others, if is_committed { 1 + written } else { 0 }, "{name}: the other writes");
            // One event belongs to the later save.
            let (has_change, events) = (form.is_stored(reader, id).await, stored("outbox".into()).await - 1);
            assert_eq!(events, i64::from(has_change.unwrap_or(has_ended && is_committed)), "{name}: events");
            assert!(is_committed || events == 0, "{name}: stored without a commit");
            if has_ended {
                assert_eq!(is_committed, neighbour != Neighbour::DroppedQuery, "{name}");
                assert_eq!(events, i64::from(is_committed), "{name}");
                break;
            }
        }
    }
}

async fn cancel_on(database: &TestDatabase, neighbour: Neighbour) {
    let db = slow_pool(database).await;
    cancel_everywhere::<OutboxTransaction>(&db, &database.db, &Form::ALL, neighbour).await;
    db.close().await.unwrap();
}

async fn a_save_is_cancelled_alone(database: &TestDatabase) {
    cancel_on(database, Neighbour::Nothing).await;
}

async fn a_save_is_cancelled_while_a_query_runs(database: &TestDatabase) {
    cancel_on(database, Neighbour::Query).await;
}

async fn a_save_is_cancelled_between_other_writes(database: &TestDatabase) {
    cancel_on(database, Neighbour::Writes).await;
}

async fn a_request_is_dropped_with_its_save_and_its_query(database: &TestDatabase) {
    cancel_on(database, Neighbour::DroppedQuery).await;
}

async fn a_save_is_cancelled_while_a_stream_is_open(database: &TestDatabase) {
    cancel_on(database, Neighbour::Stream).await;
}

/// The only connection is the database, so it can't be closed.
#[outbox_tests::test]
async fn a_database_in_memory_survives_cancelled_saves() {
    for neighbour in [Neighbour::Query, Neighbour::DroppedQuery] {
        let db = Database::connect("sqlite::memory:").await.unwrap();
        outbox_seaorm::migrate(&db).await.unwrap();
        entities::create_tables(&db).await.unwrap();
        cancel_everywhere::<OutboxTransaction>(&db, &db, &Form::ALL, neighbour).await;
        db.execute_unprepared("BEGIN; ROLLBACK").await.expect("no transaction is open");
    }
}

async fn a_save_that_is_cancelled_in_its_hook_leaves_the_rest_to_commit(database: &TestDatabase) {
    save_forms::create_table(&database.db).await;
    let tx = OutboxTransaction::begin(&database.db).await.unwrap();
    Order::place("before").save(&tx).await.unwrap();
    let mut save = Box::pin(save_forms::stuck().insert(&tx));
    save_forms::until_stuck(&mut save).await;
    assert_eq!(count(&tx, "orders").await, Ok(1));
    drop(save);
    Order::place("after").save(&tx).await.unwrap();
    tx.commit().await.unwrap();
    assert_eq!((database.count("orders").await, database.count("outbox").await), (2, 2));
    assert_eq!(database.count("memos").await, 0);
}

/// SeaORM writes these rows between two hooks, so the other save can begin in between.
async fn a_save_in_hooks_is_cancelled_beside_another_save(database: &TestDatabase) {
    save_forms::create_table(&database.db).await;
    let db = slow_pool(database).await;
    let mut ids = (1..).step_by(2);
    for form in [Form::GenericInsert, Form::GenericDelete, Form::OwnHooks] {
        for (waits, id) in (1..).zip(&mut ids) {
            let name = format!("{form:?}, {waits} waits");
            form.prepare(&database.db, id).await;
            let tx = OutboxTransaction::begin(&db).await.unwrap();
            let saves = async {
                tokio::join!(biased; polls(waits, form.run(&tx, id)), Form::Insert.run(&tx, id + 1))
            };
            let (first, second) = timeout(TIMEOUT, saves).await.expect(&name);
            let is_committed = tx.commit().await.is_ok();
            let rows =
                [form.is_stored(&database.db, id).await, Form::Insert.is_stored(&database.db, id + 1).await];
            assert_eq!(rows[1], Some(is_committed && second.is_ok()), "{name}");
            let changes: i64 = rows.into_iter().flatten().map(i64::from).sum();
            assert_eq!(database.count("outbox").await, changes, "{name}");
            if let Some(first) = first {
                assert!(first.is_ok() && changes == 2, "{name}: {first:?}, {second:?}");
                break;
            }
        }
    }
    assert_usable(database, &db, "later").await;
    db.close().await.unwrap();
}

async fn a_failed_save_that_undoes_another_write_fails_the_commit(database: &TestDatabase) {
    save_forms::create_table(&database.db).await;
    for (sql, is_kept) in
        [("INSERT INTO notes VALUES ('a', '')", false), ("WITH n AS (SELECT 1 AS one) SELECT * FROM n", true)]
    {
        let tx = OutboxTransaction::begin(&database.db).await.unwrap();
        let mut save = Box::pin(save_forms::save_rejected(&tx));
        save_forms::until_stuck(&mut save).await;
        execute(&tx, sql).await;
        save_forms::MAY_CONTINUE.notify_one();
        save.await.unwrap_err();
        assert_eq!(tx.commit().await.is_ok(), is_kept, "{sql}");
    }
}

async fn a_savepoint_that_is_gone_loses_no_later_write(database: &TestDatabase) {
    let db = slow_pool(database).await;
    let tx = OutboxTransaction::begin(&db).await.unwrap();
    execute(&tx, "SAVEPOINT earlier").await;
    let savepoint = tx.begin().await.unwrap();
    execute(&tx, "RELEASE SAVEPOINT earlier").await;
    savepoint.commit().await.unwrap_err();
    drop(tx);
    assert_usable(database, &db, "later").await;
    db.close().await.unwrap();
}

/// The pool of "Cancelled saves" in `docs/transactions.md`.
pub(super) async fn checking_pool(url: &str) -> DatabaseConnection {
    let mut options = ConnectOptions::new(url);
    options.max_connections(1);
    options.map_sqlx_postgres_pool_opts(|pool| {
        pool.after_release(|connection, _| Box::pin(async { Ok(!connection.is_in_transaction()) }))
    });
    options.map_sqlx_mysql_pool_opts(|pool| {
        pool.after_release(|connection, _| Box::pin(async { Ok(!connection.is_in_transaction()) }))
    });
    options.map_sqlx_sqlite_pool_opts(|pool| {
        pool.after_release(|connection, _| Box::pin(async { Ok(!connection.is_in_transaction()) }))
    });
    Database::connect(options).await.unwrap()
}

async fn a_pool_that_checks_released_connections_survives_a_plain_transaction(database: &TestDatabase) {
    save_forms::create_table(&database.db).await;
    let mut url = database.url.clone();
    if database.backend != Backend::Sqlite {
        let wire = Wire::before(&url).await;
        wire.slow_down();
        url.clone_from(&wire.url);
    }
    let db = checking_pool(&url).await;
    let tx = db.begin().await.unwrap();
    execute(&tx, "INSERT INTO notes VALUES ('first', '')").await;
    let mut save =
        Box::pin(async { ActiveModelTrait::insert(save_forms::stuck(), &tx.begin().await?).await });
    save_forms::until_stuck(&mut save).await;
    let stream = tx.stream_raw(Statement::from_string(db.get_database_backend(), "SELECT 1")).await.unwrap();
    // If SeaORM stops panicking here, check whether the guide still needs this pool.
    std::panic::catch_unwind(AssertUnwindSafe(|| drop(save))).unwrap_err();
    drop(stream);
    drop(tx);
    assert_usable(database, &db, "later").await;
    assert_eq!(database.count("notes").await, 1);
    db.close().await.unwrap();
}
