//! The circuit breaker: opens and closes a circuit according to the results of calls.
//!
//! A circuit opens after `CircuitPolicy::failures` different events have failed in a row. An `unavailable` error opens it
//! immediately, unless another event has succeeded in the last five seconds and the error has no `retry_after`. For five seconds
//! after a success, up to 1,000 rows that have waited can fail again without reopening the circuit.

use super::{
    circuit::{Circuit, Probe},
    waits::{Wait, Waits, circuit_failure},
};
use crate::{
    clock::circuit_time,
    origin::log,
    router::CircuitPolicy,
    row::{ClaimedRow, ErrorClass, Failure, NOT_CALLED, RowId},
    tuning::{MAX_REPEATED_FAILURES, OUTAGE_THRESHOLD},
};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::Instant;

/// The details of a finished handler call that a circuit breaker needs.
pub(super) struct EndedCall<'a> {
    pub(super) handler: &'a str,
    pub(super) tenant: Option<&'a str>,
    /// The row of the call, or the first row of a batch.
    pub(super) row: &'a ClaimedRow,
    pub(super) is_batch: bool,
    pub(super) probe: Option<Probe>,
}

/// The circuit breaker of a handler, or of one of its tenants.
#[derive(Debug, Default)]
pub(super) struct Breaker {
    /// The distinct rows that have failed since the last success. The set stops growing when the circuit opens.
    failed: BTreeSet<RowId>,
    /// The number of failed calls for postponed rows since the last success.
    repeated_failures: usize,
    pub(super) succeeded_at: Option<Instant>,
    pub(super) circuit: Option<Circuit>,
    /// The text of the last failure, for health reports. It can contain data of the failed event, so it must not be
    /// stored in any other row.
    pub(super) error: String,
    /// The row of the last failure, unless that was a batch.
    failed_row: Option<RowId>,
    pub(super) waits: Waits,
    /// Whether the circuit opens without a warning, because another breaker has logged the same outage.
    pub(super) is_silent: bool,
}

impl Breaker {
    /// Creates a closed breaker that behaves as if a call had just succeeded.
    pub(super) fn working() -> Self {
        Self { succeeded_at: Some(circuit_time()), ..Self::default() }
    }

    /// Records a success, and closes the circuit. Returns whether the handler may have been down, so that its failed
    /// events should be retried now.
    pub(super) fn record_success(&mut self, call: &EndedCall<'_>) -> bool {
        if self.circuit.take().is_some() {
            log!(info, handler = call.handler, tenant = call.tenant, "the handler works again");
        }
        let succeeded_at = self.succeeded_at.replace(circuit_time());
        let has_failed = !std::mem::take(&mut self.failed).is_empty();
        self.repeated_failures = 0;
        succeeded_at.is_none_or(|earlier| has_failed && circuit_time() - earlier >= OUTAGE_THRESHOLD)
    }

    /// Records a failure, which can open the circuit. If the row has to wait without using an attempt, sets
    /// `failure.retry_after`.
    pub(super) fn record_failure(
        &mut self,
        call: &EndedCall<'_>,
        failure: &mut Failure,
        policy: &CircuitPolicy,
    ) {
        if failure.class == ErrorClass::LeaseExpired {
            return;
        }
        // A handler that rejects one event isn't down.
        if failure.class.is_final() || failure.only_this_event {
            self.failed.clear();
            if call.probe.is_some() {
                self.circuit = None;
            }
            if failure.only_this_event {
                self.postpone_event(call, failure);
            }
            return;
        }
        self.error.clone_from(&failure.error);
        self.failed_row = (!call.is_batch).then_some(call.row.id);
        if self.circuit.is_none() && self.count_towards_outage(call, failure, policy) {
            if !self.is_silent {
                self.log_open_circuit(call.handler, call.tenant);
            }
            self.circuit = Some(Circuit::open(*policy));
        }
        let is_unavailable = failure.class == ErrorClass::Unavailable;
        let Some(circuit) = &mut self.circuit else {
            if is_unavailable {
                self.postpone_event(call, failure);
            }
            return;
        };
        // Calls that started before the circuit opened don't extend the pause.
        if let Some(probe) = &call.probe {
            circuit.probe_failed(probe);
        }
        if is_unavailable {
            circuit.hold(failure.retry_after.unwrap_or_default());
            let is_planned = call.probe.is_some() || call.tenant.is_some();
            failure.retry_after =
                Some(if is_planned { circuit.schedule_retry(call.row) } else { circuit.until_due() });
        }
    }

    pub(super) fn log_open_circuit(&self, handler: &str, tenant: Option<&str>) {
        log!(
            warn,
            handler,
            tenant,
            events = self.failed.len(),
            error = self.error,
            "the handler fails, so it is tried with one event at a time until it works again"
        );
    }

    /// Builds the failure for a row that the open circuit rejects. Only the row that failed last gets the handler's
    /// error text, which can contain data of that event. Other rows get a reference to that row.
    pub(super) fn reject(&self, row: RowId, wait: Duration) -> Failure {
        let open = format!("{NOT_CALLED}the circuit breaker is open because calls have failed");
        match self.failed_row {
            Some(failed) if failed == row => circuit_failure(&self.error, wait),
            Some(failed) => circuit_failure(&format!("{open}, most recently for row {failed}"), wait),
            None => circuit_failure(&open, wait),
        }
    }

    /// Counts a failure, and returns whether it opens the circuit.
    fn count_towards_outage(
        &mut self,
        call: &EndedCall<'_>,
        failure: &Failure,
        policy: &CircuitPolicy,
    ) -> bool {
        let is_timeout = failure.class == ErrorClass::Timeout;
        // If the handler has just worked for another event, this event is probably the reason.
        let has_just_worked = call.tenant.is_none()
            && !call.is_batch
            && self.succeeded_at.is_some_and(|at| circuit_time() - at < OUTAGE_THRESHOLD);
        let is_down = if failure.class == ErrorClass::Unavailable {
            !has_just_worked || failure.retry_after.is_some()
        } else {
            // One timeout is enough for a tenant, because each call that hangs takes a slot from the other tenants.
            is_timeout && call.tenant.is_some()
        };
        if !is_down {
            // An event that has failed before may itself be the cause.
            if call.row.attempts > 1 && !is_timeout {
                return false;
            }
            // After a success, all postponed rows are retried, including those that opened the circuit.
            if has_just_worked && !is_timeout && was_postponed(call.row) {
                self.repeated_failures += 1;
                return self.repeated_failures >= MAX_REPEATED_FAILURES;
            }
        }
        self.failed.insert(call.row.id);
        is_down || self.failed.len() >= policy.failures as usize
    }

    /// Postpones the row of a failed call without using an attempt, while other rows continue.
    fn postpone_event(&mut self, call: &EndedCall<'_>, failure: &mut Failure) {
        if self.waits.should_log() {
            let EndedCall { handler, tenant, .. } = call;
            log!(warn, handler, tenant, error = failure.error, "an event waits, and others continue");
        }
        *failure = self.waits.add(Wait::SingleEvent { error: &failure.error, claims: call.row.claims });
    }

    /// Forgets the retry times given to postponed rows, after all those rows were made due ahead of schedule.
    pub(super) fn reset_retry_schedules(&mut self) {
        self.waits.clear();
        self.circuit.iter_mut().for_each(Circuit::reset_retry_schedule);
    }
}

/// Whether a row was claimed before and put back without using an attempt. For a delivery, the count of claims includes
/// the claim of the original event.
pub(super) fn was_postponed(row: &ClaimedRow) -> bool {
    row.claims > i64::from(row.attempts) + i64::from(row.id.is_delivery())
}
