use outbox_core::OutboxStore;
use outbox_seaorm::{StartError, State, TableNames, append, prelude::*, start_for, start_with};
use outbox_tests::{
    database::{Backend, TestDatabase},
    events::NoteTaken,
    for_each_database,
    subject::{Sql, Subject},
    wait::until,
};
use sea_orm::{ConnectionTrait, DbErr, TransactionTrait};
use sea_orm_migration::{
    MigrationName, MigrationTrait, MigratorTrait, SchemaManager, async_trait::async_trait,
};

for_each_database! {
    one_call_starts_everything_and_the_previous_build_still_migrates,
    the_checks_of_a_start_ask_about_all_tables_at_once,
}

async fn the_checks_of_a_start_ask_about_all_tables_at_once(database: &TestDatabase) {
    let (subject, statements) = Sql::heard(database).await;
    subject.store().check().await.unwrap();
    subject.store().check_setup().await.unwrap();
    let sent = statements.take();
    assert!(sent.len() <= 7, "{sent:#?}");
}

/// The `Migrator` of a build that doesn't know the outbox.
struct Previous;

impl MigratorTrait for Previous {
    fn migrations() -> Vec<Box<dyn MigrationTrait>> {
        vec![Box::new(CreateCopies)]
    }
}

struct CreateCopies;

impl MigrationName for CreateCopies {
    fn name(&self) -> &'static str {
        "m20260101_000001_create_copies"
    }
}

#[async_trait]
#[allow(elided_lifetimes_in_paths)]
impl MigrationTrait for CreateCopies {
    async fn up(&self, manager: &SchemaManager) -> Result<(), DbErr> {
        manager.get_connection().execute_unprepared("CREATE TABLE copies (n INT)").await.map(drop)
    }
}

async fn copy(_: NoteTaken, tx: Tx, State(number): State<u8>) -> Result<(), HandlerError> {
    tx.begin().await?.execute_unprepared(&format!("INSERT INTO copies VALUES ({number})")).await?;
    Ok(())
}

async fn one_call_starts_everything_and_the_previous_build_still_migrates(ready: &TestDatabase) {
    let database = TestDatabase::empty(ready.backend, "relay::start::empty").await;
    let db = &database.db;
    Previous::up(db, None).await.unwrap();
    let relay = start_with(db, |router| router.state(7_u8).on("start.copy", copy)).await.unwrap();
    let tx = db.begin().await.unwrap();
    append(&tx, NoteTaken { text: "a".into() }).await.unwrap();
    tx.commit().await.unwrap();
    until("the handler has written", || async { database.count("copies WHERE n = 7").await == 1 }).await;
    relay.shutdown().await.unwrap();
    Previous::up(db, None).await.unwrap();
    database.drop().await;
}

#[outbox_tests::test]
async fn a_mistake_in_the_router_changes_no_table() {
    let database = TestDatabase::empty(Backend::Sqlite, "relay::start::mistake").await;
    let tables = TableNames::new().prefix("app_");
    let error = start_for(&database.db, tables, |router| router.on("start.copy", copy)).await.unwrap_err();
    assert!(matches!(error, StartError::Router(_)) && format!("{error:?}").contains("u8"), "{error}");
    assert_eq!(database.count("sqlite_master").await, 0);
    let relay = start_for(&database.db, tables, |router| router.state(7_u8).on("start.copy", copy));
    relay.await.unwrap().shutdown().await.unwrap();
    assert_eq!(database.count("app_outbox").await, 0);
    database.drop().await;
}
