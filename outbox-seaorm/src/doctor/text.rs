//! Formats commands and values for findings.

use crate::{sql::names::QuotedNames, store::SeaOrmStore};
use chrono::{DateTime, Utc};
pub(super) use outbox_core::spi::{code, prose, shell};
use std::time::Duration;

/// Writes `outbox` commands with the flags for one set of tables.
pub(super) struct Commands {
    flags: String,
}

impl Commands {
    pub(super) fn new(names: &QuotedNames) -> Self {
        let tables = names.names();
        let prefix = Some(tables.prefix_text()).filter(|prefix| !prefix.is_empty());
        let flag = |name: &str, value: Option<&str>| value.map(|value| format!(" --{name} {}", shell(value)));
        let flags = [flag("schema", tables.schema_name()), flag("prefix", prefix)];
        Self { flags: flags.into_iter().flatten().collect() }
    }

    pub(super) fn outbox(&self, verb: &str) -> String {
        format!("outbox{} {verb}", self.flags)
    }
}

impl SeaOrmStore {
    /// Writes an `outbox` command with the flags for these tables: `outbox --prefix in_ replay 17`.
    pub fn command(&self, arguments: &str) -> String {
        Commands::new(&self.names).outbox(arguments)
    }
}

/// Quotes a text for SQL.
pub(super) fn sql(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// A time span as the command line accepts it: `7d`, `36h`.
pub(super) fn span(span: Duration) -> String {
    let seconds = span.as_secs();
    let units = [(86_400, 'd'), (3_600, 'h'), (60, 'm')];
    let (length, unit) =
        units.into_iter().find(|(length, _)| seconds.is_multiple_of(*length)).unwrap_or((1, 's'));
    format!("{}{unit}", seconds / length)
}

pub(super) fn time(at: DateTime<Utc>) -> String {
    at.format("%Y-%m-%d %H:%M:%S UTC").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sql::names::TableNames;
    use sea_orm::DbBackend;

    #[test]
    fn a_command_names_its_tables_and_survives_a_shell() {
        let commands = |names: TableNames| Commands::new(&names.for_backend(DbBackend::Postgres));
        let odd = commands(TableNames::new().schema("my app's").prefix("x_"));
        assert_eq!(odd.outbox("skip 1"), r"outbox --schema 'my app'\''s' --prefix x_ skip 1");
        assert_eq!(commands(TableNames::new()).outbox("status"), "outbox status");
    }
}
