//! The ways from format 1, and unusual tables of it.

use super::{
    released_tables::Record,
    service::{CURRENT, FORMAT_1, Site},
    tables::assert_same,
};
use outbox_seaorm::{
    doctor::{DoctorOptions, examine},
    migration::{exclusively, migration_sql, migration_sql_from},
};
use outbox_tests::{
    command::outbox,
    database::{Backend, TestDatabase, connect, unique_name},
    for_each_empty_database,
};
use sea_orm::{ConnectionTrait, DbBackend};
use sea_orm_migration::{MigrationTrait, migrator::MigratorTraitSelf};

for_each_empty_database! {
    every_way_upgrades_tables_with_a_schema_and_a_prefix,
    the_conversion_changes_no_other_value,
    several_processes_convert_at_once,
    a_recorded_name_does_not_prove_the_format,
    a_table_named_inbox_beside_current_tables_is_left_alone,
    a_chain_can_be_longer_than_the_default_limit_of_a_recursion,
}

impl MigratorTraitSelf for Site<'_> {
    fn migrations(&self) -> Vec<Box<dyn MigrationTrait>> {
        self.tables().migrations()
    }
}

impl Site<'_> {
    pub(super) fn script(self) -> String {
        match self.database.db.get_database_backend() {
            DbBackend::Sqlite => migration_sql_from(DbBackend::Sqlite, self.tables(), 1),
            backend => migration_sql(backend, self.tables()),
        }
    }
}

async fn every_way_upgrades_tables_with_a_schema_and_a_prefix(database: &TestDatabase) {
    let plain = Site::new(database, "").await;
    let mut schema = "main";
    if database.backend != Backend::Sqlite {
        schema = format!("It's {}", unique_name("upgrade")).leak();
        plain.execute(&format!("DROP SCHEMA IF EXISTS {0}; CREATE SCHEMA {0}", plain.quoted(schema))).await;
    }
    let kind = format!("{:?}", database.backend).to_lowercase();
    for way in ["Migrator", "up", "sql", "from"] {
        let site = Site { schema, prefix: format!("{way} '\"`\\{{keys}}$outbox$").leak(), database };
        let record = if way == "Migrator" { Record::Migrator } else { Record::Migrate };
        site.migrate_like(FORMAT_1, record).await.unwrap();
        site.load(FORMAT_1).await;
        let command = async |words: &[&str]| {
            outbox(database, &[&["--schema", schema, "--prefix", site.prefix, "migrate"], words].concat())
                .await
        };
        assert_eq!(command(&["status"]).await.code, Some(1));
        match way {
            "Migrator" => exclusively(&database.db, async |tx| site.up(tx, None).await).await.unwrap(),
            "up" => drop(command(&["up"]).await.success()),
            "sql" => site.execute(&site.script()).await,
            _ => site.execute(&command(&["sql", &kind, "--from", "1"]).await.success().out).await,
        }
        command(&["status"]).await.success();
        site.execute(&command(&["sql", &kind]).await.success().out).await;
        let findings = examine(&site.store(), &DoctorOptions::default()).await.unwrap().findings;
        assert!(
            !findings
                .iter()
                .any(|found| found.code.starts_with("index-") || found.code.ends_with("-missing")),
            "{findings:?}"
        );
        site.assert_takeover().await;
    }
    if database.backend == Backend::MySql {
        plain.execute(&format!("DROP SCHEMA {}", plain.quoted(schema))).await;
    }
}

#[outbox_tests::test]
async fn an_attached_sqlite_database_is_upgraded() {
    let database = TestDatabase::empty(Backend::Sqlite, "upgrade_attached").await;
    let site = Site::of(FORMAT_1, &database, "").await;
    let main = connect("sqlite::memory:", 1).await;
    main.execute_unprepared(&format!("ATTACH '{}' AS other", database.url.replace("sqlite://", "file:")))
        .await
        .unwrap();
    site.tables().schema("other").migrate(&main).await.unwrap();
    main.close().await.unwrap();
    site.assert_takeover().await;
    database.drop().await;
}

async fn the_conversion_changes_no_other_value(database: &TestDatabase) {
    let site = Site::of(FORMAT_1, database, "").await;
    site.execute("UPDATE outbox SET aggregate_type = 'order', aggregate_id = '7', aggregate_version = id, headers = '{\"a\": \"b\"}'").await;
    let mut columns = site.columns("outbox").await;
    let changed = ["message_id", "causation_id", "claims", "lane", "isolated"];
    columns.retain(|column| !changed.contains(&column.as_str()) && !column.starts_with("replay"));
    let before = site.rows("outbox", &columns).await;
    site.migrate().await;
    let columns: Vec<_> =
        columns.iter().map(|column| column.replace("completed_handlers", "handler_progress")).collect();
    assert_same(&site.rows("outbox", &columns).await, &before, "rows");
}

async fn several_processes_convert_at_once(database: &TestDatabase) {
    let site = Site::of(FORMAT_1, database, "").await;
    if database.backend == Backend::Postgres {
        let name = database.url.rsplit('/').next().unwrap();
        site.execute(&format!("ALTER DATABASE {name} SET default_transaction_isolation = 'serializable'"))
            .await;
    }
    let start = async || site.run(CURRENT, "migrate").await.success();
    tokio::join!(start(), start(), start(), start(), start());
    site.assert_history().await;
}

/// The printed SQL of format 2 leaves this on tables of format 1.
async fn a_recorded_name_does_not_prove_the_format(database: &TestDatabase) {
    let site = Site::of(FORMAT_1, database, "").await;
    site.execute("INSERT INTO outbox_migrations VALUES ('m20261217_000001_outbox', 1)").await;
    site.execute(
        "CREATE TABLE outbox_inbox AS SELECT 'other' AS consumer, message_id, consumed_at FROM inbox",
    )
    .await;
    site.migrate().await;
    assert!(database.count("outbox_inbox WHERE consumer = 'other'").await >= 2);
    assert_eq!(database.count("outbox_inbox WHERE consumer = 'mail'").await, 3);
    site.assert_history().await;
}

async fn a_table_named_inbox_beside_current_tables_is_left_alone(database: &TestDatabase) {
    let site = Site::new(database, "").await;
    site.execute("CREATE TABLE inbox AS SELECT 'a' AS consumer, 'b' AS message_id, 'c' AS consumed_at").await;
    site.migrate().await;
    site.up(&database.db, None).await.unwrap();
    assert_eq!((database.count("inbox").await, database.count("outbox_inbox").await), (1, 0));
}

async fn a_chain_can_be_longer_than_the_default_limit_of_a_recursion(database: &TestDatabase) {
    let site = Site::new(database, "").await;
    site.create(FORMAT_1).await;
    let hex = if database.backend == Backend::Postgres { "" } else { "x" };
    let row = |id: u32| {
        format!("({hex}'{id:032}', NULLIF({id} - 1, 0), 'ann', 'a.b', 1, '1', '{{}}', '2026-01-01')")
    };
    let rows = (1..=1_100).map(row).collect::<Vec<_>>().join(", ");
    let columns =
        "message_id, replay_of, replayed_by, event_type, event_version, payload, headers, occurred_at";
    site.execute(&format!("INSERT INTO outbox ({columns}) VALUES {rows}")).await;
    site.migrate().await;
    assert_eq!(
        database.count(&format!("outbox WHERE replay = id - 1 AND message_id = {hex}'{:032}'", 1)).await,
        1_100
    );
}

#[outbox_tests::test]
#[ignore = "needs MariaDB or MySQL"]
async fn the_printed_sql_works_in_a_cautious_session_of_mysql() {
    let database = TestDatabase::empty(Backend::MySql, "upgrade_cautious").await;
    let site = Site::of(FORMAT_1, &database, "").await;
    let db = connect(&database.url, 1).await;
    db.execute_unprepared(&format!("SET autocommit = 0, sql_safe_updates = 1;\n{}", site.script()))
        .await
        .unwrap();
    db.close().await.unwrap();
    outbox(&database, &["migrate", "status"]).await.success();
    site.assert_history().await;
    database.drop().await;
}
