//! Finds problems of an outbox, with the command that fixes each. [`OutboxTools::examine`] runs the checks.
//!
//! The checks in this module work with each store. The codes of the findings are listed in `docs/cli.md`.

mod backfills;
mod catch_ups;
mod delivery;
mod finding;
mod handlers;
mod leases;
mod problems;
mod programs;
mod queue;
mod received;
mod relays;
mod schedules;
mod text;
mod unhandled;

pub use finding::{Diagnosis, DoctorOptions, Finding, Severity, SkippedCheck, Subject};
pub use leases::ExpiredLease;
pub use problems::{AffectedRows, DeliveryProblems, LateRows};
pub use received::check_received;
pub use text::{no_aggregate_index, purge_behind, time};
pub use unhandled::UnhandledEvents;

use super::OutboxTools;
use crate::store::StoreError;
use chrono::{DateTime, Utc};
use std::{any::Any, error::Error};

/// The reason why a check didn't run.
#[derive(Debug)]
pub struct CheckFailed(pub String);

impl<E: Error + 'static> From<E> for CheckFailed {
    fn from(error: E) -> Self {
        let is_explained = (&error as &dyn Any).is::<StoreError>();
        Self(if is_explained {
            error.to_string()
        } else {
            format!("the database returned an error: {error}")
        })
    }
}

/// The result of one check.
pub type CheckResult = Result<Vec<Finding>, CheckFailed>;

/// The input of every check.
#[derive(Debug)]
pub struct Context<'a, S> {
    /// The store to examine.
    pub store: &'a S,
    /// The thresholds above which problems are reported.
    pub options: &'a DoctorOptions,
    /// The time of the examination (database clock).
    pub at: DateTime<Utc>,
}

/// Checks the relays, the pauses, and the rows that aren't delivered.
pub async fn check_delivery(cx: &Context<'_, impl OutboxTools>, diagnosis: &mut Diagnosis) {
    relays::check(cx, diagnosis).await;
    delivery::check(cx, diagnosis).await;
    diagnosis.add("schedules", schedules::check(cx).await);
}

/// Reports catch-ups (jobs that deliver past events to one handler) that are stalled, or that wait for ordering keys
/// which relays are handling, and received events that need a catch-up.
pub async fn check_catch_ups(cx: &Context<'_, impl OutboxTools>, diagnosis: &mut Diagnosis) {
    diagnosis.add("catch-ups", catch_ups::unfinished(cx).await);
    diagnosis.add("events without a handler", unhandled::missed(cx).await);
}

/// Reports backfills that have left out rows, are blocked, or have no process.
pub async fn check_backfills(cx: &Context<'_, impl OutboxTools>, diagnosis: &mut Diagnosis) {
    let control = cx.store.control().await;
    let findings = control
        .map(|control| control.backfills.iter().flat_map(|run| backfills::findings(cx, run)).collect());
    diagnosis.add("backfills", findings.map_err(CheckFailed::from));
}
