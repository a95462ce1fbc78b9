//! Opens and closes a circuit by the results of calls.

use super::{
    CircuitPolicy,
    circuit::Circuit,
    waits::{Wait, Waits},
};
use crate::{
    row::{ClaimedRow, ErrorClass, Failure, RowId},
    tuning::{CHUNK, HANDLER_OUTAGE},
};
use std::collections::BTreeSet;
use tokio::time::Instant;

/// What the last calls of a handler showed, or those for one of its tenants.
#[derive(Debug, Default)]
pub(super) struct Calls {
    /// Different rows whose calls failed since the last success, at most as many as open the circuit.
    pub(super) failed: BTreeSet<RowId>,
    pub(super) succeeded_at: Option<Instant>,
    pub(super) circuit: Option<Circuit>,
    /// Rows for which it was unavailable. They can be the reason themselves.
    pub(super) suspects: BTreeSet<RowId>,
    /// The text of the last failure.
    pub(super) error: String,
    pub(super) waits: Waits,
    /// Why the destination of the last call has refused its event, if no other one was accepted lately.
    pub(super) refusal: Option<String>,
}

impl Calls {
    /// Returns whether the handler was down, so that its failed events can be retried now.
    pub(super) fn succeeded(&mut self, id: &str, tenant: Option<&str>) -> bool {
        if self.circuit.take().is_some() {
            tracing::info!(handler = id, tenant, "the handler works again");
        }
        let succeeded_at = self.succeeded_at.replace(Instant::now());
        let has_failed = !std::mem::take(&mut self.failed).is_empty();
        succeeded_at.is_none_or(|earlier| has_failed && earlier.elapsed() >= HANDLER_OUTAGE)
    }

    pub(super) fn failed(
        &mut self,
        (id, tenant): (&str, Option<&str>),
        row: &ClaimedRow,
        failure: &mut Failure,
        policy: &CircuitPolicy,
    ) {
        if failure.class == ErrorClass::LeaseExpired {
            return self.circuit.iter_mut().for_each(Circuit::probe_cancelled);
        }
        failure.only_this_event |= self.is_own_fault(row.id, failure);
        // A handler that rejects an event works.
        if failure.class.is_final() || failure.only_this_event {
            self.failed.clear();
            self.circuit.take_if(|circuit| circuit.is_probing());
            if failure.only_this_event {
                if self.waits.is_news() {
                    tracing::warn!(
                        handler = id,
                        tenant,
                        error = failure.error,
                        "an event waits, and others continue"
                    );
                }
                *failure = self.waits.add(Wait::Destination { error: &failure.error, claims: row.claims });
            }
            return;
        }
        self.error.clone_from(&failure.error);
        let is_unavailable = failure.class == ErrorClass::Unavailable;
        // Each call that hangs keeps a slot from the other tenants.
        let is_down = is_unavailable || (tenant.is_some() && failure.class == ErrorClass::Timeout);
        // An event that has failed before can be the reason itself.
        let counts = row.attempts <= 1 || is_down;
        if counts && self.failed.len() < policy.failures as usize {
            self.failed.insert(row.id);
        }
        let requested = failure.retry_after.filter(|_| is_unavailable);
        match &mut self.circuit {
            Some(circuit) if !counts => circuit.probe_again(),
            // Calls that started before the circuit opened don't extend the pause.
            Some(circuit) if circuit.is_probing() => circuit.extend(policy, requested, fastrand::f64()),
            None if is_down || self.failed.len() >= policy.failures as usize => {
                tracing::warn!(
                    handler = id,
                    tenant,
                    events = self.failed.len(),
                    error = failure.error,
                    "the handler fails, so it is tried with one event at a time until it works again"
                );
                self.circuit = Some(Circuit::open(policy, requested, fastrand::f64()));
            }
            _ => {}
        }
        if let Some(circuit) = self.circuit.as_mut().filter(|_| is_unavailable) {
            circuit.is_unavailable = true;
            if self.suspects.len() >= CHUNK as usize {
                self.suspects.clear();
            }
            self.suspects.insert(row.id);
            failure.retry_after = Some(circuit.wait());
        }
    }

    /// Whether the handler is unavailable for a row once more, although it has just worked for another one.
    fn is_own_fault(&self, row: RowId, failure: &Failure) -> bool {
        let works =
            self.circuit.is_none() && self.succeeded_at.is_some_and(|at| at.elapsed() < HANDLER_OUTAGE);
        works
            && failure.class == ErrorClass::Unavailable
            && failure.retry_after.is_none()
            && self.suspects.contains(&row)
    }
}
