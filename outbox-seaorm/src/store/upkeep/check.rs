//! Checks that the tables exist and have all columns of this version, and that events can be delivered from them.

use crate::{
    migration::{repair, required_columns},
    setup::{self, SetupResult},
    sql::{Fault, fault},
    store::{SeaOrmStore, convert::store_error, id_order::check_ids},
};
use outbox_core::{OutboxTools, RiskSeverity, SetupRisk, StoreError, StoreErrorKind, spi::log};
use sea_orm::{ConnectionTrait, DbErr, Statement};
use std::sync::atomic::{AtomicBool, Ordering};

pub(in crate::store) async fn check(store: &SeaOrmStore) -> Result<(), StoreError> {
    if let Err(error) = probe_all(store).await {
        if fault(&error) != Fault::Unavailable {
            probe_each_table(store).await?;
        }
        // Each table could be read, so a schema error means that a migration has finished meanwhile.
        if fault(&error) != Fault::Schema {
            return Err(store_error("check the outbox's tables", error));
        }
    }
    let isolation = isolation(store).await.map_err(|error| store_error("read the isolation level", error))?;
    if let Some(isolation) = isolation {
        let is_read_committed = isolation.to_ascii_uppercase().replace('-', " ") == "READ COMMITTED";
        store.is_read_committed.store(is_read_committed, Ordering::Relaxed);
    }
    Ok(())
}

/// Checks with one query that all required tables and columns exist.
async fn probe_all(store: &SeaOrmStore) -> Result<(), DbErr> {
    let one = |(n, (table, columns))| {
        format!(
            "SELECT 1 AS one FROM (SELECT {columns} FROM {} WHERE 1 = 0) AS t{n}",
            store.names.qualified(table)
        )
    };
    let tables: Vec<_> = required_columns().into_iter().enumerate().map(one).collect();
    // PostgreSQL needs longer to plan a join of ten tables than the rest of a start takes.
    probe(store, "1", &format!("({}) AS probed", tables.join(" UNION ALL "))).await
}

/// Queries the tables one by one, and returns an error that names the first missing or outdated table.
async fn probe_each_table(store: &SeaOrmStore) -> Result<(), StoreError> {
    for (table, columns) in required_columns() {
        let table = store.names.qualified(table);
        probe(store, "1", &table).await.map_err(|error| table_error(error, &table, "is missing"))?;
        probe(store, &columns, &table)
            .await
            .map_err(|error| table_error(error, &table, "is older than this version"))?;
    }
    Ok(())
}

/// The results of a store's earlier checks of the database setup.
#[derive(Debug, Default)]
pub(in crate::store) struct SetupState {
    /// Whether a check has allowed a relay to start. Later checks then skip the slow queries.
    has_passed: AtomicBool,
    pub(super) is_skipped_check_logged: AtomicBool,
}

/// Repairs what other tools have done to the tables, and fails if events can't be delivered from them. Milder risks are left to
/// [`find`](super::risks::find), whose caller knows which are accepted.
pub(in crate::store) async fn check_setup(store: &SeaOrmStore) -> Result<(), StoreError> {
    let is_first = !store.setup.has_passed.load(Ordering::Relaxed);
    let failed = |error| store_error("check the setup", error);
    let risks = problems(store, is_first).await.map_err(failed)?;
    let error = |kind, risk: &SetupRisk| {
        let text = risk.to_string().replace("outbox migrate up", &store.command("migrate up"));
        Err(StoreError::new(kind, text))
    };
    if let Some(risk) = risks.iter().find(|risk| risk.severity() == RiskSeverity::Fatal) {
        return error(StoreErrorKind::Setup, risk);
    }
    if is_first {
        crate::store::control::archive::require(store).await?;
    }
    store.setup.has_passed.store(true, Ordering::Relaxed);
    for risk in &risks {
        if setup::hides_all_events(&store.check_target(), risk).await.map_err(failed)? {
            return error(StoreErrorKind::Denied, risk);
        }
    }
    Ok(())
}

async fn problems(store: &SeaOrmStore, is_first: bool) -> SetupResult {
    let target = store.check_target();
    let had_wrong_ids = store.ids.are_wrong();
    let mut ids = check_ids(store).await;
    // The repair can wait for a lock. So a running relay first reports wrong ids, and repairs them the next time.
    let is_new_problem = store.ids.are_wrong() && !had_wrong_ids;
    let has_all_rows = matches!(setup::lacks_rows(&target).await, Ok(false));
    let is_intact = has_all_rows && ids.as_ref().is_ok_and(|ids| !ids.needs_repair);
    let mut repaired = Ok(());
    if !is_intact && (is_first || !is_new_problem) {
        repaired = Box::pin(repair(store.connection(), &store.db, target.tables)).await;
        if store.ids.are_wrong() || ids.as_ref().is_ok_and(|ids| ids.needs_repair) {
            ids = check_ids(store).await;
        }
    }
    // Row-level security comes first, because it can hide the rows that the other checks count.
    let mut results = vec![setup::row_security(&target, false).await, repaired.map(|()| Vec::new())];
    if !has_all_rows {
        results.push(setup::lanes(&target).await);
    }
    results.push(ids.map(|ids| ids.behind));
    if is_first {
        results.push(setup::unique_index(&target).await);
    }
    let mut problems = Vec::new();
    for result in results {
        match result {
            Ok(found) => problems.extend(found),
            Err(error) if fault(&error) == Fault::Unavailable => return Err(error),
            // The login lacks a privilege, or the server a catalogue. The doctor lists such checks.
            Err(error) => log!(debug, %error, "a check of the setup was skipped"),
        }
    }
    Ok(problems)
}

/// Returns the isolation level of statements outside a transaction; `None` on SQLite.
pub(crate) async fn isolation(store: &SeaOrmStore) -> Result<Option<String>, DbErr> {
    let Some(sql) = store.dialect.isolation else { return Ok(None) };
    let row = store.db.query_one_raw(Statement::from_string(store.dialect.backend, sql)).await?;
    row.map(|row| row.try_get_by_index(store.dialect.isolation_column)).transpose()
}

async fn probe(store: &SeaOrmStore, columns: &str, table: &str) -> Result<(), DbErr> {
    let sql = format!("SELECT {columns} FROM {table} WHERE 1 = 0");
    store.db.query_all_raw(Statement::from_string(store.dialect.backend, sql)).await.map(drop)
}

fn table_error(error: DbErr, table: &str, problem: &str) -> StoreError {
    if fault(&error) != Fault::Schema {
        return store_error("check the outbox's tables", error);
    }
    let message = format!(
        "table {table} {problem}: run the outbox's migrations, by adding `outbox_seaorm::migrations()` to your Migrator or calling `outbox_seaorm::migrate`"
    );
    StoreError::new(StoreErrorKind::Setup, message).with_source(error)
}
