//! Creates everything that uses a set of tables from their names.

use crate::{
    connection::WatchedPool,
    handler_pool::HandlerPool,
    inbox::Inbox,
    migration::{migrate_tables, migrations_of},
    save::Outbox,
    sql::names::TableNames,
    store::SeaOrmStore,
};
use sea_orm::{DatabaseConnection, DbErr};
use sea_orm_migration::MigrationTrait;

impl TableNames {
    /// Creates the store of a relay, a consumer or an operator's tool.
    ///
    /// # Panics
    ///
    /// As [`SeaOrmStore::new`].
    pub fn store(self, db: DatabaseConnection) -> SeaOrmStore {
        SeaOrmStore::on_tables(db, self)
    }

    /// Creates the pool for handlers that take a [`Tx`](crate::Tx). Prefer [`SeaOrmStore::handler_pool`], which uses the store's pools.
    pub fn handler_pool(self, db: DatabaseConnection) -> HandlerPool {
        HandlerPool::on(WatchedPool::new(db), self)
    }

    /// Creates the outbox for events without an aggregate.
    pub const fn outbox(self) -> Outbox {
        Outbox { tables: self }
    }

    /// Creates the inbox, which ignores repeated messages.
    pub const fn inbox(self) -> Inbox {
        Inbox { tables: self }
    }

    /// The migrations for your `Migrator`; see [`migrations`](crate::migrations).
    pub fn migrations(self) -> Vec<Box<dyn MigrationTrait>> {
        migrations_of(.., self)
    }

    /// Creates or updates the tables, for programs without their own `Migrator`.
    ///
    /// `outbox_migrations` has their prefix. On PostgreSQL, it is in their schema; on MySQL and SQLite, it is in the
    /// connection's database.
    ///
    /// # Errors
    ///
    /// See [`migrate`](crate::migrate).
    pub async fn migrate(self, db: &DatabaseConnection) -> Result<(), DbErr> {
        migrate_tables(db, self).await
    }
}
