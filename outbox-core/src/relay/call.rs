//! Step 5: calls handlers. The same code serves a single row, a batch, and the rows of a key that are published
//! together.
//!
//! [`call`] lists the steps of one call. Those before [`invoke`] wait until the handler may run, or end the call as
//! [`NotCalled`]. Their order matters: a row waits for its tenant before it takes a slot that other rows could use, and
//! takes a rate permit only when nothing else can reject it.
//!
//! * The handler's *gate* has its pauses, its circuit breakers and the limits of its tenants. A [`Ticket`] is the state
//!   of one call in that gate.
//! * A *slot* is one unit of the relay's `concurrency`. A row keeps its slot for all its handlers.
//! * A row *begins* when the relay starts to renew its lease. Until then, it waits only until `begin_by`, so that it can
//!   be released while the lease still holds.
//! * A *direct call* gives an event to an independent handler before it has a delivery (module `direct`).
//! * A *verdict* is the report of a call's transaction on its rollback. It can reclassify the failure (`handler::Verdict`).
//! * To *dispatch* a row is to finish it for all handlers. With a `Dispatch`, a direct batch's transaction writes that mark itself.
//! * The *plan* determines which events a relay claims, and which handlers get a delivery instead of a call (`peers::Plan`).
//!
//! Nothing here changes the stored row. Results are recorded in the [`Row`], from which the module `run` decides its next
//! state. The parent module lists the steps before and after this one.

mod batch;

use super::{
    gate::{CountedRows, Gate, Slot, Slots, Ticket},
    log::log_unanswered_call,
    once::{self, Next},
    rate_limit::take_permit,
    row::{OwnedRow, Row},
    shared::RelayShared,
    span::{call_span, end_span},
};
use crate::{
    handler::{catch_panic, run_handler},
    observe::Observed,
    router::{Entry, age_limit::AgeBudget},
    row::last_error::mark_tenant,
    row::{ErrorClass, Failure},
};
use std::{sync::Arc, time::Duration};
use tokio::{sync::SemaphorePermit, time::Instant};
use tracing::Instrument;

/// Calls the handlers of a row one after the other, or the one handler of a batch. If one fails, the others still run.
///
/// Each result is recorded in its row immediately, so that it survives if the task is aborted. The rows of a batch may
/// be left without a result.
pub(super) async fn call_handlers(shared: &RelayShared, rows: &mut [OwnedRow]) {
    let first = rows[0].row.clone();
    let mut slot = None;
    for handler in &first.task.handlers {
        if call(shared, *handler, rows, &mut slot).await == Err(NotCalled::Abandoned) {
            if let [single] = rows {
                single.skip_remaining_handlers();
            }
            break;
        }
    }
    first.check_calls(shared).await;
}

/// Calls one handler with `rows`. The acquired slot is left in `slot` for the row's later handlers.
async fn call(
    shared: &RelayShared,
    handler: usize,
    rows: &mut [OwnedRow],
    slot: &mut Option<Slot>,
) -> Result<(), NotCalled> {
    let mut pending = PendingCall::new(shared, handler, rows);
    let _counted = pending.count_rows();
    pending.check_expiry()?;
    pending.identify_tenant()?;
    pending.wait_for_turn().await?;
    pending.take_slot(slot).await?;
    pending.begin_rows()?;
    let _running = pending.wait_for_max_running().await?;
    pending.read_age_budget().await;
    pending.check_pauses_and_circuit()?;
    pending.take_rate_permit().await?;

    let started = Instant::now();
    let outcomes = invoke(shared, handler, &mut pending.ticket, pending.rows).await;
    finish(shared, handler, &pending.ticket, outcomes, started.elapsed());
    Ok(())
}

/// The reason why a call ended before its handler ran.
#[derive(PartialEq)]
enum NotCalled {
    /// This handler can't have the rows now, for example because it is paused. A row's other handlers still run.
    Rejected,
    /// The relay stops, or the rows got no slot or permit in time. A row's remaining handlers don't run either.
    Abandoned,
}

/// A call whose handler hasn't started yet. Its methods are the steps of [`call`], in their order.
struct PendingCall<'a> {
    shared: &'a RelayShared,
    handler: usize,
    entry: &'a Entry,
    gate: &'a Gate,
    rows: &'a mut [OwnedRow],
    ticket: Ticket,
    slots: Arc<Slots>,
    first: Arc<Row>,
}

impl<'a> PendingCall<'a> {
    fn new(shared: &'a RelayShared, handler: usize, rows: &'a mut [OwnedRow]) -> Self {
        Self {
            shared,
            handler,
            entry: shared.router.entry(handler),
            gate: shared.gates.get(handler),
            first: rows[0].row.clone(),
            slots: rows[0].slots.clone(),
            ticket: Ticket::new(rows[0].take_role(handler), is_batch(rows)),
            rows,
        }
    }

    /// Counts the rows towards the handler's pace, until the guard is dropped.
    fn count_rows(&self) -> Option<CountedRows<'a>> {
        let are_deliveries = self.first.task.claimed.id.is_delivery();
        self.shared.gates.measures_pace().then(|| self.gate.pace.count(self.rows.len(), are_deliveries))
    }

    /// Rejects an expired row, which has started only so that a handler can finish its step.
    fn check_expiry(&self) -> Result<(), NotCalled> {
        if self.first.task.claimed.is_too_late() && !self.entry.has_step {
            return Err(self.reject(once::too_late()));
        }
        Ok(())
    }

    /// Runs the handler's `circuit_by` function, if it has one. A panic in that function fails the row.
    fn identify_tenant(&mut self) -> Result<(), NotCalled> {
        let Some(tenant_of) = &self.entry.tenant_of else { return Ok(()) };
        let tenant = catch_panic(|| tenant_of(&self.rows[0].message(self.shared, self.entry)))
            .map_err(|panic| self.reject(panic))?;
        self.ticket.set_tenant(tenant);
        Ok(())
    }

    /// Waits until the probes of an open circuit have ended, and until the tenant is below its concurrency limit.
    async fn wait_for_turn(&mut self) -> Result<(), NotCalled> {
        let turn = self.gate.wait_for_turn(&mut self.ticket).await;
        turn.map_err(|failure| self.reject(with_tenant(failure, self.entry, &self.ticket)))
    }

    /// Takes a slot, unless the row has one already, or the handler needs none because it only waits for a destination.
    async fn take_slot(&self, slot: &mut Option<Slot>) -> Result<(), NotCalled> {
        if self.entry.takes_slot && slot.is_none() {
            let has_results = !self.first.results().reports.is_empty();
            let deadline = if has_results { in_half_a_lease(self.shared) } else { self.rows[0].begin_by };
            *slot = Some(self.slots.take(self.first.group, deadline).await.ok_or(NotCalled::Abandoned)?);
        }
        Ok(())
    }

    /// Starts to renew the leases, unless one has ended, the relay stops, or an earlier mark of the run was lost.
    fn begin_rows(&mut self) -> Result<(), NotCalled> {
        self.rows.iter_mut().all(|row| row.begin(self.shared)).ok_or(NotCalled::Abandoned)
    }

    /// Waits until the handler has fewer calls than its `max_running`. The call counts until the permit is dropped.
    async fn wait_for_max_running(&self) -> Result<Option<SemaphorePermit<'a>>, NotCalled> {
        let Some((_, running)) = &self.entry.running else { return Ok(None) };
        let deadline = in_half_a_lease(self.shared);
        // `acquire` fails only on a closed semaphore, and this one is never closed.
        self.slots.wait(deadline, running.acquire()).await.map(Result::ok).ok_or(NotCalled::Abandoned)
    }

    /// Notes in the ticket how much longer the event may be retried, if the handler limits the age of its events.
    async fn read_age_budget(&mut self) {
        let Some(age_limit) = self.entry.age_limit else { return };
        let message = self.rows[0].message(self.shared, self.entry);
        self.ticket.age_budget = Some(Box::pin(age_limit.left(&*self.shared.store, &message)).await);
    }

    /// Postpones a single row if a pause or an open circuit prevents the call. The rows of a batch get no result.
    fn check_pauses_and_circuit(&mut self) -> Result<(), NotCalled> {
        let claimed = self.rows.iter().map(|owned| &*owned.row.task.claimed);
        let Err(failure) = self.gate.admit(&mut self.ticket, &self.first.task.claimed, claimed) else {
            return Ok(());
        };
        if let [single] = &*self.rows {
            report(self.shared, self.handler, &self.ticket, single, Err(failure));
        }
        Err(NotCalled::Rejected)
    }

    /// Takes a permit of the handler's rate limit from the store, if it has such a limit.
    async fn take_rate_permit(&self) -> Result<(), NotCalled> {
        if self.entry.rate.is_some() && !Box::pin(take_permit(self.shared, self.handler)).await {
            return Err(NotCalled::Abandoned);
        }
        Ok(())
    }

    /// Records `failure` as the handler's result for the first row.
    fn reject(&self, failure: Failure) -> NotCalled {
        self.first.report(Some(&self.entry.id), Err(failure));
        NotCalled::Rejected
    }
}

/// Returns the deadline of a wait that starts now, for a row whose lease is being renewed.
fn in_half_a_lease(shared: &RelayShared) -> std::time::Instant {
    crate::clock::now() + shared.config.lease / 2
}

/// Records the results of a handler call in its rows, notifies the observers, and tracks slow calls.
fn finish(shared: &RelayShared, handler: usize, ticket: &Ticket, outcomes: Outcomes<'_>, took: Duration) {
    let entry = shared.router.entry(handler);
    if entry.allows_direct_calls() {
        let is_ok = outcomes.first().is_some_and(|(_, result)| result.is_ok());
        shared.gates.get(handler).pace.record_call(&entry.id, took, is_ok);
    }

    for (owned, result) in outcomes {
        observe(shared, &entry.id, owned, took, &result);
        report(shared, handler, ticket, owned, result);
        owned.row.results().record_if_unavailable();
    }
}

/// Notifies the observers that a handler was called for a row.
fn observe(
    shared: &RelayShared,
    handler: &str,
    owned: &OwnedRow,
    took: Duration,
    result: &Result<(), Failure>,
) {
    let result = result.as_ref().map_err(|failure| failure.class).copied();
    shared.observers.notify(&Observed::Handled { handler, row: &owned.row.task.claimed, took, result });
}

/// Whether the rows are handled as a batch, whose failure can't be attributed to one row.
fn is_batch(rows: &[OwnedRow]) -> bool {
    rows.len() > 1
}

/// Rows of a call with their results.
type Outcomes<'a> = Vec<(&'a OwnedRow, Result<(), Failure>)>;

/// Calls a handler after the checks for pauses and open circuits, and records the result in its circuit breaker.
async fn invoke<'a>(
    shared: &RelayShared,
    handler: usize,
    ticket: &mut Ticket,
    rows: &'a mut [OwnedRow],
) -> Outcomes<'a> {
    let entry = shared.router.entry(handler);
    let gate = shared.gates.get(handler);
    if is_batch(rows) {
        return Box::pin(batch::invoke(shared, handler, ticket, rows)).await;
    }

    let owned = &rows[0];
    let row = &rows[0].row.task.claimed;
    let message = owned.message(shared, entry);
    owned.row.results().is_calling = true;
    let span = call_span(entry, row);
    let (mut result, next) = if entry.has_step {
        Box::pin(once::attempt(shared, entry, &message).instrument(span.clone())).await
    } else {
        let batch = entry.batch_size.map(|_| [message.clone()].into());
        let call = shared.new_call(entry, message, batch);
        (run_handler(&*entry.run, call).instrument(span.clone()).await, Next::Ordinary)
    };
    end_span(span, &result);

    // An open circuit would end the tenant's other old events without a call, so this failure alone must not open it.
    if let Err(failure) = &mut result
        && failure.class == ErrorClass::Unavailable
        && ticket.age_budget.is_some_and(AgeBudget::is_over)
    {
        failure.class = ErrorClass::Transient;
    }
    if next == Next::Postponed {
        gate.record_no_call(ticket);
    } else {
        gate.record(ticket, row, &mut result);
    }
    if matches!(next, Next::Uncertain(_)) {
        gate.stop_early_probes();
    }
    if let (Next::Ask, Err(Failure { class, error, .. })) = (next, &result) {
        log_unanswered_call(row, &entry.id, *class, error);
    }
    vec![(owned, result.map_err(|failure| next.apply(failure)))]
}

/// Records in a row the result of a handler call, or the reason why a pause or an open circuit prevented the call.
fn report(
    shared: &RelayShared,
    handler: usize,
    ticket: &Ticket,
    owned: &OwnedRow,
    result: Result<(), Failure>,
) {
    let entry = shared.router.entry(handler);
    let result = result.map_err(|failure| match ticket.age_budget {
        Some(age_budget) => age_budget.apply(failure),
        None => failure,
    });
    if result.as_ref().is_err_and(|failure| failure.class.uses_no_attempt() && !failure.only_this_event) {
        owned.row.results().awaited.push(ticket.awaited(handler));
    }
    owned.row.report(Some(&entry.id), result.map_err(|failure| with_tenant(failure, entry, ticket)));
}

/// Names the tenant in the error, so that operators can count and list its events.
fn with_tenant(mut failure: Failure, entry: &Entry, ticket: &Ticket) -> Failure {
    if let Some(tenant) = ticket.tenant() {
        mark_tenant(&mut failure.error, failure.class, &entry.id, tenant);
    }
    failure
}
