use super::execute;
use outbox_core::HandlerError;
use outbox_seaorm::{StartOptions, TableNames, migrate, migration::migration_states, migrations};
use outbox_tests::{
    database::{TestDatabase, connect},
    events::OrderPlaced,
    for_each_database, for_each_empty_database,
    logins::Logins,
    own_server::OwnServer,
    wait::until,
};
use sea_orm::{ConnectOptions, ConnectionTrait, Database, DatabaseConnection};
use sea_orm_migration::{MigrationTrait, MigratorTrait};
use std::sync::{Arc, Mutex};

for_each_empty_database! {
    no_query_of_a_first_or_a_later_start_fails,
    no_query_of_a_start_after_a_migrator_fails,
}

for_each_database! {
    no_query_of_a_start_with_least_privilege_fails on [postgres, mysql], // SQLite has no logins.
}

struct Migrator;

impl MigratorTrait for Migrator {
    fn migrations() -> Vec<Box<dyn MigrationTrait>> {
        migrations()
    }
}

async fn start(options: StartOptions, db: &DatabaseConnection) {
    let accept = |_: OrderPlaced| async { Ok::<(), HandlerError>(()) };
    let options = options.router(|router| router.discover_only([]).on("tests.accept", accept));
    options.start(db).await.unwrap().shutdown().await.unwrap();
}

/// SeaORM reports only prepared statements, and only those of this pool.
async fn assert_no_query_fails(mut db: DatabaseConnection, work: impl AsyncFnOnce(&DatabaseConnection)) {
    let failed = Arc::new(Mutex::new(Vec::new()));
    let sink = failed.clone();
    db.set_metric_callback(move |info| {
        sink.lock().unwrap().extend(info.failed.then(|| info.statement.sql.clone()));
    });
    work(&db).await;
    assert_eq!(*failed.lock().unwrap(), [""; 0]);
    db.close().await.unwrap();
}

async fn assert_start_is_quiet(db: DatabaseConnection) {
    assert_no_query_fails(db, async |db| start(StartOptions::new().shared_pool(), db).await).await;
}

async fn no_query_of_a_first_or_a_later_start_fails(database: &TestDatabase) {
    for _ in 0..2 {
        assert_start_is_quiet(database.connect().await).await;
    }
}

async fn no_query_of_a_start_after_a_migrator_fails(database: &TestDatabase) {
    Migrator::up(&database.db, None).await.unwrap();
    assert_start_is_quiet(database.connect().await).await;
}

async fn no_query_of_a_start_with_least_privilege_fails(database: &TestDatabase) {
    let logins = Logins::create(database).await;
    execute(&database.db, "CREATE TABLE seaql_migrations (version varchar(255), applied_at bigint)").await;
    assert_start_is_quiet(logins.connect("relay").await).await;
    assert_no_query_fails(logins.connect("producer").await, async |db| migrate(db).await.unwrap()).await;

    // A record that the login may not read isn't reported as missing.
    execute(&database.db, "DELETE FROM outbox_migrations").await;
    let db = logins.connect("viewer").await;
    assert!(migration_states(&db, TableNames::new()).await.is_err());
    db.close().await.unwrap();
    logins.drop().await;
}

#[outbox_tests::test]
#[ignore = "needs PostgreSQL"]
async fn healthy_starts_leave_no_error_in_the_log_of_postgres() {
    let server = tokio::task::spawn_blocking(|| OwnServer::start("postgres")).await.unwrap();
    let owner = connect(&server.url, 10).await;
    let earlier = server.log().len();
    execute(&owner, r#"CREATE SCHEMA "Named a"; CREATE SCHEMA tenant"#).await;
    for _ in 0..2 {
        start(StartOptions::new(), &owner).await;
        start(StartOptions::new().tables(TableNames::new().schema("Named a").prefix("B_")), &owner).await;
    }

    // This login may read neither the outbox that is later in its search path, nor the table of a `Migrator` there.
    let sql = "CREATE TABLE seaql_migrations (version text); CREATE ROLE shop LOGIN PASSWORD 'x'; GRANT ALL ON SCHEMA tenant TO shop";
    execute(&owner, sql).await;
    let mut options =
        ConnectOptions::new(format!("postgres://shop:x@{}", server.url.rsplit_once('@').unwrap().1));
    options.set_schema_search_path("tenant,public").sqlx_logging(false);
    let tenant = Database::connect(options).await.unwrap();
    for _ in 0..2 {
        start(StartOptions::new(), &tenant).await;
    }

    owner.execute_unprepared("SELECT * FROM end_of_test").await.unwrap_err();
    until("the last error is logged", async || server.log().contains("end_of_test")).await;
    let log = server.log();
    assert_eq!(log[earlier..].matches("ERROR:").count(), 1, "{log}");
}
