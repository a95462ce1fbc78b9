//! SeaORM migrations that create and upgrade the tables.
//!
//! Never edit a released migration: add a new one.

mod exclusive;
pub(crate) mod expected;
mod format;
mod migrator;
mod printed;
mod repair;
mod run;
mod script;
mod standalone;
mod status;
mod steps;

pub use exclusive::exclusively;
pub(crate) use format::required_columns;
pub use migrator::migrations_of;
pub use printed::{migration_sql, migration_sql_from};
pub(crate) use repair::repair;
pub use status::{MigrationState, migration_states};
pub use steps::TABLE_FORMAT;

use crate::{
    connection::cancel_safe,
    sql::{Dialect, names::TableNames},
};
use script::Target;
use sea_orm::{DatabaseConnection, DbErr};
use sea_orm_migration::MigrationTrait;

/// The migrations of the outbox, for the default table names. Put them **first** in your own `Migrator`:
///
/// ```
/// use sea_orm_migration::{MigrationTrait, MigratorTrait};
/// # use sea_orm_migration::prelude::*;
/// # #[derive(DeriveMigrationName)]
/// # struct CreateOrders;
/// # #[async_trait::async_trait]
/// # impl MigrationTrait for CreateOrders { async fn up(&self, _: &SchemaManager) -> Result<(), DbErr> { Ok(()) } }
///
/// struct Migrator;
///
/// impl MigratorTrait for Migrator {
///     fn migrations() -> Vec<Box<dyn MigrationTrait>> {
///         let own: Vec<Box<dyn MigrationTrait>> = vec![Box::new(CreateOrders)];
///         outbox_seaorm::migrations().into_iter().chain(own).collect()
///     }
/// }
/// ```
///
/// `migration down` reverts the last migration in the list. If the outbox were last, that command would drop its tables
/// with all events. Putting it first also works for a database that already has your own tables: SeaORM applies each
/// migration that isn't recorded yet, wherever it is in the list.
///
/// Each migration is idempotent. If several processes can start concurrently, run the `Migrator` through
/// [`exclusively`]. The list grows with this library, which can keep the previous build of your service from starting:
/// see [`migrations_of`].
pub fn migrations() -> Vec<Box<dyn MigrationTrait>> {
    migrations_of(.., TableNames::new())
}

/// Creates or updates the tables, for programs without their own `Migrator`. Call it at every start; several processes
/// can do so concurrently. If everything is applied, it only reads, so a login without the privilege to create tables
/// is enough.
///
/// It records applied migrations in the table `outbox_migrations`. It also restores the rows that relays lock, if the tables
/// were emptied, and advances a sequence of PostgreSQL that is behind the ids of its table.
///
/// # Errors
///
/// The database's error, or [`DbErr::Migration`] if the tables have an unknown format or stay locked. PostgreSQL and SQLite
/// roll the failed migration back; MySQL continues it in the next call.
pub async fn migrate(db: &DatabaseConnection) -> Result<(), DbErr> {
    migrate_tables(db, TableNames::new()).await
}

pub(crate) async fn migrate_tables(db: &DatabaseConnection, tables: TableNames) -> Result<(), DbErr> {
    let backend = Dialect::of(db.get_database_backend())?.backend;
    cancel_safe(backend, standalone::migrate(db, Target { backend, tables })).await
}
