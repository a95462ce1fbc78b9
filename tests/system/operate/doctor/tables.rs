use super::{codes, execute, look, of_code, only, years_ahead};
use outbox_core::{OutboxStore, OutboxTools, spi::Transition};
use outbox_seaorm::{
    TableNames,
    doctor::{DoctorOptions, Severity, examine},
};
use outbox_tests::{
    conformance::{When, at, claim, mark},
    database::{Backend, TestDatabase, connect},
    events::placed_many,
    for_each_database, for_each_empty_database,
    subject::{Sql, Subject},
    wait::until,
};
use sea_orm::TransactionTrait;
use std::time::Duration;

for_each_empty_database! {
    missing_tables_are_reported_and_the_migration_creates_them,
}

for_each_database! {
    migrations_may_be_recorded_in_another_table,
    a_missing_index_is_reported_with_a_command_that_creates_it,
    an_index_on_other_columns_is_reported,
    an_invalid_index_is_reported on [postgres], // Only PostgreSQL leaves invalid indexes behind.
    an_index_on_a_column_that_claims_change_is_reported on [postgres], // Only PostgreSQL has HOT updates.
    missing_lock_rows_are_reported_with_a_command_that_creates_them,
    rows_beyond_the_retention_are_reported,
    table_and_index_bloat_is_reported on [postgres], // Only PostgreSQL keeps old row versions in the table.
    unused_space_is_reported on [sqlite, mysql], // There, dead row versions are reported instead.
}

async fn missing_tables_are_reported_and_the_migration_creates_them(database: &TestDatabase) {
    let tables = TableNames::new().prefix("it's ");
    let store = tables.store(database.db.clone());
    let diagnosis = examine(&store, &DoctorOptions::default()).await.unwrap();
    let finding = only(&diagnosis, "tables-missing");
    assert_eq!(finding.severity, Severity::Error);
    assert_eq!(finding.fix, r"run your Migrator, or `outbox --prefix 'it'\''s ' migrate up`");
    tables.migrate(&database.db).await.unwrap();
    assert_eq!(examine(&store, &DoctorOptions::default()).await.unwrap().findings, []);

    let mistyped = TableNames::new().prefix("its").store(database.db.clone());
    let diagnosis = examine(&mistyped, &DoctorOptions::default()).await.unwrap();
    let fix = &only(&diagnosis, "tables-missing").fix;
    assert!(
        fix.starts_with(r"use one of the outboxes that this database has, with `--prefix 'it'\''s '`"),
        "{fix}"
    );
}

async fn migrations_may_be_recorded_in_another_table(database: &TestDatabase) {
    execute(&database.db, "DROP TABLE outbox_migrations").await;
    assert_eq!(look(database, &DoctorOptions::default()).await.findings, []);
}

fn drop_index(database: &TestDatabase, index: &str, table: &str) -> String {
    match database.backend {
        Backend::MySql => format!("ALTER TABLE {table} DROP KEY {index}"),
        _ => format!("DROP INDEX {index}"),
    }
}

async fn a_missing_index_is_reported_with_a_command_that_creates_it(database: &TestDatabase) {
    for (index, table) in [
        ("outbox_live", "outbox"),
        ("outbox_resolved_at", "outbox"),
        ("outbox_attempts_row", "outbox_attempts"),
        ("outbox_inbox_consumed_at", "outbox_inbox"),
        ("outbox_keys_locked_at", "outbox_keys"),
    ] {
        execute(&database.db, &drop_index(database, index, table)).await;
        let diagnosis = look(database, &DoctorOptions::default()).await;
        let finding = only(&diagnosis, "index-missing");
        assert!(finding.what.starts_with(&format!("index {index} on (")), "{finding:?}");
        execute(&database.db, &finding.fix.clone()).await;
        assert_eq!(look(database, &DoctorOptions::default()).await.findings, [], "{index}");
    }
    if database.backend == Backend::Postgres {
        execute(&database.db, "ALTER TABLE outbox DROP CONSTRAINT outbox_message_id").await;
        let diagnosis = look(database, &DoctorOptions::default()).await;
        execute(&database.db, &only(&diagnosis, "index-missing").fix).await;
        assert_eq!(look(database, &DoctorOptions::default()).await.findings, []);
    }
}

async fn an_index_on_other_columns_is_reported(database: &TestDatabase) {
    // One connection, because SQLite's other connections may still use the dropped index.
    let db = connect(&database.url, 1).await;
    execute(&db, &drop_index(database, "outbox_attempts_row", "outbox_attempts")).await;
    execute(&db, "CREATE INDEX outbox_attempts_row ON outbox_attempts (id, outbox_id)").await;
    db.close().await.unwrap();
    let diagnosis = look(database, &DoctorOptions::default()).await;
    let finding = only(&diagnosis, "index-differs");
    assert_eq!(
        finding.what,
        "index outbox_attempts_row is on (id, outbox_id) instead of (outbox_id, fingerprint)"
    );
    assert!(finding.fix.starts_with("drop index outbox_attempts_row, then `"), "{finding:?}");
}

async fn an_invalid_index_is_reported(database: &TestDatabase) {
    let sql = "UPDATE pg_index SET indisvalid = false WHERE indexrelid = CAST('outbox_live' AS regclass)";
    execute(&database.db, sql).await;
    let diagnosis = look(database, &DoctorOptions::default()).await;
    let finding = only(&diagnosis, "index-invalid");
    assert_eq!(finding.fix, "REINDEX INDEX CONCURRENTLY \"outbox_live\"");
    execute(&database.db, &finding.fix).await;
    assert_eq!(look(database, &DoctorOptions::default()).await.findings, []);
}

async fn an_index_on_a_column_that_claims_change_is_reported(database: &TestDatabase) {
    execute(&database.db, "CREATE INDEX harmless ON outbox (correlation_id)").await;
    assert_eq!(look(database, &DoctorOptions::default()).await.findings, []);
    for sql in [
        "CREATE INDEX mine ON outbox (status)",
        "CREATE INDEX mine ON outbox (id) WHERE status = 'dead'",
        "CREATE INDEX mine ON outbox (id) INCLUDE (claimed_by)",
    ] {
        execute(&database.db, sql).await;
        let diagnosis = look(database, &DoctorOptions::default()).await;
        let finding = only(&diagnosis, "index-ends-hot");
        assert!(finding.what.starts_with("index mine contains "), "{finding:?}");
        execute(&database.db, &finding.fix).await;
    }
    assert_eq!(look(database, &DoctorOptions::default()).await.findings, []);
}

async fn missing_lock_rows_are_reported_with_a_command_that_creates_them(database: &TestDatabase) {
    execute(&database.db, "DELETE FROM outbox_control WHERE kind = 'lock'").await;
    execute(&database.db, "DELETE FROM outbox_lanes WHERE lane = 7").await;
    let diagnosis = look(database, &DoctorOptions::default()).await;
    assert_eq!(codes(&diagnosis), ["purge-lock-missing", "lanes-missing"]);
    for finding in &diagnosis.findings {
        assert_eq!(finding.severity, Severity::Error);
        execute(&database.db, &finding.fix).await;
    }
    assert_eq!(look(database, &DoctorOptions::default()).await.findings, []);
    assert_eq!(database.count("outbox_lanes").await, 256);
}

async fn rows_beyond_the_retention_are_reported(database: &TestDatabase) {
    const DAY: i64 = 86_400;
    let subject = Sql::new(database);
    subject.append(&placed_many(3)).await;
    let (token, rows) = claim(&subject, 3, at(0)).await;
    mark(&subject, token, &rows, &Transition::Dispatched, at(0)).await;
    assert_eq!(
        look(database, &years_ahead()).at(8 * DAY).await.findings,
        [],
        "the purge has a day to catch up"
    );
    let diagnosis = look(database, &years_ahead()).at(8 * DAY + 1).await;
    let finding = only(&diagnosis, "purge-behind");
    assert_eq!(
        finding.what,
        "dispatched rows older than the retention of 7d: 3, the oldest from 2040-01-01 00:00:00 UTC"
    );
    assert_eq!(finding.fix, "outbox purge --older-than 7d");
    let mut shorter = years_ahead();
    shorter.retention = Duration::from_hours(36);
    assert_eq!(
        only(&look(database, &shorter).at(8 * DAY + 1).await, "purge-behind").fix,
        "outbox purge --older-than 36h"
    );
    let mut longer = years_ahead();
    longer.retention = Duration::from_hours(24 * 30);
    assert_eq!(look(database, &longer).at(8 * DAY + 1).await.findings, []);
    let purge = outbox_core::operate::Purge {
        target: outbox_core::operate::PurgeTarget::Dispatched,
        older_than: Duration::from_hours(24 * 7),
        limit: 10,
    };
    assert_eq!(subject.store().purgeable(&purge).at(8 * DAY + 1).await.unwrap(), 3);
    assert_eq!(subject.store().purge(&purge).at(8 * DAY + 1).await.unwrap().rows, 3);
    assert_eq!(subject.store().purgeable(&purge).at(8 * DAY + 1).await.unwrap(), 0);
    assert_eq!(look(database, &years_ahead()).at(8 * DAY + 1).await.findings, []);
}

async fn table_and_index_bloat_is_reported(database: &TestDatabase) {
    let mut strict = DoctorOptions::default();
    strict.bytes = 0;
    let diagnosis = look(database, &strict).await;
    assert_eq!(codes(&diagnosis), ["index-grown"; 4], "empty indexes still have pages");
    assert!(
        diagnosis.findings[0].fix.starts_with("REINDEX INDEX CONCURRENTLY \"outbox_live"),
        "{diagnosis:?}"
    );
    // A closing session writes its statistics at once; an open one takes up to a minute.
    let db = connect(&database.url, 1).await;
    let tx = db.begin().await.unwrap();
    outbox_seaorm::Outbox::default().append_envelopes(&tx, &placed_many(50)).await.unwrap();
    tx.commit().await.unwrap();
    execute(&db, "DELETE FROM outbox").await;
    db.close().await.unwrap();
    let mut strict = DoctorOptions::default();
    strict.dead_versions = 10;
    until("the dead versions are counted", || async {
        !of_code(&look(database, &strict).await, "dead-row-versions").is_empty()
    })
    .await;
    let diagnosis = look(database, &strict).await;
    let finding = only(&diagnosis, "dead-row-versions");
    assert!(finding.what.contains("table \"outbox\" has 50 dead row versions"), "{finding:?}");
    assert_eq!(finding.fix, "VACUUM (VERBOSE, ANALYZE) \"outbox\"");
    let db = connect(&database.url, 1).await;
    execute(&db, &finding.fix).await;
    db.close().await.unwrap();
    until("the cleanup is counted", || async { look(database, &strict).await.findings.is_empty() }).await;
}

async fn unused_space_is_reported(database: &TestDatabase) {
    let columns = "message_id, event_type, event_version, payload, headers, occurred_at";
    if database.backend == Backend::Sqlite {
        let large = "x".repeat(500_000);
        for n in 10..40 {
            let sql = format!(
                "INSERT INTO outbox ({columns}) VALUES (x'000000000000000000000000000000{n}', 'a.b', 1, '\"{large}\"', '{{}}', '2026-01-01 00:00:00')"
            );
            execute(&database.db, &sql).await;
        }
        execute(&database.db, "DELETE FROM outbox").await;
    } else {
        // Dropping an index frees its pages at once. Pages of deleted rows are freed only when no transaction on the
        // server can see the rows.
        let sql = format!(
            "INSERT INTO outbox ({columns})
                WITH RECURSIVE s (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < 64)
                SELECT UNHEX(LEFT(SHA2(a.n * 64 + b.n, 256), 32)), 'a.b', 1, CONCAT('\"', REPEAT(SHA2(a.n * 64 + b.n, 256), 10), '\"'), '{{}}', '2026-01-01 00:00:00'
                  FROM s AS a CROSS JOIN s AS b"
        );
        execute(&database.db, &sql).await;
        for change in ["ADD KEY large", "DROP KEY large"] {
            let each = (0..4).map(|n| match change {
                "ADD KEY large" => format!("{change}_{n} (payload(700))"),
                _ => format!("{change}_{n}"),
            });
            let sql = format!("ALTER TABLE outbox {}", each.collect::<Vec<_>>().join(", "));
            execute(&database.db, &sql).await;
        }
        // Otherwise MySQL knows the size of a table only a day later.
        let analyze = sea_orm::Statement::from_string(sea_orm::DbBackend::MySql, "ANALYZE TABLE outbox");
        sea_orm::ConnectionTrait::query_all_raw(&database.db, analyze).await.unwrap();
    }
    let mut strict = DoctorOptions::default();
    strict.bytes = 1_000_000;
    until("the free space is counted", || async {
        !of_code(&look(database, &strict).await, "free-space").is_empty()
    })
    .await;
    let diagnosis = look(database, &strict).await;
    let finding = of_code(&diagnosis, "free-space")[0];
    if database.backend == Backend::Sqlite {
        execute(&database.db, &finding.fix).await;
        assert_eq!(of_code(&look(database, &strict).await, "free-space"), [] as [&_; 0]);
    } else {
        assert_eq!(finding.fix, "OPTIMIZE TABLE `outbox`");
    }
}
