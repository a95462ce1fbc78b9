//! Migrations that end early.

use super::{
    service::{FORMAT_1, Site},
    tables::assert_same,
};
use outbox_core::OutboxStore;
use outbox_seaorm::migration::migrations_of;
use outbox_tests::{
    database::{Backend, TestDatabase, connect},
    for_each_empty_database,
    wait::polls,
};
use sea_orm::ConnectionTrait;
use sea_orm_migration::SchemaManager;

for_each_empty_database! {
    a_conversion_that_loses_its_connection_at_each_wait_can_run_again,
    a_cancelled_migration_leaves_no_lock_in_the_pool,
}

async fn uninterrupted(database: &TestDatabase) -> Vec<String> {
    let site = Site::of(FORMAT_1, database, "whole_").await;
    site.migrate().await;
    site.snapshot().await
}

async fn a_conversion_that_loses_its_connection_at_each_wait_can_run_again(database: &TestDatabase) {
    let site = Site::of(FORMAT_1, database, "cut_").await;
    for waits in 1..10_000 {
        let (url, migration) = (database.url.clone(), migrations_of(2..=2, site.tables()).remove(0));
        // The end of its runtime closes the connection, like the end of a process.
        let attempt = tokio::task::spawn_blocking(move || {
            tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
                let db = connect(&url, 1).await;
                polls(waits, migration.up(&SchemaManager::new(&db))).await
            })
        });
        if attempt.await.unwrap().transpose().unwrap().is_some() {
            break;
        }
    }
    site.migrate().await;
    assert_same(&site.snapshot().await, &uninterrupted(database).await, "tables");
}

async fn a_cancelled_migration_leaves_no_lock_in_the_pool(database: &TestDatabase) {
    let site = Site::of(FORMAT_1, database, "").await;
    let other = database.connect().await;
    let migration = polls(40, site.tables().migrate(&other));
    assert!(migration.await.is_none_or(|result| result.is_ok()));
    site.migrate().await;
    site.assert_history().await;
}

/// The others roll everything back.
#[outbox_tests::test]
#[ignore = "needs MariaDB or MySQL"]
async fn mysql_continues_after_each_statement() {
    let database = TestDatabase::empty(Backend::MySql, "upgrade_each_statement").await;
    let expected = uninterrupted(&database).await;
    let ends = |script: &str| -> Vec<usize> {
        let starts = ["\nSET @outbox_sql", "\nCREATE", "\nINSERT"];
        starts.iter().flat_map(|start| script.match_indices(start)).map(|(index, _)| index).collect()
    };
    let statements = ends(&Site::new(&database, "").await.script()).len();
    assert!(statements > 20);
    for n in 0..statements {
        let site = Site::of(FORMAT_1, &database, &format!("cut{n}_")).await;
        let (script, db) = (site.script(), connect(&database.url, 1).await);
        db.execute_unprepared(&script[..ends(&script)[n]]).await.unwrap();
        db.close().await.unwrap();
        if site.store().check().await.is_ok() {
            // No relay starts on rows that are half converted.
            site.assert_history().await;
        }
        if n % 2 == 0 {
            site.migrate().await;
        } else {
            site.execute(&script).await;
        }
        assert_same(&site.snapshot().await, &expected, &format!("after statement {n}"));
    }
    database.drop().await;
}
