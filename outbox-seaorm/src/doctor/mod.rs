//! Finds problems of an outbox, with the command that fixes each.
//!
//! ```
//! use outbox_seaorm::{SeaOrmStore, doctor::{self, DoctorOptions}};
//!
//! # async fn report(db: sea_orm::DatabaseConnection) -> Result<(), outbox_core::StoreError> {
//! let diagnosis = doctor::examine(&SeaOrmStore::new(db), &DoctorOptions::default()).await?;
//! for finding in &diagnosis.findings {
//!     println!("{} {}: {} ({}). {}", finding.severity, finding.code, finding.what, finding.why, finding.fix);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! The codes are listed in `docs/cli.md`.

mod connections;
mod erased;
mod locks;
mod server;
mod setup;
mod tables;
mod tools;

pub use outbox_core::doctor::{Diagnosis, DoctorOptions, Finding, Severity, SkippedCheck, Subject};

use crate::store::{SeaOrmStore, clock::clock, convert::store_error};
use outbox_core::{
    OutboxStore, StoreError, StoreErrorKind,
    spi::doctor::{
        CheckFailed, CheckResult, check_backfills, check_catch_ups, check_delivery, check_received,
    },
};

type SqlDoctorContext<'a> = outbox_core::spi::doctor::Context<'a, SeaOrmStore>;

/// Checks an outbox for all known problems.
///
/// It changes no row. If a session is idle with locks, it locks waiting rows for a moment, to find those that are held. On
/// SQLite it takes the write lock for a moment, to check that it is free, and runs a checkpoint of the write-ahead log. Checks
/// for which this login lacks privileges are listed in [`Diagnosis::skipped`]; the others still run.
///
/// # Errors
///
/// If the database is unreachable.
pub async fn examine(store: &SeaOrmStore, options: &DoctorOptions) -> Result<Diagnosis, StoreError> {
    let tables = store.check().await;
    let at = server::local_time();
    let mut diagnosis = Diagnosis::new(at);
    if let Some(pooler) = tables.as_ref().err().and_then(server::pooler) {
        diagnosis.add("the connection", Ok(vec![pooler]));
        return Ok(diagnosis);
    }
    let clock = clock(store).await;
    let at = clock.map_err(|error| store_error("examine the outbox", error))?;
    diagnosis.at = at;
    let cx = SqlDoctorContext { store, options, at };
    server::check(&cx, &mut diagnosis).await;
    setup::check(&cx, tables.is_ok(), &mut diagnosis).await;
    if let Err(error) = tables {
        if error.kind() != StoreErrorKind::Setup {
            return Err(error);
        }
        diagnosis.add("the tables", Ok(vec![tables::missing(&cx, &error).await]));
        diagnosis.sort();
        return Ok(diagnosis);
    }
    tables::check(&cx, &mut diagnosis).await;
    // This check needs the same privileges as the check for long transactions, which is already reported if skipped.
    let sees_sessions = diagnosis.checked.contains(&server::LONG_TRANSACTIONS);
    if sees_sessions && let Some(sessions) = store.dialect.doctor.backend.sessions() {
        diagnosis.add("locked rows", locks::idle_sessions(&cx, sessions).await);
    }
    if let Some(sql) = &store.dialect.limits {
        diagnosis.add("connection limits", connections::limits(&cx, sql).await);
    }
    check_delivery(&cx, &mut diagnosis).await;
    diagnosis.add("deliveries of deleted events", erased::erased(&cx).await);
    check_catch_ups(&cx, &mut diagnosis).await;
    check_backfills(&cx, &mut diagnosis).await;
    if let Some(tables) = store.names.names().for_received_events() {
        check_received(&cx, &store.sibling(tables), &mut diagnosis).await;
    }
    diagnosis.sort();
    Ok(diagnosis)
}
