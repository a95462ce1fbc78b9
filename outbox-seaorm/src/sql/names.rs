//! Table names.

use outbox_core::spi::{OutboxName, delivery::Table};
use parking_lot::Mutex;
use sea_orm::DbBackend;
use std::collections::BTreeMap;

const MAX_PREFIX_BYTES: usize = 30;

/// Schema and prefix of the outbox's tables. Define it as a constant, so that aggregates can refer to it:
///
/// ```
/// use outbox_seaorm::TableNames;
///
/// /// `billing.app_outbox`, `billing.app_outbox_attempts`, …
/// pub const TABLES: TableNames = TableNames::new().schema("billing").prefix("app_");
/// ```
///
/// Create the parts from it: [`store`](Self::store), [`handler_pool`](Self::handler_pool), [`outbox`](Self::outbox),
/// [`inbox`](Self::inbox) and [`migrations`](Self::migrations). Give it to each aggregate, with
/// `#[aggregate(tables = TABLES)]`, and to the functions that end in `_for`: [`hooks::raise_for`](crate::hooks::raise_for),
/// [`entity::find_for`](crate::entity::find_for), and those of `notify`.
///
/// By default there is no prefix, and the tables are in the connection's schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TableNames {
    schema: Option<&'static str>,
    prefix: &'static str,
}

impl Default for TableNames {
    fn default() -> Self {
        Self::new()
    }
}

impl TableNames {
    /// The default names: `outbox`, `outbox_attempts`, `outbox_inbox`, `outbox_keys`, `outbox_lanes`, `outbox_control`,
    /// `outbox_deliveries`, `outbox_delivery_attempts`, `outbox_effects`, `outbox_numbers`.
    pub const fn new() -> Self {
        Self { schema: None, prefix: "" }
    }

    /// Sets the schema (MySQL: a database; SQLite: an attached database). It must exist.
    ///
    /// # Panics
    ///
    /// If the name is empty or contains NUL. In a constant, this is a compile error.
    pub const fn schema(self, schema: &'static str) -> Self {
        assert!(!schema.is_empty(), "the schema of the outbox's tables is empty");
        assert!(!has_nul(schema), "the schema of the outbox's tables contains NUL");
        Self { schema: Some(schema), ..self }
    }

    /// Sets the prefix of all tables, indexes and constraints.
    ///
    /// # Panics
    ///
    /// If it is longer than 30 bytes (PostgreSQL truncates names at 63) or contains NUL. In a constant, this is a
    /// compile error.
    pub const fn prefix(self, prefix: &'static str) -> Self {
        assert!(
            prefix.len() <= MAX_PREFIX_BYTES,
            "the prefix of the outbox's tables is longer than 30 bytes"
        );
        assert!(!has_nul(prefix), "the prefix of the outbox's tables contains NUL");
        Self { prefix, ..self }
    }

    /// The default names of the tables of consumers. `None` if their prefix would be too long.
    pub(crate) fn for_received_events(self) -> Option<Self> {
        // Names are constants, so that aggregates can refer to them. Each derived one is allocated once.
        static DERIVED: Mutex<BTreeMap<&str, &str>> = Mutex::new(BTreeMap::new());
        let mut derived = DERIVED.lock();
        let prefix = *derived.entry(self.prefix).or_insert_with(|| format!("in_{}", self.prefix).leak());
        (prefix.len() <= MAX_PREFIX_BYTES).then_some(Self { prefix, ..self })
    }

    pub(crate) const fn schema_name(&self) -> Option<&'static str> {
        self.schema
    }

    pub(crate) const fn prefix_text(&self) -> &'static str {
        self.prefix
    }

    /// The name under which commits wake the relays of these tables.
    pub(crate) fn outbox_name(&self) -> OutboxName {
        OutboxName { schema: self.schema.map(Into::into), prefix: self.prefix.into() }
    }

    /// Returns the table name with the configured prefix, without quotes.
    pub(crate) fn raw(&self, table: &str) -> String {
        format!("{}{table}", self.prefix)
    }

    /// The outbox table with its schema, not quoted.
    pub(crate) fn outbox_table(&self) -> String {
        let table = self.raw("outbox");
        match self.schema {
            Some(schema) => format!("{schema}.{table}"),
            None => table,
        }
    }

    /// The name of a migration. It contains schema and prefix, because two outboxes in one database can share the table
    /// of applied migrations.
    pub(crate) fn migration_name(&self, migration: &str) -> String {
        match (self.schema, self.prefix) {
            (None, "") => migration.to_owned(),
            // Quoted, so that different pairs never have the same text.
            (schema, prefix) => format!("{migration}_{:?}.{prefix:?}", schema.unwrap_or_default()),
        }
    }

    pub(crate) fn for_backend(self, backend: DbBackend) -> QuotedNames {
        QuotedNames {
            names: self,
            quote: if backend == DbBackend::MySql { '`' } else { '"' },
            table: Table::Outbox,
        }
    }
}

const fn has_nul(text: &str) -> bool {
    let bytes = text.as_bytes();
    let mut i = 0;
    while i < bytes.len() {
        if bytes[i] == 0 {
            return true;
        }
        i += 1;
    }
    false
}

/// Table names with the quotes of a backend. Always quoted, so that mixed case and reserved words work.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QuotedNames {
    names: TableNames,
    quote: char,
    /// Selects whether SQL placeholders such as `{outbox}` refer to the outbox table, or to the table of deliveries.
    pub(crate) table: Table,
}

/// The placeholder of each table in our SQL.
pub(crate) const TABLES: [(&str, &str); 10] = [
    ("outbox", "outbox"),
    ("attempts", "outbox_attempts"),
    ("inbox", "outbox_inbox"),
    ("keys", "outbox_keys"),
    ("lanes", "outbox_lanes"),
    ("control", "outbox_control"),
    ("deliveries", "outbox_deliveries"),
    ("delivery_attempts", "outbox_delivery_attempts"),
    ("effects", "outbox_effects"),
    ("numbers", "outbox_numbers"),
];

impl QuotedNames {
    pub(crate) fn names(&self) -> TableNames {
        self.names
    }

    /// Returns a copy in which `{outbox}`, `{attempts}` and index placeholders refer to `table`.
    pub(crate) fn of(self, table: Table) -> Self {
        Self { table, ..self }
    }

    pub(crate) fn quoted(&self, name: &str) -> String {
        let quote = self.quote;
        format!("{quote}{}{quote}", name.replace(quote, &format!("{quote}{quote}")))
    }

    /// Returns the quoted schema name, if a schema is set.
    pub(crate) fn quoted_schema(&self) -> Option<String> {
        self.names.schema.map(|schema| self.quoted(schema))
    }

    /// Returns a quoted table name with the prefix, but without the schema.
    pub(crate) fn bare(&self, name: &str) -> String {
        self.quoted(&self.names.raw(name))
    }

    /// Returns a quoted name with the schema, but without the prefix.
    pub(crate) fn in_schema(&self, name: &str) -> String {
        let name = self.quoted(name);
        self.quoted_schema().map_or(name.clone(), |schema| format!("{schema}.{name}"))
    }

    /// Returns the quoted name of a table or index, with schema and prefix.
    pub(crate) fn qualified(&self, name: &str) -> String {
        self.in_schema(&self.names.raw(name))
    }

    /// Replaces `{outbox}` and the other tables, `{bare:table}` (without the schema), `{index:name}` (with it) and
    /// `{name:constraint}` (without it).
    pub(crate) fn fill(&self, sql: &str) -> String {
        self.fill_with(sql, |_| None)
    }

    /// Replaces table placeholders like [`fill`](Self::fill), and resolves any other placeholder with `more`.
    pub(crate) fn fill_with(&self, sql: &str, more: impl Fn(&str) -> Option<String>) -> String {
        let mut filled = String::with_capacity(sql.len() + 64);
        let mut rest = sql;
        while let Some((before, after)) = rest.split_once('{') {
            filled.push_str(before);
            let placeholder = after.split_once('}').and_then(|(placeholder, after)| {
                Some((self.placeholder(placeholder).or_else(|| more(placeholder))?, after))
            });
            if let Some((name, after)) = placeholder {
                filled.push_str(&name);
                rest = after;
            } else {
                // A brace of the SQL itself, such as an empty JSON object.
                filled.push('{');
                rest = after;
            }
        }
        filled + rest
    }

    /// Returns the quoted name for a placeholder, which is given without braces. Returns `None` if the placeholder is
    /// unknown.
    pub(crate) fn placeholder(&self, placeholder: &str) -> Option<String> {
        let table = |short: &str| TABLES.into_iter().find(|(name, _)| *name == short).map(|(_, table)| table);
        let placeholder = match (self.table, placeholder) {
            (Table::Deliveries, "outbox") => "deliveries",
            (Table::Deliveries, "attempts") => "delivery_attempts",
            (Table::Deliveries, "name:outbox_live") => "name:outbox_deliveries_live",
            (Table::Deliveries, "name:outbox_live_key") => "name:outbox_deliveries_live_key",
            (Table::Deliveries, "name:outbox_unresolved") => "name:outbox_deliveries_unresolved",
            (Table::Deliveries, "name:outbox_message_id") => "name:outbox_deliveries_message_id",
            (Table::Deliveries, "index:outbox_claim") => "index:outbox_claim_deliveries",
            (Table::Deliveries, "index:outbox_end_call") => "index:outbox_end_call_deliveries",
            (Table::Deliveries, "name:outbox_end_call") => "name:outbox_end_call_deliveries",
            _ => placeholder,
        };
        match placeholder.split_once(':') {
            None => table(placeholder).map(|table| self.qualified(table)),
            Some(("bare", short)) => table(short).map(|table| self.quoted(&self.names.raw(table))),
            Some(("index", name)) => Some(self.qualified(name)),
            Some(("name", name)) => Some(self.quoted(&self.names.raw(name))),
            Some(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_quoted() {
        let names = TableNames::new().schema("My \"App\"").prefix("Order");
        let filled =
            names.for_backend(DbBackend::Postgres).fill("SELECT '{}' FROM {outbox}, {bare:keys}, {name:x}");
        assert_eq!(filled, r#"SELECT '{}' FROM "My ""App"""."Orderoutbox", "Orderoutbox_keys", "Orderx""#);
        assert_eq!(TableNames::new().for_backend(DbBackend::MySql).fill("{attempts}"), "`outbox_attempts`");
    }
}
