//! The names of an application's tables, for queries of the database's catalogue.

use sea_orm::{DbBackend, EntityTrait};

/// The table of an entity.
#[derive(Debug)]
pub(crate) struct EntityTable {
    pub(super) schema: Option<String>,
    pub(super) name: &'static str,
}

impl EntityTable {
    pub(crate) fn of<E: EntityTrait>() -> Self {
        let entity = E::default();
        Self { schema: entity.schema_name().map(str::to_owned), name: entity.table_name() }
    }

    /// Returns the quoted schema and a dot, or nothing if the entity names no schema.
    pub(super) fn prefix(&self, backend: DbBackend) -> String {
        self.schema.as_ref().map(|schema| quoted(backend, schema) + ".").unwrap_or_default()
    }

    pub(super) fn quoted(&self, backend: DbBackend) -> String {
        self.prefix(backend) + &quoted(backend, self.name)
    }
}

pub(super) fn quoted(backend: DbBackend, name: &str) -> String {
    let quote = if backend == DbBackend::MySql { "`" } else { "\"" };
    format!("{quote}{}{quote}", name.replace(quote, &quote.repeat(2)))
}
