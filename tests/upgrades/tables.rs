//! Reads and loads tables with plain SQL, without the library.

use super::{
    history::is_being_added,
    service::{ROOT, Site},
};
use outbox_tests::database::{Backend, TestDatabase};
use std::{fs, path::PathBuf};

const TABLES: [&str; 10] = [
    "outbox",
    "outbox_attempts",
    "inbox",
    "outbox_inbox",
    "outbox_keys",
    "outbox_control",
    "outbox_deliveries",
    "outbox_delivery_attempts",
    "outbox_effects",
    "outbox_numbers",
];

impl<'a> Site<'a> {
    pub(super) fn data_file(self, release: &str, folder: &str) -> PathBuf {
        let backend = format!("{:?}", self.database.backend).to_lowercase();
        format!("{ROOT}/tests/upgrades/releases/{release}/{folder}/{backend}.sql").into()
    }

    /// While `scripts/release.sh` adds this release, lets its service run a command, and writes the tables to a folder.
    pub(super) async fn freeze(release: &str, database: &'a TestDatabase, command: &str, folder: &str) {
        if is_being_added(release) {
            Self::new(database, &format!("new{release}_")).await.write_data(release, command, folder).await;
        }
    }

    pub(super) async fn write_data(self, release: &str, command: &str, folder: &str) {
        self.run(release, "migrate").await.success();
        self.run(release, command).await.success();
        let file = self.data_file(release, folder);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, self.dump().await).unwrap();
    }

    /// The tables of a release, with its committed data.
    pub(super) async fn of(release: &str, database: &'a TestDatabase, prefix: &str) -> Self {
        let site = Self::new(database, prefix).await;
        site.create(release).await;
        site.load(release).await;
        site
    }

    pub(super) async fn load(self, release: &str) {
        self.load_from(release, "data").await;
    }

    pub(super) async fn load_from(self, release: &str, folder: &str) {
        self.execute(&format!("DELETE FROM {}", self.table("outbox_control"))).await;
        for statement in fs::read_to_string(self.data_file(release, folder)).unwrap().split_terminator(";\n")
        {
            let (table, rest) = statement.strip_prefix("INSERT INTO ").unwrap().split_once(' ').unwrap();
            let table = self.table(table);
            self.execute(&format!("INSERT INTO {table} {rest}")).await;
            if self.database.backend == Backend::Postgres && rest.contains(" id,") {
                self.execute(&format!(
                    "SELECT setval(pg_get_serial_sequence($n${table}$n$, 'id'), MAX(id)) FROM {table}"
                ))
                .await;
            }
        }
    }

    /// All rows as INSERT statements, without the prefix.
    pub(super) async fn dump(self) -> String {
        let mut statements = Vec::new();
        let overriding =
            if self.database.backend == Backend::Postgres { " OVERRIDING SYSTEM VALUE" } else { "" };
        for table in TABLES {
            let columns = self.columns(table).await;
            let rows = if columns.is_empty() { Vec::new() } else { self.rows(table, &columns).await };
            if !rows.is_empty() {
                let (columns, rows) = (columns.join(", "), rows.join("),\n("));
                statements.push(format!("INSERT INTO {table} ({columns}){overriding} VALUES\n({rows});\n"));
            }
        }
        statements.concat()
    }

    /// Without generated ones.
    pub(super) async fn columns(self, table: &str) -> Vec<String> {
        let table = format!("{}{table}", self.prefix);
        let sql = match self.database.backend {
            Backend::Postgres => format!(
                "SELECT column_name::text FROM information_schema.columns WHERE table_name = '{table}'"
            ),
            Backend::MySql => format!(
                "SELECT CAST(column_name AS CHAR) FROM information_schema.columns
                  WHERE table_schema = DATABASE() AND table_name = '{table}' AND extra NOT LIKE 'STORED%'"
            ),
            // sqlite_master makes the connection notice the changes of others.
            Backend::Sqlite => format!(
                "SELECT c.name FROM sqlite_master t, pragma_table_info(t.name) c WHERE t.name = '{table}'"
            ),
        };
        sorted(self.texts(&sql).await)
    }

    pub(super) async fn rows(self, table: &str, columns: &[String]) -> Vec<String> {
        let literal = |column: &String| match (self.database.backend, column.as_str()) {
            (Backend::Postgres, _) => format!("quote_nullable({column})"),
            (Backend::MySql, "message_id" | "causation_id" | "lease_token" | "token") => {
                format!("COALESCE(CONCAT('0x', HEX({column})), 'NULL')")
            }
            _ => format!("quote({column})"),
        };
        let values = columns.iter().map(literal).collect::<Vec<_>>().join(", ");
        sorted(self.texts(&format!("SELECT concat_ws(', ', {values}) FROM {}", self.table(table))).await)
    }

    /// Columns, indexes, constraints, triggers and options of all tables with the prefix, which must not be empty.
    pub(super) async fn shape(self) -> Vec<String> {
        let queries: &[&str] = match self.database.backend {
            Backend::Postgres => &[
                "SELECT concat_ws(' ', table_name, column_name, data_type, is_nullable, column_default, collation_name, is_identity)
                   FROM information_schema.columns WHERE table_schema = 'public'",
                "SELECT indexdef FROM pg_indexes WHERE schemaname = 'public'",
                "SELECT conname || pg_get_constraintdef(oid) FROM pg_constraint WHERE contype <> 'n'",
                "SELECT pg_get_triggerdef(oid) FROM pg_trigger",
                "SELECT relname || unnest(reloptions) FROM pg_class",
            ],
            Backend::MySql => &[
                "SELECT CAST(concat_ws(' ', table_name, column_name, column_type, is_nullable, column_default, collation_name, extra,
                        generation_expression) AS CHAR) FROM information_schema.columns WHERE table_schema = DATABASE()",
                "SELECT CAST(concat_ws(' ', table_name, index_name, non_unique, seq_in_index, column_name) AS CHAR)
                   FROM information_schema.statistics WHERE table_schema = DATABASE()",
                // MySQL keeps three unnamed checks of ranges, which all values pass.
                "SELECT CAST(concat(constraint_name, check_clause) AS CHAR) FROM information_schema.check_constraints
                  WHERE constraint_schema = DATABASE() AND constraint_name NOT LIKE '%chk%'",
            ],
            Backend::Sqlite => &["SELECT sql FROM sqlite_master WHERE sql IS NOT NULL"],
        };
        let mut lines = Vec::new();
        for sql in queries {
            lines.extend(self.texts(sql).await);
        }
        lines.retain(|line| line.contains(self.prefix) && !line.contains("outbox_migrations"));
        assert!(!lines.is_empty());
        sorted(lines.iter().map(|line| line.replace(self.prefix, "")).collect())
    }

    /// Shape and rows, without the row whose time the migration sets.
    pub(super) async fn snapshot(self) -> Vec<String> {
        let dump = self.dump().await;
        let rows = dump.lines().filter(|line| !line.contains("'relays'")).map(str::to_owned);
        self.shape().await.into_iter().chain(rows).collect()
    }
}

fn sorted(mut lines: Vec<String>) -> Vec<String> {
    lines.sort();
    lines
}

#[track_caller]
pub(super) fn assert_same(found: &[String], expected: &[String], what: &str) {
    let only = |all: &[String], others: &[String]| {
        all.iter().filter(|line| !others.contains(line)).cloned().collect::<Vec<_>>()
    };
    assert!(
        found == expected,
        "{what}: has {:#?}, lacks {:#?}",
        only(found, expected),
        only(expected, found)
    );
}
