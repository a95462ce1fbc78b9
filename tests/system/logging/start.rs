use outbox_seaorm::{
    HandlerError, OutboxTransaction, Scheduled, SeaOrmStore, State, append, extend::OutboxStore, start_with,
};
use outbox_tests::{
    database::{TestDatabase, connect},
    events::CodeRequested,
    for_each_database,
    log::Log,
    logins::LimitedLogin,
};
use sea_orm::{ConnectionTrait, Database, DatabaseConnection};
use std::{sync::Arc, time::Duration};
use tokio::sync::Notify;

for_each_database! {
    an_idle_relay_logs_nothing_and_the_statements_of_handlers_are_logged,
    sharing_the_pool_is_logged_once_with_the_numbers on [postgres, mysql],
}

async fn an_idle_relay_logs_nothing_and_the_statements_of_handlers_are_logged(database: &TestDatabase) {
    only_the_handler_is_logged(&database.url).await;
}

#[outbox_tests::test]
async fn the_same_holds_in_memory() {
    only_the_handler_is_logged("sqlite::memory:").await;
}

/// The relay polls, recovers and purges until a scheduled event is due.
async fn only_the_handler_is_logged(url: &str) {
    let log = Log::of_all_threads();
    let db = Database::connect(url).await.unwrap();
    let called = Arc::new(Notify::new());
    let query =
        async |_: CodeRequested, State(db): State<DatabaseConnection>, State(called): State<Arc<Notify>>| {
            db.execute_unprepared("SELECT 42").await?;
            called.notify_one();
            Ok::<(), HandlerError>(())
        };
    let relay = start_with(&db, |router| router.state(called.clone()).on("log.query", query)).await.unwrap();
    let event = Scheduled::after(Duration::from_secs(4), CodeRequested { account_id: 1 });
    OutboxTransaction::run(&db, async |tx| append(tx, event).await).await.unwrap();
    // SQLite's worker logs a statement after it has answered.
    db.ping().await.unwrap();
    log.clear();
    called.notified().await;
    relay.shutdown().await.unwrap();
    db.close().await.unwrap();
    let text = log.text();
    // MySQL's driver also logs the settings of the handler's new connection.
    let lines: Vec<_> = text.lines().filter(|line| !line.contains("outbox.handle{")).collect();
    assert!(
        lines.len() == 1 && lines[0].contains("the relay has stopped") && text.contains("SELECT 42"),
        "{text}"
    );
}

async fn sharing_the_pool_is_logged_once_with_the_numbers(database: &TestDatabase) {
    let login = LimitedLogin::create(database, 15).await;
    let db = connect(&login.url, 10).await;
    let log = Log::of_all_threads();
    let relay = start_with(&db, |router| router.ignore::<CodeRequested>()).await.unwrap();
    // A further store compares the limits again, and so does each periodic check.
    SeaOrmStore::new(db.clone()).with_default_pools().await.check_setup().await.unwrap();
    relay.shutdown().await.unwrap();
    let text = log.text();
    let warnings: Vec<_> = text.lines().filter(|line| line.contains("WARN")).collect();
    let numbers =
        "allows 15 connections, but up to 19 can be open: 10 in the application's pool, 9 for relays";
    assert!(warnings.len() == 1 && warnings[0].contains(numbers) && warnings[0].contains("share"), "{text}");
    db.close().await.unwrap();
    login.drop().await;
}
