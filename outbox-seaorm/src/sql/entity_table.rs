//! The names of an application's tables, for queries of the database's catalogue.

use sea_orm::{DbBackend, EntityTrait};
use std::fmt;

/// The table of an entity.
#[derive(Debug)]
pub(crate) struct EntityTable {
    pub(super) schema: Option<String>,
    pub(crate) name: &'static str,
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

    pub(crate) fn quoted(&self, backend: DbBackend) -> String {
        self.prefix(backend) + &quoted(backend, self.name)
    }
}

impl fmt::Display for EntityTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.schema.iter().try_for_each(|schema| write!(f, "{schema}."))?;
        f.write_str(self.name)
    }
}

/// Returns whether a table exists. It neither fails a transaction of PostgreSQL, nor takes the snapshot of one on MySQL, as a query
/// of its catalogue can.
#[cfg(feature = "testing")]
pub(crate) async fn exists(
    tx: &impl sea_orm::ConnectionTrait,
    table: &'static str,
) -> Result<bool, sea_orm::DbErr> {
    use super::{Fault, fault};
    let backend = tx.get_database_backend();
    let sql = match backend {
        DbBackend::Postgres => format!("SELECT 1 WHERE to_regclass('{table}') IS NOT NULL"),
        DbBackend::MySql => format!("SELECT 1 FROM {table} WHERE FALSE"),
        _ => format!("SELECT 1 FROM sqlite_master WHERE name = '{table}'"),
    };
    match tx.query_all_raw(sea_orm::Statement::from_string(backend, sql)).await {
        Ok(rows) => Ok(backend == DbBackend::MySql || !rows.is_empty()),
        Err(error) if matches!(fault(&error), Fault::Schema | Fault::Denied) => Ok(false),
        Err(error) => Err(error),
    }
}

pub(super) fn quoted(backend: DbBackend, name: &str) -> String {
    let quote = if backend == DbBackend::MySql { "`" } else { "\"" };
    format!("{quote}{}{quote}", name.replace(quote, &quote.repeat(2)))
}
