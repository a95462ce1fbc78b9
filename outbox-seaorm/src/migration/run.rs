//! Runs a migration without holding up the application.
//!
//! While a change of a table waits for an open transaction, all other statements on that table wait behind it. So a
//! migration soon gives up, lets them pass, and tries again.

use super::script::{Block, Instruction, Target};
use crate::sql::is_lock_conflict;
use outbox_core::spi::log;
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbBackend, DbErr, Statement, TransactionTrait};

/// The lock timeout of a migration, and the pause before its retry, in seconds. PostgreSQL needs one second to cancel a
/// blocking autovacuum.
pub(super) const LOCK_TIMEOUT_SECS: u32 = 2;
/// Maximum number of attempts of a migration that times out on locks. Together they take less time than other processes
/// wait for the migration lock on MySQL.
pub(super) const MAX_ATTEMPTS: u32 = 25;

/// Runs script blocks with a short lock timeout and retries. The caller must hold the migration lock.
pub(super) async fn run(tx: &DatabaseTransaction, target: Target, blocks: &[Block]) -> Result<(), DbErr> {
    let restore = change_settings(tx, target).await?;
    let result = retry(tx, target, blocks).await;
    for sql in restore {
        if let Err(error) = tx.execute_unprepared(&sql).await {
            return result.and(Err(error));
        }
    }
    result
}

/// Sets the session's timeouts for a migration. Returns the statements that restore them, because the application
/// reuses the connection.
async fn change_settings(tx: &DatabaseTransaction, target: Target) -> Result<Vec<String>, DbErr> {
    let mut restore = Vec::new();
    if target.backend == DbBackend::Postgres {
        for (name, value) in [("lock_timeout", LOCK_TIMEOUT_SECS * 1_000), ("statement_timeout", 0)] {
            let old = select(tx, &format!("current_setting('{name}')")).await?;
            tx.execute_unprepared(&format!("SET LOCAL {name} = {value}")).await?;
            restore.push(format!("SET LOCAL {name} = '{old}'"));
        }
    } else if target.backend == DbBackend::MySql {
        let (change, undo) = mysql_settings();
        tx.execute_unprepared(&change).await?;
        restore.push(undo);
    }
    Ok(restore)
}

/// Returns two MySQL statements: one configures the session for a migration, and the other restores the settings. Only
/// MariaDB executes their `/*M! … */` comments.
pub(super) fn mysql_settings() -> (String, String) {
    let change = format!(
        "SET @outbox_wait = @@lock_wait_timeout, lock_wait_timeout = {LOCK_TIMEOUT_SECS}, @outbox_safe = @@sql_safe_updates, sql_safe_updates = 0
    /*M! , @outbox_time = @@max_statement_time, max_statement_time = 0 */"
    );
    let undo = "SET lock_wait_timeout = @outbox_wait, sql_safe_updates = @outbox_safe /*M! , max_statement_time = @outbox_time */";
    (change, undo.to_owned())
}

async fn retry(tx: &DatabaseTransaction, target: Target, blocks: &[Block]) -> Result<(), DbErr> {
    let table = target.tables.outbox_table();
    // The server sleeps, because a `Migrator` can have any runtime.
    let sleep = if target.backend == DbBackend::Postgres { "SELECT pg_sleep" } else { "DO SLEEP" };
    for attempt in 1..=MAX_ATTEMPTS {
        match try_once(tx, target, blocks).await {
            Err(error) if is_lock_conflict(&error) => {
                log!(
                    warn,
                    table,
                    attempt,
                    "the migration waits for transactions that use the outbox's tables"
                );
                tx.execute_unprepared(&format!("{sleep}({LOCK_TIMEOUT_SECS})")).await?;
            }
            result => return result,
        }
    }
    Err(DbErr::Migration(format!(
        "cannot lock the tables of `{table}` in {MAX_ATTEMPTS} attempts; end the long transactions that `outbox doctor` lists, and migrate again"
    )))
}

async fn try_once(tx: &DatabaseTransaction, target: Target, blocks: &[Block]) -> Result<(), DbErr> {
    // MySQL commits each change of a table, which ends all savepoints.
    if target.backend == DbBackend::MySql {
        return execute(tx, blocks).await;
    }
    let savepoint = tx.begin().await?;
    match execute(&savepoint, blocks).await {
        Ok(()) => savepoint.commit().await,
        Err(error) => {
            // Releases the locks.
            drop(savepoint.rollback().await);
            Err(error)
        }
    }
}

async fn execute(tx: &DatabaseTransaction, blocks: &[Block]) -> Result<(), DbErr> {
    for block in blocks {
        if let Some(condition) = &block.condition
            && !holds(tx, condition).await?
        {
            continue;
        }
        for instruction in &block.instructions {
            match instruction {
                Instruction::Execute(sql) => tx.execute_unprepared(sql).await.map(drop)?,
                Instruction::Refuse { condition, message } => {
                    if holds(tx, condition).await? {
                        return Err(DbErr::Migration(message.clone()));
                    }
                }
            }
        }
    }
    Ok(())
}

pub(super) async fn holds(tx: &DatabaseTransaction, condition: &str) -> Result<bool, DbErr> {
    Ok(select(tx, &format!("CASE WHEN {condition} THEN 'yes' ELSE 'no' END")).await? == "yes")
}

async fn select(tx: &DatabaseTransaction, text: &str) -> Result<String, DbErr> {
    let statement =
        Statement::from_string(ConnectionTrait::get_database_backend(tx), format!("SELECT {text}"));
    let row = tx.query_one_raw(statement).await?;
    row.ok_or_else(|| DbErr::RecordNotFound(text.to_owned()))?.try_get_by_index(0)
}
