use outbox_seaorm::{MessageId, Outbox, OutboxTransaction, SaveError, append, hooks};
use outbox_tests::{
    database::{Backend, TestDatabase, connect},
    entities::Order,
    events::{OrderPlaced, placed},
};
use sea_orm::{ConnectionTrait, DatabaseConnection, DatabaseTransaction, TransactionTrait};

const REFUSED: &str = "INSERT INTO orders (code, status) VALUES ('refused', 'placed')";

/// Returns a pool of one connection too.
async fn with_rollback_trigger(name: &str) -> (TestDatabase, DatabaseConnection) {
    let database = TestDatabase::ready(Backend::Sqlite, name).await;
    let trigger = "CREATE TRIGGER refuse BEFORE INSERT ON orders WHEN NEW.code = 'refused' BEGIN SELECT RAISE(ROLLBACK, 'no'); END";
    database.db.execute_unprepared(trigger).await.unwrap();
    let db = connect(&database.url, 1).await;
    (database, db)
}

/// If the driver had lost count of its transactions, the rollback would leave one open.
async fn assert_later_writes_are_stored(database: TestDatabase, db: DatabaseConnection) {
    db.begin().await.unwrap().rollback().await.unwrap();
    db.execute_unprepared("INSERT INTO notes VALUES ('later', '')").await.unwrap();
    assert_eq!(database.count("notes").await, 1);
    db.close().await.unwrap();
    database.drop().await;
}

#[outbox_tests::test]
async fn nothing_is_stored_after_sqlite_has_ended_an_outbox_transaction() {
    let (database, db) = with_rollback_trigger("ended_transaction").await;
    for step in ["trigger", "conflict", "save"] {
        let tx = OutboxTransaction::begin(&db).await.unwrap();
        Order::place("first").save(&tx).await.unwrap();
        let failed = match step {
            "trigger" => tx.execute_unprepared(REFUSED).await.is_err(),
            "conflict" => {
                tx.execute_unprepared("INSERT OR ROLLBACK INTO orders SELECT * FROM orders").await.is_err()
            }
            _ => Order::place("refused").save(&tx).await.is_err(),
        };
        assert!(failed, "{step}");
        let error = Outbox::new().append_envelopes(&tx, &[placed(1)]).await.unwrap_err();
        assert!(error.to_string().contains("rolled back this transaction"), "{step}: {error}");
        assert!(tx.commit().await.is_err(), "{step}");
        assert_eq!((database.count("orders").await, database.count("outbox").await), (0, 0), "{step}");
    }
    assert_later_writes_are_stored(database, db).await;
}

#[outbox_tests::test]
async fn nothing_is_appended_after_sqlite_has_ended_a_plain_transaction() {
    let (database, db) = with_rollback_trigger("ended_plain_transaction").await;
    let tx = db.begin().await.unwrap();
    Order::place("first").save(&tx).await.unwrap();
    assert!(tx.execute_unprepared(REFUSED).await.is_err());
    assert_appends_fail(&tx).await;
    let error = Order::place("later").save(&tx).await.unwrap_err();
    assert!(error.to_string().contains("rolled back this transaction"), "{error}");
    assert!(tx.commit().await.is_err());
    assert_eq!((database.count("orders").await, database.count("outbox").await), (0, 0));
    assert_later_writes_are_stored(database, db).await;
}

async fn assert_appends_fail(tx: &DatabaseTransaction) {
    let event = || OrderPlaced { order_id: 1, total_cents: 1 };
    let ordered = Outbox::new().append_ordered(tx, "a", event()).await.unwrap_err().to_string();
    for error in [
        ordered,
        append(tx, event()).await.unwrap_err().to_string(),
        Outbox::new().append_once(tx, MessageId::new(), event()).await.unwrap_err().to_string(),
        hooks::raise(tx, "order", 1, event()).await.unwrap_err().to_string(),
    ] {
        assert!(error.contains("rolled back this transaction"), "{error}");
    }
}

#[outbox_tests::test]
#[ignore = "needs MariaDB or MySQL"]
async fn nothing_is_stored_after_a_deadlock_has_ended_a_plain_transaction_on_mysql() {
    let database = TestDatabase::ready(Backend::MySql, "ended_by_deadlock").await;
    let db = &database.db;
    db.execute_unprepared("INSERT INTO notes VALUES ('a', ''), ('b', '')").await.unwrap();
    let change = |title| format!("UPDATE notes SET body = 'x' WHERE title = '{title}'");
    let (to_a, to_b) = (change("a"), change("b"));
    let (first, second) = (db.begin().await.unwrap(), db.begin().await.unwrap());
    first.execute_unprepared(&to_a).await.unwrap();
    second.execute_unprepared(&to_b).await.unwrap();
    let (result, _) = tokio::join!(first.execute_unprepared(&to_b), second.execute_unprepared(&to_a));
    let (victim, winner) = if result.is_err() { (first, second) } else { (second, first) };
    assert_appends_fail(&victim).await;
    assert!(Order::place("a").save(&victim).await.is_err());
    drop((victim.commit().await, winner.commit().await));
    assert_eq!((database.count("orders").await, database.count("outbox").await), (0, 0));
    database.drop().await;
}

/// A client gets the same error if the session ends just after the commit is on disk.
#[outbox_tests::test]
#[ignore = "needs PostgreSQL"]
async fn a_session_that_ends_during_the_commit_has_an_unknown_outcome() {
    let database = TestDatabase::ready(Backend::Postgres, "ended_commit").await;
    let trigger = "CREATE FUNCTION leave() RETURNS trigger LANGUAGE plpgsql AS
            'BEGIN PERFORM pg_terminate_backend(pg_backend_pid()), pg_sleep(60); RETURN NULL; END';
        CREATE CONSTRAINT TRIGGER leave AFTER INSERT ON orders INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION leave()";
    database.db.execute_unprepared(trigger).await.unwrap();
    let saved = OutboxTransaction::run(&database.db, async |tx| Order::place("a").save(tx).await).await;
    let errors: [SaveError; 2] =
        [saved.unwrap_err(), Order::place("b").save(&database.db).await.unwrap_err()];
    assert!(errors.iter().all(|error| error.is_unknown() && !error.is_transient()), "{errors:?}");
    database.drop().await;
}

outbox_tests::for_each_database!(a_late_error_does_not_count_as_an_open_transaction on [mysql]);

/// The driver reports an error that follows the first row with the next statement, which is our check.
async fn a_late_error_does_not_count_as_an_open_transaction(database: &TestDatabase) {
    let procedure = "CREATE PROCEDURE undone() BEGIN SELECT 1; ROLLBACK; SIGNAL SQLSTATE '45000'; END";
    database.db.execute_unprepared(procedure).await.unwrap();
    let tx = database.db.begin().await.unwrap();
    tx.query_one_raw(sea_orm::Statement::from_string(sea_orm::DbBackend::MySql, "CALL undone()"))
        .await
        .unwrap();
    let event = outbox_tests::events::CodeRequested { account_id: 1 };
    assert!(Outbox::new().append_once(&tx, MessageId::new(), event).await.is_err());
    tx.rollback().await.unwrap();
    assert_eq!(database.count("outbox").await, 0);
}
