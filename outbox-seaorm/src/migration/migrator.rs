//! The migrations as entries of SeaORM's `Migrator`.

use super::{
    exclusive::{begin_locked, end_locked, lock, unlock},
    format::refuse_unknown,
    run::run,
    script::{Block, Target},
    steps::{FORMAT_1_NAMES, MigrationStep, STEPS},
};
use crate::sql::{Dialect, names::TableNames};
use sea_orm::DbErr;
use sea_orm_migration::{MigrationName, MigrationTrait, SchemaManager, SchemaManagerConnection, async_trait};
use std::ops::RangeBounds;

/// As [`TableNames::migrations`], but only those of these table formats.
///
/// SeaORM's `Migrator` refuses to run if the database has a migration that isn't in its list. So after the list has grown,
/// the previous build of your service can't start. To avoid that, list only the formats that your database has recorded, such
/// as `2..=2`, and call [`migrate`](super::migrate) after the `Migrator`. It records later migrations in its own table.
pub fn migrations_of(formats: impl RangeBounds<u32>, tables: TableNames) -> Vec<Box<dyn MigrationTrait>> {
    let names = FORMAT_1_NAMES.iter().map(|name| MigratorEntry {
        name: tables.migration_name(name),
        tables,
        step: None,
    });
    let steps = STEPS.iter().map(|step| MigratorEntry { name: step.name(tables), tables, step: Some(step) });
    let wanted =
        names.chain(steps).filter(|entry| formats.contains(&entry.step.map_or(1, |step| step.format)));
    wanted.map(|entry| Box::new(entry) as Box<dyn MigrationTrait>).collect()
}

struct MigratorEntry {
    name: String,
    tables: TableNames,
    /// The migration to run. `None` for the entries of table format 1, which only keep their recorded names valid.
    step: Option<&'static MigrationStep>,
}

impl MigratorEntry {
    fn target(&self, manager: &SchemaManager<'_>) -> Result<Target, DbErr> {
        Ok(Target { backend: Dialect::of(manager.get_database_backend())?.backend, tables: self.tables })
    }
}

impl MigrationName for MigratorEntry {
    fn name(&self) -> &str {
        &self.name
    }
}

// The trait is declared with the lifetime elided, and async_trait needs the same here.
#[allow(elided_lifetimes_in_paths)]
#[async_trait::async_trait]
impl MigrationTrait for MigratorEntry {
    async fn up(&self, manager: &SchemaManager) -> Result<(), DbErr> {
        let target = self.target(manager)?;
        let mut blocks = refuse_unknown(target);
        blocks.extend(self.step.map_or_default(|step| step.blocks(target)));
        run_locked(manager, target, &blocks).await
    }

    async fn down(&self, manager: &SchemaManager) -> Result<(), DbErr> {
        let Some(step) = self.step else { return Ok(()) };
        let target = self.target(manager)?;
        run_locked(manager, target, &step.down.blocks(target)).await
    }
}

/// Runs script blocks under the migration lock, in the `Migrator`'s transaction if it has one.
async fn run_locked(manager: &SchemaManager<'_>, target: Target, blocks: &[Block]) -> Result<(), DbErr> {
    let tx = match manager.get_connection() {
        SchemaManagerConnection::Connection(db) => {
            let tx = begin_locked(db).await?;
            let result = run(&tx, target, blocks).await;
            return end_locked(tx, result).await;
        }
        SchemaManagerConnection::Transaction(tx) => tx,
        SchemaManagerConnection::OwnedTransaction(tx) => tx,
    };
    lock(tx).await?;
    let result = run(tx, target, blocks).await;
    result.and(unlock(tx).await)
}
