//! Applies the migrations without a `Migrator`.

use super::{
    exclusive::{begin_locked, end_locked, while_busy},
    format::{has_columns, refuse_unknown, required_columns},
    repair::repair,
    run::{holds, run},
    script::Target,
    status::{create_records, is_recorded, readable_states, record},
    steps::{MigrationStep, STEPS},
};
use crate::{
    setup::{CheckTarget, is_only_in_later_schema},
    sql::{
        Fault,
        access::{Access, access},
        fault,
    },
};
use outbox_core::spi::log;
use sea_orm::{ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbBackend, DbErr};

pub(super) async fn migrate(db: &DatabaseConnection, target: Target) -> Result<(), DbErr> {
    // Without a write-ahead log, reads and commits wait for other processes too.
    while_busy(db, || try_to_migrate(db, target)).await
}

async fn try_to_migrate(db: &DatabaseConnection, target: Target) -> Result<(), DbErr> {
    let states = readable_states(db, target).await.unwrap_or_default();
    let was_recorded = |index: usize| states.get(index).is_some_and(|state| state.recorded_in.is_some());
    let are_recorded = (0..STEPS.len()).all(was_recorded);
    // A login that only saves may neither check nor repair the tables.
    let (schema, outbox) = (target.tables.schema_name(), target.tables.raw("outbox"));
    let only_saves = are_recorded && access(db, schema, &outbox, "payload").await? == Access::Denied;
    let is_applied = are_recorded
        && (only_saves || !lacks_columns(db, target).await?)
        && !is_only_in_later_schema(&CheckTarget { db, tables: target.tables }).await?;
    if !is_applied {
        // Each migration has its own transaction, so that none keeps a table locked while the next one waits.
        for (index, step) in STEPS.iter().enumerate() {
            let tx = begin_locked(db).await?;
            let result = apply(&tx, target, step, was_recorded(index)).await;
            end_locked(tx, result).await?;
        }
    } else if only_saves {
        return Ok(());
    }
    repair(db, db, target.tables).await
}

/// Whether a required table or column is missing. Needs no migration lock and no privileges: columns that the login may
/// not read count as present.
async fn lacks_columns(db: &DatabaseConnection, target: Target) -> Result<bool, DbErr> {
    let names = target.tables.for_backend(target.backend);
    for (table, columns) in required_columns() {
        let table = names.qualified(table);
        match db.execute_unprepared(&format!("SELECT {columns} FROM {table} WHERE 1 = 0")).await {
            Err(error) if fault(&error) == Fault::Schema => return Ok(true),
            Err(error) if fault(&error) != Fault::Denied => return Err(error),
            _ => {}
        }
    }
    Ok(false)
}

async fn apply(
    tx: &DatabaseTransaction,
    target: Target,
    step: &MigrationStep,
    was_recorded: bool,
) -> Result<(), DbErr> {
    if target.backend == DbBackend::Postgres {
        // The log would have a message for everything that exists already.
        tx.execute_unprepared("SET LOCAL client_min_messages TO warning").await?;
    }
    run(tx, target, &refuse_unknown(target)).await?;
    tx.execute_unprepared(&create_records(target)).await?;
    // Another process may have applied it while this one waited for the lock.
    let is_recorded = was_recorded || holds(tx, &is_recorded(target, step)).await?;
    if is_recorded && holds(tx, &target.fill(&has_columns(step))).await? {
        return Ok(());
    }
    log!(info, migration = step.name(target.tables), "applying a migration of the outbox");
    run(tx, target, &step.blocks(target)).await?;
    tx.execute_unprepared(&record(target, step)).await.map(drop)
}
