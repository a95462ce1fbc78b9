//! The list of migrations. Their names are recorded in databases, so they must never change.
//!
//! "Change the tables" in `CONTRIBUTING.md` has the rules for a new one.
//!
//! PostgreSQL and MySQL convert format 1 in place, which keeps privileges, publications and its order of columns.

use super::script::{Block, Target};
use crate::sql::names::TableNames;
use sea_orm::DbBackend;

/// The names of the migrations of table format 1. A `Migrator` that has recorded them refuses to run unless they are in
/// its list.
pub(super) const FORMAT_1_NAMES: [&str; 4] = [
    "m20261130_000001_create_outbox",
    "m20261130_000002_create_inbox",
    "m20261130_000003_create_outbox_ordering",
    "m20261130_000004_create_outbox_control",
];

const ROW_COLUMNS: &str = "id message_id event_type event_version aggregate_type aggregate_id aggregate_version ordering_key payload \
    payload_bytes headers correlation_id causation_id status attempts claims available_at ordered replay turn_at \
    claimed_by lease_token lease_expires_at crashes occurred_at created_at finished_at handler_progress last_error \
    error_class failing_since give_up_at operated_by operator_reason resolved_at";

const ATTEMPT_COLUMNS: &str = "id outbox_id message_id attempt relay handler_id error_class error fingerprint times first_failed_at failed_at";

/// All migrations, oldest first.
pub(super) const STEPS: &[MigrationStep] = &[FORMAT_2, FORMAT_3, FORMAT_4, FORMAT_5, FORMAT_6];

const FORMAT_2: MigrationStep = MigrationStep {
    name: "m20261217_000001_outbox",
    format: 2,
    conversion: Some(Scripts {
        postgres: include_str!("sql/from_format_1/postgres.sql"),
        mysql: include_str!("sql/from_format_1/mysql.sql"),
        sqlite: concat!(
            include_str!("sql/from_format_1/sqlite_before.sql"),
            include_str!("sql/sqlite.sql"),
            include_str!("sql/from_format_1/sqlite_after.sql"),
        ),
    }),
    up: Scripts {
        postgres: include_str!("sql/postgres.sql"),
        mysql: include_str!("sql/mysql.sql"),
        sqlite: include_str!("sql/sqlite.sql"),
    },
    down: Scripts {
        postgres: concat!(
            include_str!("sql/drop.sql"),
            "DROP FUNCTION IF EXISTS {index:outbox_reject_state}();"
        ),
        mysql: include_str!("sql/drop.sql"),
        sqlite: include_str!("sql/drop.sql"),
    },
    columns: &[
        ("outbox", ROW_COLUMNS),
        ("outbox_attempts", ATTEMPT_COLUMNS),
        ("outbox_inbox", "consumer message_id consumed_at"),
        ("outbox_keys", "ordering_key locked_at"),
        ("outbox_lanes", "lane"),
        ("outbox_control", "kind name value set_by reason updated_at expires_at"),
    ],
};

const FORMAT_3: MigrationStep = MigrationStep {
    name: "m20261225_000001_outbox_deliveries",
    format: 3,
    conversion: None,
    up: Scripts {
        postgres: include_str!("sql/deliveries/postgres.sql"),
        mysql: include_str!("sql/deliveries/mysql.sql"),
        sqlite: include_str!("sql/deliveries/sqlite.sql"),
    },
    down: Scripts {
        postgres: include_str!("sql/deliveries/drop.sql"),
        mysql: include_str!("sql/deliveries/drop.sql"),
        sqlite: include_str!("sql/deliveries/drop.sql"),
    },
    columns: &[("outbox_deliveries", ROW_COLUMNS), ("outbox_delivery_attempts", ATTEMPT_COLUMNS)],
};

const FORMAT_4: MigrationStep = MigrationStep {
    name: "m20261226_000001_outbox_effects",
    format: 4,
    conversion: None,
    up: Scripts {
        postgres: concat!(
            include_str!("sql/effects/postgres.sql"),
            include_str!("sql/effects/postgres_claim.sql")
        ),
        mysql: include_str!("sql/effects/mysql.sql"),
        sqlite: include_str!("sql/effects/sqlite.sql"),
    },
    down: Scripts {
        postgres: concat!(
            include_str!("sql/effects/drop.sql"),
            "DROP FUNCTION IF EXISTS {index:outbox_enqueue};\n",
            "@both DROP FUNCTION IF EXISTS {index:outbox_claim};"
        ),
        mysql: include_str!("sql/effects/drop.sql"),
        sqlite: include_str!("sql/effects/drop.sql"),
    },
    columns: &[
        ("outbox_effects", "message_id handler_id state token replay receipt started_at"),
        ("outbox_numbers", "aggregate_key last_number"),
    ],
};

const FORMAT_5: MigrationStep = MigrationStep {
    name: "m20261231_000001_outbox_calls",
    format: 5,
    conversion: None,
    up: Scripts { postgres: include_str!("sql/calls/postgres.sql"), mysql: "", sqlite: "" },
    down: Scripts {
        postgres: concat!(
            "DROP FUNCTION IF EXISTS {index:outbox_begin_call};\n",
            "@both DROP FUNCTION IF EXISTS {index:outbox_end_call};"
        ),
        mysql: "",
        sqlite: "",
    },
    columns: &[],
};

const FORMAT_6: MigrationStep = MigrationStep {
    name: "m20270109_000001_outbox_reports",
    format: 6,
    conversion: None,
    up: Scripts { postgres: include_str!("sql/reports/postgres.sql"), mysql: "", sqlite: "" },
    down: Scripts { postgres: "DROP FUNCTION IF EXISTS {index:outbox_claim_report};", mysql: "", sqlite: "" },
    columns: &[],
};

/// The version number of the table layout that the migrations of this library version lead to.
pub const TABLE_FORMAT: u32 = STEPS[STEPS.len() - 1].format;

/// One migration. It can be run again, also after it was interrupted.
#[derive(Debug)]
pub(super) struct MigrationStep {
    name: &'static str,
    /// The version number of the table layout after this migration.
    pub(super) format: u32,
    /// Scripts that run before `up`, and convert the tables in a way that breaks older releases.
    pub(super) conversion: Option<Scripts>,
    pub(super) up: Scripts,
    pub(super) down: Scripts,
    /// Pairs of a table and the columns that this migration adds to it, separated by spaces.
    pub(super) columns: &'static [(&'static str, &'static str)],
}

impl MigrationStep {
    pub(super) fn name(&self, tables: TableNames) -> String {
        tables.migration_name(self.name)
    }

    /// Returns the parsed scripts that apply this migration: the conversion, if any, and then `up`.
    pub(super) fn blocks(&self, target: Target) -> Vec<Block> {
        self.conversion.iter().chain([&self.up]).flat_map(|scripts| scripts.blocks(target)).collect()
    }
}

/// A script for each backend.
#[derive(Debug)]
pub(super) struct Scripts {
    postgres: &'static str,
    mysql: &'static str,
    sqlite: &'static str,
}

impl Scripts {
    pub(super) fn text(&self, backend: DbBackend) -> &'static str {
        match backend {
            DbBackend::Postgres => self.postgres,
            DbBackend::MySql => self.mysql,
            _ => self.sqlite,
        }
    }

    pub(super) fn blocks(&self, target: Target) -> Vec<Block> {
        target.parse(self.text(target.backend))
    }
}

#[cfg(test)]
mod tests {
    use super::{super::script::statements, *};

    /// The first statement that could break the previous release, hold up saves, or fail when it runs again.
    fn first_risk(backend: DbBackend, script: &str) -> Option<String> {
        let mut created = Vec::new();
        let mut altered = None;
        let mut previous = String::new();
        let table = |word: &str| word.trim_matches(['{', '}']).rsplit(':').next().unwrap().to_owned();
        statements(script).into_iter().find(|statement| {
            let is_guarded = std::mem::replace(&mut previous, statement.clone()).starts_with("@if NOT {has ");
            let has = |text| statement.contains(text);
            let words: Vec<_> = statement.split_whitespace().collect();
            let is_routine = match words.as_slice() {
                ["@if" | "@refuse", ..]
                | ["CREATE", "OR", "REPLACE", "FUNCTION", ..]
                | ["@both", "CREATE", "OR", "REPLACE", "FUNCTION", ..]
                | ["INSERT", "IGNORE", "INTO", "{control}", ..] => true,
                ["INSERT", "INTO", "{control}", ..] => has("DO NOTHING"),
                ["CREATE", "TABLE", "IF", "NOT", "EXISTS", name, ..] => {
                    created.push(table(name));
                    !has("REFERENCES") && !has("SELECT")
                }
                // Building an index on rows blocks their writers.
                ["CREATE", "INDEX", "IF", "NOT", "EXISTS", _, "ON", name, ..]
                | ["CREATE", "UNIQUE", "INDEX", "IF", "NOT", "EXISTS", _, "ON", name, ..] => {
                    created.contains(&table(name))
                }
                ["ALTER", "TABLE", name, "ADD", "COLUMN", ..] => {
                    let column = statement.trim_end_matches(", ALGORITHM = INSTANT");
                    let reads_rows = [",", "()", "CHECK", "UNIQUE", "REFERENCES", " AS "];
                    is_guarded
                        // With locks on two tables, it could deadlock with a save.
                        && *altered.get_or_insert(table(name)) == table(name)
                        && (backend != DbBackend::MySql || column != statement)
                        && (!has("NOT NULL") || has("DEFAULT"))
                        && !reads_rows.iter().any(|text| column.contains(text))
                }
                _ => false,
            };
            !is_routine
        })
    }

    #[test]
    fn migrations_after_format_2_only_add() {
        let guarded = |sql: &str| format!("@if NOT {{has outbox a}};\nALTER TABLE {{outbox}} {sql};\n");
        let table = "CREATE TABLE IF NOT EXISTS {index:b} (a int);\nCREATE INDEX IF NOT EXISTS {name:i} ON {index:b} (a);\n";
        assert_eq!(first_risk(DbBackend::Postgres, &(table.to_owned() + &guarded("ADD COLUMN a int"))), None);
        assert_eq!(first_risk(DbBackend::MySql, &guarded("ADD COLUMN a int, ALGORITHM = INSTANT")), None);
        assert!(first_risk(DbBackend::MySql, &guarded("ADD COLUMN a int")).is_some());
        for risky in [
            &guarded("DROP COLUMN crashes"),
            &guarded("ADD COLUMN a int, DROP COLUMN crashes"),
            &guarded("ADD COLUMN a int NOT NULL"),
            &guarded("ADD COLUMN a uuid DEFAULT gen_random_uuid()"),
            "ALTER TABLE {outbox} ADD COLUMN a int;",
            "CREATE INDEX IF NOT EXISTS {name:i} ON {outbox} (a);",
            "UPDATE {outbox} SET crashes = 0;",
        ] {
            assert!(first_risk(DbBackend::Postgres, risky).is_some(), "{risky}");
        }
        for (previous, step) in STEPS.iter().zip(&STEPS[1..]) {
            assert!(step.format == previous.format + 1 && step.conversion.is_none(), "{}", step.name);
            for backend in [DbBackend::Postgres, DbBackend::MySql, DbBackend::Sqlite] {
                assert_eq!(first_risk(backend, step.up.text(backend)), None, "{}", step.name);
            }
        }
    }
}
