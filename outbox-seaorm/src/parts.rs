//! Creates everything that uses a set of tables from their names.

use crate::{
    handler_pool::HandlerPool,
    inbox::Inbox,
    migration::{migrate_for, migrations_for},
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
        SeaOrmStore::with_tables(db, self)
    }

    /// Creates the pool for handlers that take a [`Tx`](crate::Tx). Prefer [`SeaOrmStore::handler_pool`], which uses the store's pools.
    pub fn handler_pool(self, db: DatabaseConnection) -> HandlerPool {
        HandlerPool::with_tables(db, self)
    }

    /// Creates the outbox for events without an aggregate.
    pub const fn outbox(self) -> Outbox {
        Outbox::with_tables(self)
    }

    /// Creates the inbox, which ignores repeated messages.
    pub const fn inbox(self) -> Inbox {
        Inbox::with_tables(self)
    }

    /// The migrations for your `Migrator`; see [`migrations`](crate::migrations).
    pub fn migrations(self) -> Vec<Box<dyn MigrationTrait>> {
        migrations_for(self)
    }

    /// Creates or updates the tables, for programs without their own `Migrator`.
    ///
    /// # Errors
    ///
    /// See [`migrate`](crate::migrate).
    pub async fn migrate(self, db: &DatabaseConnection) -> Result<(), DbErr> {
        migrate_for(db, self).await
    }
}
