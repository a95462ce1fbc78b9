use super::{announce, codes, execute, look, of_code, only, years_ahead};
use outbox_core::StoreErrorKind;
use outbox_seaorm::{
    SeaOrmStore,
    doctor::{DoctorOptions, examine},
    migrate,
};
use outbox_tests::{
    conformance::When,
    database::{Backend, TestDatabase, begin_immediate, connect},
    events::placed_many,
    for_each_database,
    logins::Logins,
    own_server::OwnServer,
    subject::{Sql, Subject},
    wait::until,
};
use sea_orm::{ConnectionTrait, Database, DatabaseConnection, Statement, TransactionTrait};
use std::time::Duration;

for_each_database! {
    clock_skew_is_reported,
    a_serializable_default_level_is_reported on [postgres, mysql], // SQLite has one level.
    long_transactions_are_reported_until_they_end on [postgres, mysql], // SQLite shows no other connections; a growing log reveals them.
    checks_that_the_login_may_not_run_are_reported on [postgres, mysql], // SQLite has no logins.
    a_reader_that_blocks_the_sqlite_checkpoint_is_reported on [sqlite], // The other databases report the transaction itself.
    a_held_sqlite_write_lock_is_reported on [sqlite], // Only SQLite has a global write lock.
    an_unreachable_database_is_an_error,
}

async fn number(db: &DatabaseConnection, sql: &str) -> i64 {
    let row =
        db.query_one_raw(Statement::from_string(db.get_database_backend(), sql)).await.unwrap().unwrap();
    row.try_get_by_index(0).unwrap()
}

async fn clock_skew_is_reported(database: &TestDatabase) {
    let options = DoctorOptions::default();
    let diagnosis = look(database, &options).at(0).await;
    assert!(only(&diagnosis, "clock-skew").what.ends_with("s ahead of this machine's"), "{diagnosis:?}");
    let long_ago = chrono::DateTime::UNIX_EPOCH + chrono::TimeDelta::days(365);
    let diagnosis = look(database, &options).when(long_ago).await;
    assert!(only(&diagnosis, "clock-skew").what.ends_with("s behind this machine's"), "{diagnosis:?}");
    assert_eq!(look(database, &years_ahead()).at(0).await.findings, [], "within the allowed skew");
}

async fn a_serializable_default_level_is_reported(database: &TestDatabase) {
    let sql = match database.backend {
        Backend::Sqlite => unreachable!(),
        Backend::Postgres => "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL SERIALIZABLE",
        Backend::MySql => "SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE",
    };
    let db = connect(&database.url, 1).await;
    let store = SeaOrmStore::new(db.clone());
    assert_eq!(examine(&store, &DoctorOptions::default()).await.unwrap().findings, []);
    execute(&db, sql).await;
    let diagnosis = examine(&store, &DoctorOptions::default()).await.unwrap();
    let finding = only(&diagnosis, "isolation");
    assert!(finding.what.contains("SERIALIZABLE"), "{finding:?}");
    if database.backend == Backend::MySql {
        // Only for this session, because other tests use the server's default.
        execute(&db, &finding.fix.replace("GLOBAL", "SESSION")).await;
        assert_eq!(examine(&store, &DoctorOptions::default()).await.unwrap().findings, []);
    }
    db.close().await.unwrap();
}

async fn long_transactions_are_reported_until_they_end(database: &TestDatabase) {
    let own = match database.backend {
        Backend::Sqlite => unreachable!(),
        Backend::Postgres => "SELECT CAST(pg_backend_pid() AS bigint)",
        Backend::MySql => "SELECT CAST(CONNECTION_ID() AS SIGNED)",
    };
    let db = connect(&database.url, 1).await;
    let session = number(&db, own).await;
    let tx = db.begin().await.unwrap();
    outbox_seaorm::Outbox::default().append_envelopes(&tx, &placed_many(1)).await.unwrap();
    let mut strict = DoctorOptions::default();
    strict.long_transaction = Duration::ZERO;
    let is_found = || async {
        // InnoDB caches this table while it is read more often than every 0.1 s.
        tokio::time::sleep(Duration::from_millis(430)).await;
        let diagnosis = look(database, &strict).await;
        let found = of_code(&diagnosis, "long-transaction");
        let ours = found.iter().find(|finding| {
            finding.what.starts_with(&format!("session {session} "))
                || finding.what.starts_with(&format!("session {session} of"))
        });
        ours.map(|finding| finding.fix.clone())
    };
    // MySQL's table of transactions is updated with a delay.
    until("the transaction is found", || async { is_found().await.is_some() }).await;
    let fix = is_found().await.unwrap();
    assert!(fix.contains(&session.to_string()), "{fix}");
    assert_eq!(
        codes(&look(database, &DoctorOptions::default()).await),
        [] as [&str; 0],
        "five minutes are allowed"
    );
    tx.rollback().await.unwrap();
    until("it is gone", || async { is_found().await.is_none() }).await;
    db.close().await.unwrap();
}

async fn checks_that_the_login_may_not_run_are_reported(database: &TestDatabase) {
    let logins = Logins::create(database).await;
    let db = logins.connect("viewer").await;
    let diagnosis = examine(&SeaOrmStore::new(db.clone()), &DoctorOptions::default()).await.unwrap();
    db.close().await.unwrap();
    logins.drop().await;
    let [refused] = &diagnosis.skipped[..] else { panic!("{diagnosis:?}") };
    assert!(refused.what.starts_with("long transactions"), "{refused:?}");
    assert!(refused.why.contains("pg_read_all_stats") || refused.why.contains("PROCESS"), "{refused:?}");
    assert!(diagnosis.checked.contains(&"indexes") && diagnosis.checked.contains(&"dead letters"));
}

#[outbox_tests::test]
async fn sqlite_without_a_write_ahead_log_is_reported() {
    let file = std::env::temp_dir().join(format!("obx_journal_{}.sqlite", std::process::id()));
    drop(std::fs::remove_file(&file));
    let db = Database::connect(format!("sqlite://{}?mode=rwc", file.display())).await.unwrap();
    migrate(&db).await.unwrap();
    let store = SeaOrmStore::new(db.clone());
    let diagnosis = examine(&store, &DoctorOptions::default()).await.unwrap();
    let finding = only(&diagnosis, "journal-mode");
    assert_eq!((&*finding.what, &*finding.fix), ("the journal mode is delete", "PRAGMA journal_mode = WAL"));
    execute(&db, &finding.fix).await;
    assert_eq!(examine(&store, &DoctorOptions::default()).await.unwrap().findings, []);
    db.close().await.unwrap();
    std::fs::remove_file(&file).unwrap();
}

async fn a_reader_that_blocks_the_sqlite_checkpoint_is_reported(database: &TestDatabase) {
    announce(database, "one", &["a.b"], &[]).await;
    let reader = database.connect().await;
    let tx = reader.begin().await.unwrap();
    tx.query_all_raw(Statement::from_string(sea_orm::DbBackend::Sqlite, "SELECT id FROM outbox"))
        .await
        .unwrap();
    Sql::new(database).append(&placed_many(1)).await;
    let mut strict = DoctorOptions::default();
    strict.bytes = 0;
    let diagnosis = look(database, &strict).await;
    assert!(only(&diagnosis, "log-grows").what.contains("cannot be moved"), "{diagnosis:?}");
    tx.rollback().await.unwrap();
    assert_eq!(look(database, &strict).await.findings.len(), 0);
    reader.close().await.unwrap();
}

async fn a_held_sqlite_write_lock_is_reported(database: &TestDatabase) {
    let writer = database.connect().await;
    let tx = begin_immediate(&writer).await;
    let diagnosis = look(database, &DoctorOptions::default()).await;
    only(&diagnosis, "write-lock-held");
    tx.rollback().await.unwrap();
    assert_eq!(look(database, &DoctorOptions::default()).await.findings, []);
    writer.close().await.unwrap();
}

async fn an_unreachable_database_is_an_error(database: &TestDatabase) {
    let db = database.connect().await;
    let store = SeaOrmStore::new(db.clone());
    db.close().await.unwrap();
    let error = examine(&store, &DoctorOptions::default()).await.unwrap_err();
    assert_eq!(error.kind(), StoreErrorKind::Unavailable, "{error}");
}

/// Few servers allow them, and on a shared one it would keep other tests from vacuuming.
#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn prepared_transactions_are_reported() {
    let server = OwnServer::start("postgres");
    let db = connect(&server.url, 1).await;
    migrate(&db).await.unwrap();
    execute(&db, "BEGIN; DELETE FROM outbox_inbox; PREPARE TRANSACTION 'forgotten'").await;
    let (store, mut strict) = (SeaOrmStore::new(db.clone()), DoctorOptions::default());
    strict.long_transaction = Duration::ZERO;
    let diagnosis = examine(&store, &strict).await.unwrap();
    assert!(only(&diagnosis, "prepared-transaction").fix.contains("ROLLBACK PREPARED"), "{diagnosis:?}");
    execute(&db, "ROLLBACK PREPARED 'forgotten'").await;
    assert_eq!(examine(&store, &strict).await.unwrap().findings, []);
}
