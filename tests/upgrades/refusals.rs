//! Tables that a migration must not change.

use super::{
    service::{CURRENT, FORMAT_1, FORMAT_2, Site},
    tables::assert_same,
};
use outbox_seaorm::migration::{migration_sql, migration_sql_from};
use outbox_tests::{
    command::outbox,
    database::{Backend, TestDatabase, connect},
    for_each_empty_database,
};
use sea_orm::{ConnectionTrait, DbBackend};

for_each_empty_database! {
    tables_of_an_unknown_format_are_refused_and_stay_untouched,
    a_script_for_a_later_format_refuses_older_tables,
    tables_of_a_later_release_are_accepted,
}

/// Returns the first error of a script. On SQLite, it continues after errors, like the shell.
async fn first_error(database: &TestDatabase, script: &str) -> String {
    let db = connect(&database.url, 1).await;
    let parts =
        if database.backend == Backend::Sqlite { script.split(";\n").collect() } else { vec![script] };
    let mut errors = Vec::new();
    for part in parts {
        errors.extend(db.execute_unprepared(part).await.err());
    }
    db.close().await.unwrap();
    errors.first().expect("the script is refused").to_string()
}

async fn assert_refused(site: Site<'_>, message: &str) {
    let (database, before) = (site.database, site.snapshot().await);
    let error = site.tables().migrate(&database.db).await.unwrap_err().to_string();
    assert!(error.contains(message) && error.contains(site.prefix), "{error}");
    site.run(CURRENT, "migrator").await.failed(1, message);
    site.execute("DROP TABLE seaql_migrations").await;
    let command = outbox(database, &["migrate", "up", "--prefix", site.prefix]).await;
    assert!(
        command.code != Some(0) && command.err.contains(message) && !command.err.contains("login"),
        "{command:?}"
    );
    let error = first_error(database, &site.script()).await;
    assert!(error.contains(message), "{error}");
    assert_same(&site.snapshot().await, &before, site.prefix);
}

async fn tables_of_an_unknown_format_are_refused_and_stay_untouched(database: &TestDatabase) {
    for (release, prefix, change) in [
        (None, "t1_", "CREATE TABLE t1_outbox AS SELECT 1 AS id, 'a mail' AS body"),
        (None, "t2_", "CREATE TABLE t2_outbox_keys AS SELECT 1 AS id"),
        (Some(FORMAT_1), "t3_", "ALTER TABLE t3_outbox RENAME COLUMN completed_handlers TO handler_progress"),
        (Some(FORMAT_1), "t4_", "DROP TABLE t4_outbox_attempts"),
        (Some(FORMAT_2), "t5_", "ALTER TABLE t5_outbox DROP COLUMN give_up_at"),
    ] {
        let site = match release {
            Some(release) => Site::of(release, database, prefix).await,
            None => Site::new(database, prefix).await,
        };
        site.execute(change).await;
        assert_refused(site, "has an unknown format").await;
    }
}

async fn a_script_for_a_later_format_refuses_older_tables(database: &TestDatabase) {
    let site = Site::of(FORMAT_1, database, "").await;
    let script = migration_sql_from(database.db.get_database_backend(), site.tables(), 2);
    assert!(first_error(database, &script).await.contains("older than format 2"));
    site.migrate().await;
    site.execute(&script).await;
}

async fn tables_of_a_later_release_are_accepted(database: &TestDatabase) {
    let site = Site::of(FORMAT_2, database, "").await;
    site.execute("ALTER TABLE outbox ADD COLUMN later INT").await;
    site.execute("UPDATE outbox_migrations SET version = 'm21000101_000001_later'").await;
    site.migrate().await;
    site.assert_takeover().await;
}

#[outbox_tests::test]
async fn sqlite_loses_nothing_that_the_application_has_added() {
    let database = TestDatabase::empty(Backend::Sqlite, "upgrade_additions").await;
    for (prefix, addition) in [
        ("t1_", "ALTER TABLE t1_outbox ADD COLUMN tenant TEXT"),
        ("t2_", "CREATE INDEX mine ON t2_outbox (aggregate_id)"),
        (
            "t3_",
            "CREATE TABLE notes (id REFERENCES t3_outbox ON DELETE CASCADE); INSERT INTO notes VALUES (1)",
        ),
        ("t4_", "CREATE VIEW failures AS SELECT error FROM t4_outbox_attempts"),
        ("t5_", "CREATE TRIGGER audit AFTER INSERT ON t5_inbox BEGIN SELECT 1; END"),
    ] {
        let site = Site::of(FORMAT_1, &database, prefix).await;
        site.execute(addition).await;
        assert_refused(site, "would lose").await;
    }
    assert_eq!(database.count("notes").await, 1);
    database.drop().await;
}

#[outbox_tests::test]
async fn the_wrong_script_changes_nothing_on_sqlite() {
    let database = TestDatabase::empty(Backend::Sqlite, "upgrade_wrong_script").await;
    let site = Site::of(FORMAT_1, &database, "t1_").await;
    for (script, message) in [
        (migration_sql(DbBackend::Sqlite, site.tables()), "--from 1"),
        (site.script(), "another table format"),
    ] {
        let before = site.snapshot().await;
        assert!(first_error(&database, &script).await.contains(message));
        assert_same(&site.snapshot().await, &before, message);
        site.migrate().await;
    }
    database.drop().await;
}

#[outbox_tests::test]
#[ignore = "needs MariaDB or MySQL"]
async fn a_trigger_that_would_break_saves_is_refused_on_mysql() {
    let database = TestDatabase::empty(Backend::MySql, "upgrade_trigger").await;
    let site = Site::of(FORMAT_1, &database, "t1_").await;
    site.execute("CREATE TRIGGER audit AFTER INSERT ON t1_outbox FOR EACH ROW SET @lane = NEW.lane").await;
    assert_refused(site, "drop the trigger").await;
    database.drop().await;
}

#[outbox_tests::test]
#[ignore = "needs PostgreSQL"]
async fn new_tables_do_not_hide_those_of_format_1_on_postgres() {
    let database = TestDatabase::empty(Backend::Postgres, "upgrade_hidden").await;
    let site = Site::of(FORMAT_1, &database, "t1_").await;
    site.execute("CREATE SCHEMA AUTHORIZATION CURRENT_USER").await;
    assert_refused(site, "would hide").await;
    database.drop().await;
}

#[outbox_tests::test]
async fn a_script_that_sqlite_has_rolled_back_is_not_recorded() {
    let database = TestDatabase::empty(Backend::Sqlite, "upgrade_full_disk").await;
    let site = Site::of(FORMAT_1, &database, "").await;
    first_error(
        &database,
        &site.script().replace("INSERT INTO \"outbox\"", "ROLLBACK;\nINSERT INTO \"outbox\""),
    )
    .await;
    assert_eq!(outbox(&database, &["migrate", "status"]).await.code, Some(1));
    site.migrate().await;
    site.assert_takeover().await;
    database.drop().await;
}
