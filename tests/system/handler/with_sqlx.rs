use outbox_core::{
    Envelope, HandlerError, MessageContext, MessageId, Router, RouterBuilder, State, testing::TestRelay,
};
use outbox_seaorm::{Inbox, Once, SeaOrmStore, sqlx_tx};
use outbox_tests::{
    conformance::When, database::TestDatabase, events::NoteTaken, for_each_database, subject::append,
    wait::until,
};
use sea_orm::{
    ConnectionTrait, DatabaseConnection, DbBackend,
    sqlx::{self, Executor as _},
};
use std::time::Duration;

for_each_database! {
    each_handler_has_its_effect_once_through_rollbacks_and_repeats,
    a_renamed_handler_keeps_its_records,
    a_concurrent_copy_waits_for_the_first_transaction on [postgres, mysql],
    a_transaction_that_has_ended_records_nothing on [sqlite, mysql],
    a_record_lasts_until_it_is_purged,
    an_invalid_consumer_name_records_nothing,
    on_sqlite_a_read_before_a_write_needs_an_immediate_transaction on [sqlite],
}

/// Evaluates the expression with the connection's pool of sqlx, whose type depends on the database.
macro_rules! with_pool {
    ($db:expr, |$pool:ident| $body:expr) => {
        match $db.get_database_backend() {
            DbBackend::MySql => with_pool!(@ $pool = $db.get_mysql_connection_pool(), $body),
            DbBackend::Postgres => with_pool!(@ $pool = $db.get_postgres_connection_pool(), $body),
            _ => with_pool!(@ $pool = $db.get_sqlite_connection_pool(), $body),
        }
    };
    (@ $pool:ident = $value:expr, $body:expr) => {{
        let $pool = $value;
        $body
    }};
}

const CREATE: &str = "CREATE TABLE effects (n INT)";
const EFFECT: &str = "INSERT INTO effects VALUES (1)";

/// Fails before its commit in the first attempt, and after its commit in the second.
async fn count(
    _: NoteTaken,
    State(db): State<DatabaseConnection>,
    cx: MessageContext,
) -> Result<(), HandlerError> {
    with_pool!(db, |pool| {
        let mut tx = pool.begin().await?;
        if sqlx_tx::record(&mut tx, &cx).await?.is_duplicate() {
            return Ok(());
        }
        tx.execute(EFFECT).await?;
        if cx.attempt() == 1 {
            return Err("before the commit".into());
        }
        tx.commit().await?;
    });
    Err("after the commit".into())
}

async fn relay_with_notes(
    database: &TestDatabase,
    router: RouterBuilder,
    notes: usize,
) -> TestRelay<SeaOrmStore> {
    let note = |_| Envelope::new(&NoteTaken { text: String::new() }).unwrap();
    append(&database.db, &(0..notes).map(note).collect::<Vec<_>>()).await;
    TestRelay::new(SeaOrmStore::new(database.db.clone()), router.state(database.db.clone()).build().unwrap())
}

async fn each_handler_has_its_effect_once_through_rollbacks_and_repeats(database: &TestDatabase) {
    database.db.execute_unprepared(CREATE).await.unwrap();
    let router = Router::builder().on("notes.count", count).on("notes.count-too", count);
    relay_with_notes(database, router, 3).await.drain().await.assert_all_dispatched();
    assert_eq!(database.count("effects").await, 6);
    for id in ["notes.count", "notes.count-too"] {
        assert_eq!(database.count(&format!("outbox_inbox WHERE consumer = '{id}'")).await, 3);
    }
}

async fn a_renamed_handler_keeps_its_records(database: &TestDatabase) {
    database.db.execute_unprepared(CREATE).await.unwrap();
    let router = Router::builder().on("notes.tally", count).formerly("notes.tally", "notes.count");
    relay_with_notes(database, router, 1).await.drain().await.assert_all_dispatched();
    assert_eq!(database.count("outbox_inbox WHERE consumer = 'notes.count'").await, 1);
}

/// Records a message in a transaction of its own.
async fn record(db: &DatabaseConnection, id: MessageId) -> Once<()> {
    with_pool!(db, |pool| {
        let mut tx = pool.begin().await.unwrap();
        let once = Inbox::new().record(&sqlx_tx::borrow(&mut tx), "a", id).await.unwrap();
        tx.commit().await.unwrap();
        once
    })
}

async fn a_concurrent_copy_waits_for_the_first_transaction(database: &TestDatabase) {
    for (commits, expected) in [(true, Once::Duplicate), (false, Once::Done(()))] {
        let id = MessageId::new();
        with_pool!(database.db, |pool| {
            let mut tx = pool.begin().await.unwrap();
            assert_eq!(
                Inbox::new().record(&sqlx_tx::borrow(&mut tx), "a", id).await.unwrap(),
                Once::Done(())
            );
            let end = async {
                until("the copy waits", || async { database.waiting_sessions().await > 0 }).await;
                if commits { tx.commit().await } else { tx.rollback().await }.unwrap();
            };
            assert_eq!(tokio::join!(record(&database.db, id), end).0, expected);
        });
    }
}

async fn a_transaction_that_has_ended_records_nothing(database: &TestDatabase) {
    let db = database.connect().await;
    let error = with_pool!(db, |pool| {
        let mut tx = pool.begin().await.unwrap();
        // The server does the same after a deadlock or a full disk, and sqlx doesn't notice.
        tx.execute("ROLLBACK").await.unwrap();
        Inbox::new().record(&sqlx_tx::borrow(&mut tx), "a", MessageId::new()).await.unwrap_err()
    });
    assert!(error.to_string().contains("rolled back this transaction"), "{error}");
    assert_eq!(database.count("outbox_inbox").await, 0);
}

async fn a_record_lasts_until_it_is_purged(database: &TestDatabase) {
    let (db, id, day) = (&database.db, MessageId::new(), Duration::from_hours(24));
    assert_eq!(record(db, id).await, Once::Done(()));
    assert_eq!(Inbox::new().purge(db, day).await.unwrap(), 0);
    assert_eq!(record(db, id).await, Once::Duplicate);
    assert_eq!(
        Inbox::new().purge_in_batches(db, day, 10).when(chrono::Utc::now() + 2 * day).await.unwrap(),
        1
    );
    assert_eq!(record(db, id).await, Once::Done(()));
}

async fn an_invalid_consumer_name_records_nothing(database: &TestDatabase) {
    let error = with_pool!(database.db, |pool| {
        let mut tx = pool.begin().await.unwrap();
        let recorded = Inbox::new().record(&sqlx_tx::borrow(&mut tx), "a ", MessageId::new()).await;
        tx.commit().await.unwrap();
        recorded.unwrap_err()
    });
    assert!(error.to_string().contains("white space"), "{error}");
    assert_eq!(database.count("outbox_inbox").await, 0);
}

async fn on_sqlite_a_read_before_a_write_needs_an_immediate_transaction(database: &TestDatabase) {
    database.db.execute_unprepared(CREATE).await.unwrap();
    let (own, other) = (database.db.get_sqlite_connection_pool(), database.connect().await);
    let mut other = other.get_sqlite_connection_pool().acquire().await.unwrap();
    other.execute("PRAGMA busy_timeout = 0").await.unwrap();
    for (begin, succeeds) in [("BEGIN", false), ("BEGIN IMMEDIATE", true)] {
        let mut tx = own.begin_with(begin).await.unwrap();
        sqlx::query("SELECT n FROM effects").fetch_all(&mut *tx).await.unwrap();
        // The other connection stands for a relay, which has to wait for an immediate transaction.
        assert_eq!(other.execute(EFFECT).await.is_err(), succeeds, "{begin}");
        assert_eq!(tx.execute(EFFECT).await.is_ok(), succeeds, "{begin}");
        tx.rollback().await.unwrap();
    }
}
