//! Finds problems of an outbox, with the command that fixes each. [`OutboxTools::examine`] runs the checks.
//!
//! The checks in this module work with each store. The codes of the findings are listed in `docs/cli.md`.

mod catch_ups;
mod delivery;
mod finding;
mod handlers;
mod leases;
mod queue;
mod relays;
mod text;

pub use finding::{Diagnosis, DoctorOptions, Finding, Severity, SkippedCheck, Subject};
pub use leases::ExpiredLease;
#[doc(hidden)]
pub use text::{purge_behind, span, time};

use super::OutboxTools;
use crate::store::StoreError;
use chrono::{DateTime, Utc};
use std::{any::Any, error::Error};

/// For stores: the reason why a check didn't run.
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

/// For stores: the result of one check.
pub type CheckResult = Result<Vec<Finding>, CheckFailed>;

/// For stores: the input of every check.
#[derive(Debug)]
pub struct Context<'a, S> {
    /// The store.
    pub store: &'a S,
    /// The limits.
    pub options: &'a DoctorOptions,
    /// The database's clock.
    pub at: DateTime<Utc>,
}

/// For stores: checks the relays, the pauses, and the rows that aren't delivered.
pub async fn check_delivery(cx: &Context<'_, impl OutboxTools>, diagnosis: &mut Diagnosis) {
    relays::check(cx, diagnosis).await;
    delivery::check(cx, diagnosis).await;
}

/// For stores: finds catch-ups that don't end.
pub async fn check_catch_ups(cx: &Context<'_, impl OutboxTools>, diagnosis: &mut Diagnosis) {
    diagnosis.add("catch-ups", catch_ups::unfinished(cx).await);
}
