//! Migrations beside a running service. SQLite has one writer, so there an open transaction holds up all saves anyway.

use super::service::{FORMAT_1, FORMAT_2, Site};
use outbox_seaorm::migration::exclusively;
use outbox_tests::{
    database::{Backend, SESSIONS, TestDatabase, count},
    wait::until,
};
use sea_orm::{ConnectionTrait, TransactionTrait};
use sea_orm_migration::migrator::MigratorTraitSelf;

/// Stores an event and finishes it, with the columns that all formats have.
async fn save_and_mark(site: Site<'_>, number: u32) {
    let (outbox, hex) =
        (site.table("outbox"), if site.database.backend == Backend::Postgres { "" } else { "x" });
    let columns = "message_id, event_type, event_version, payload, headers, occurred_at";
    let values = format!("{hex}'{number:032}', 'a.b', 1, '1', '{{}}', '2026-01-01'");
    site.execute(&format!("INSERT INTO {outbox} ({columns}) VALUES ({values})")).await;
    site.execute(&format!(
        "UPDATE {outbox} SET status = 'dispatched', finished_at = now() WHERE finished_at IS NULL"
    ))
    .await;
}

/// The transaction that blocks the migration stays open until a save has passed it.
async fn assert_saves_pass(site: Site<'_>, release: &str, migration: impl Future<Output = ()>) {
    let database = site.database;
    site.create(release).await;
    save_and_mark(site, 1).await;
    let report = database.db.begin().await.unwrap();
    count(&report, &site.table("outbox")).await.unwrap();
    let waiting = match database.backend {
        Backend::MySql => &format!("{SESSIONS} WHERE db = DATABASE() AND state LIKE '%metadata lock'"),
        _ => "pg_stat_activity WHERE datname = current_database() AND wait_event = 'relation'",
    };
    tokio::join!(migration, async {
        until("the migration waits", || async { count(&database.db, waiting).await.is_ok_and(|n| n > 0) })
            .await;
        save_and_mark(site, 2).await;
        report.commit().await.unwrap();
    });
    let finished = format!("{} WHERE replay = 0 AND status = 'dispatched'", site.table("outbox"));
    assert_eq!(database.count(&finished).await, 2);
}

#[outbox_tests::test]
#[ignore = "needs PostgreSQL, and MariaDB or MySQL"]
async fn saves_pass_a_migration_that_waits_for_a_lock() {
    for backend in [Backend::Postgres, Backend::MySql] {
        let database = TestDatabase::empty(backend, "upgrade_locks").await;
        let site = Site::new(&database, "").await;
        assert_saves_pass(site, FORMAT_1, site.migrate()).await;
        database.drop().await;
    }
}

#[outbox_tests::test]
#[ignore = "needs PostgreSQL"]
async fn saves_pass_the_printed_sql_and_a_migrator_on_postgres() {
    let database = TestDatabase::empty(Backend::Postgres, "upgrade_other_locks").await;
    let site = Site::new(&database, "a_").await;
    assert_saves_pass(site, FORMAT_2, site.execute(&site.script())).await;
    let site = Site::new(&database, "b_").await;
    assert_saves_pass(site, FORMAT_2, async { site.up(&database.db, None).await.unwrap() }).await;
    database.drop().await;
}

#[outbox_tests::test]
#[ignore = "needs PostgreSQL, and MariaDB or MySQL"]
async fn the_applications_own_migrations_keep_their_lock_timeout() {
    for (backend, set, is_kept) in [
        (Backend::Postgres, "SET lock_timeout = '77s'", "current_setting('lock_timeout') = '77s'"),
        (Backend::MySql, "SET lock_wait_timeout = 77", "@@lock_wait_timeout = 77"),
    ] {
        let database = TestDatabase::empty(backend, "upgrade_settings").await;
        let site = Site::new(&database, "").await;
        let migrated = exclusively(&database.db, async |tx| {
            tx.execute_unprepared(set).await?;
            site.up(tx, None).await?;
            tx.execute_unprepared(&site.script()).await?;
            assert_eq!(count(tx, &format!("(SELECT 1) AS one WHERE {is_kept}")).await?, 1);
            Ok(())
        });
        migrated.await.unwrap();
        database.drop().await;
    }
}
