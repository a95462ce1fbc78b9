use outbox_core::{Relay, Router};
use outbox_seaorm::{SeaOrmStore, TableNames, migrate, migration::exclusively, migrations};
use outbox_tests::{
    database::{Backend, TestDatabase, connect, count},
    events::{OrderPlaced, placed},
    for_each_database, for_each_empty_database,
    process::Process,
    subject::{Sql, Subject},
};
use sea_orm::{ConnectionTrait, DbErr, Statement, TransactionTrait};
use sea_orm_migration::{MigrationTrait, MigratorTrait};

for_each_empty_database! {
    the_migrations_run_in_the_users_migrator,
    migrations_can_be_reverted_and_run_again,
    ten_processes_migrate_an_empty_database_at_once,
    ten_processes_migrate_an_older_database_at_once,
    two_outboxes_live_in_one_database,
    a_failed_user_migration_is_rolled_back_where_ddl_is_transactional on [sqlite, postgres],
}

for_each_database! {
    constraints_reject_invalid_states,
    no_index_names_a_column_that_a_claim_changes on [postgres],
}

struct Migrator;

impl MigratorTrait for Migrator {
    fn migrations() -> Vec<Box<dyn MigrationTrait>> {
        migrations()
    }
}

const TABLES: [&str; 6] =
    ["outbox", "outbox_attempts", "outbox_inbox", "outbox_keys", "outbox_lanes", "outbox_control"];

async fn check_all(database: &TestDatabase) {
    for table in TABLES {
        let expected = match table {
            "outbox_lanes" => 256,
            // The lock for purges, and the version of the announcements.
            "outbox_control" => 2,
            _ => 0,
        };
        assert_eq!(database.count(table).await, expected, "{table}");
    }
    Sql::new(database).append(&[placed(1)]).await;
    let accept = |_: OrderPlaced| async { Ok::<(), outbox_core::HandlerError>(()) };
    let router = Router::builder().on("tests.accept", accept).build().unwrap();
    let report = Relay::new(SeaOrmStore::new(database.db.clone()), router).pass().await.unwrap();
    assert_eq!(report.dispatched, 1);
    database.db.execute_unprepared("DELETE FROM outbox").await.unwrap();
}

async fn the_migrations_run_in_the_users_migrator(database: &TestDatabase) {
    Migrator::up(&database.db, None).await.unwrap();
    check_all(database).await;
    exclusively(&database.db, async |tx| Migrator::up(tx, None).await).await.unwrap();
    // This migrator records migrations in another table, but migrations are idempotent.
    migrate(&database.db).await.unwrap();
    check_all(database).await;
}

async fn migrations_can_be_reverted_and_run_again(database: &TestDatabase) {
    for _ in 0..2 {
        Migrator::up(&database.db, None).await.unwrap();
        check_all(database).await;
        Migrator::down(&database.db, None).await.unwrap();
        assert!(count(&database.db, "outbox").await.is_err());
    }
}

#[outbox_tests::test]
async fn a_migration_waits_longer_for_a_locked_file_than_sqlite_does() {
    let database = TestDatabase::empty(Backend::Sqlite, "migration::locked_file").await;
    let impatient = async || {
        let db = connect(&database.url, 1).await;
        db.execute_unprepared("PRAGMA busy_timeout = 0").await.unwrap();
        db
    };
    let (other, standalone, wrapped) = (impatient().await, impatient().await, impatient().await);
    other.execute_unprepared("BEGIN EXCLUSIVE").await.unwrap();
    let mut standalone = Box::pin(migrate(&standalone));
    let mut wrapped =
        Box::pin(exclusively(&wrapped, async |tx| tx.execute_unprepared("SELECT 1").await.map(drop)));
    let moment = std::time::Duration::from_millis(300);
    assert!(tokio::time::timeout(moment, &mut standalone).await.is_err());
    assert!(tokio::time::timeout(moment, &mut wrapped).await.is_err());
    other.execute_unprepared("COMMIT").await.unwrap();
    let (standalone, wrapped) = tokio::join!(standalone, wrapped);
    assert_eq!((standalone, wrapped), (Ok(()), Ok(())));
    check_all(&database).await;
    database.drop().await;
}

async fn ten_processes(database: &TestDatabase) {
    let processes: Vec<_> = (0..10).map(|_| Process::start(&["migrate", &database.url])).collect();
    for process in processes {
        let output = process.output().await;
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    check_all(database).await;
}

async fn ten_processes_migrate_an_empty_database_at_once(database: &TestDatabase) {
    for _ in 0..3 {
        ten_processes(database).await;
        exclusively(&database.db, async |tx| Migrator::down(tx, None).await).await.ok();
        for table in TABLES.iter().chain(&["outbox_migrations"]) {
            database.db.execute_unprepared(&format!("DROP TABLE IF EXISTS {table}")).await.unwrap();
        }
    }
}

async fn ten_processes_migrate_an_older_database_at_once(database: &TestDatabase) {
    migrate(&database.db).await.unwrap();
    for _ in 0..3 {
        // The state before the last migration.
        let last = "DELETE FROM outbox_migrations WHERE version LIKE '%_outbox'";
        database.db.execute_unprepared(last).await.unwrap();
        database.db.execute_unprepared("DROP TABLE outbox_control").await.unwrap();
        ten_processes(database).await;
    }
}

async fn two_outboxes_live_in_one_database(database: &TestDatabase) {
    const ORDER: TableNames = TableNames::new().prefix("Order ");
    let db = &database.db;
    migrate(db).await.unwrap();
    ORDER.migrate(db).await.unwrap();
    let tx = db.begin().await.unwrap();
    ORDER.outbox().append(&tx, OrderPlaced { order_id: 1, total_cents: 1 }).await.unwrap();
    tx.commit().await.unwrap();
    let accept = |_: OrderPlaced| async { Ok::<(), outbox_core::HandlerError>(()) };
    let router = Router::builder().on("tests.accept", accept).build().unwrap();
    let pass = async |store| Relay::new(store, router.clone()).pass().await.unwrap().dispatched;
    assert_eq!(pass(SeaOrmStore::new(db.clone())).await, 0);
    assert_eq!(pass(ORDER.store(db.clone())).await, 1);
    let quote = if database.backend == Backend::MySql { '`' } else { '"' };
    assert_eq!(database.count(&format!("{quote}Order outbox{quote} WHERE status = 'dispatched'")).await, 1);
    assert_eq!(database.count("outbox").await, 0);
}

async fn constraints_reject_invalid_states(database: &TestDatabase) {
    Sql::new(database).append(&[placed(1)]).await;
    let update = async |set: &str| database.db.execute_unprepared(&format!("UPDATE outbox SET {set}")).await;
    let illegal = [
        "status = 'claimed'",
        "status = 'dispatched'",
        "status = 'dead', error_class = 'terminal'",
        "status = 'dead', finished_at = created_at",
        "status = 'dispatched', finished_at = created_at, error_class = 'terminal'",
        "status = 'unknown'",
        "finished_at = created_at",
        "lease_expires_at = created_at",
        "resolved_at = created_at",
        "ordering_key = 'a key'",
        "ordered = 1",
    ];
    for set in illegal {
        assert!(update(set).await.is_err(), "{set}");
    }
    assert!(update("last_error = 'x'").await.is_ok());
}

/// On PostgreSQL, an index on such a column, even in its predicate, would prevent heap-only updates (HOT).
async fn no_index_names_a_column_that_a_claim_changes(database: &TestDatabase) {
    let sql = "SELECT indexname, indexdef FROM pg_indexes WHERE tablename = 'outbox'";
    let rows =
        database.db.query_all_raw(Statement::from_string(sea_orm::DbBackend::Postgres, sql)).await.unwrap();
    assert!(rows.len() > 5, "{} indexes", rows.len());
    for row in rows {
        let definition: String = row.try_get("", "indexdef").unwrap();
        let definition = definition.split_once(" USING ").unwrap().1;
        for column in ["status", "attempts", "claims", "claimed_by", "lease_", "crashes"] {
            assert!(!definition.contains(column), "{definition}");
        }
    }
}

async fn a_failed_user_migration_is_rolled_back_where_ddl_is_transactional(database: &TestDatabase) {
    let failed = exclusively(&database.db, async |tx| {
        Migrator::up(tx, None).await?;
        Err(DbErr::Custom("mine".to_owned()))
    });
    assert_eq!(failed.await, Err(DbErr::Custom("mine".to_owned())));
    assert!(count(&database.db, "outbox").await.is_err());
}
