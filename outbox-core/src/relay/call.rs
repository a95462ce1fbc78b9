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
//!
//! Nothing here changes the stored row. Results are recorded in the [`Row`], from which the module `run` decides its next
//! state. The parent module lists the steps before and after this one.

use super::{
    gate::{Gate, Slot, Slots, Ticket},
    once::{AtMostOnceCall, uncertain},
    rate_limit::take_permit,
    row::{OwnedRow, Row},
    shared::RelayShared,
    span::{batch_span, call_span, end_span},
};
use crate::{
    handler::{Call, MessageContext, catch_panic, run_handler},
    observe::Observed,
    origin::log,
    router::{Entry, age_limit::AgeBudget},
    row::last_error::mark_tenant,
    row::{ErrorClass, Failure},
    tuning::SLOW_CALL_THRESHOLD,
};
use std::{
    collections::HashSet,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::{sync::SemaphorePermit, time::Instant};
use tracing::Instrument;

const BATCH_FAILED: &str = "a batch with this event has failed; the relay's log has the error";
const IN_A_BATCH: &str =
    "the batch can also have had later events of this key. They wait, and run again unless you skip them";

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
            return;
        }
    }
}

/// Calls one handler with `rows`. The acquired slot is left in `slot` for the row's later handlers.
async fn call(
    shared: &RelayShared,
    handler: usize,
    rows: &mut [OwnedRow],
    slot: &mut Option<Slot>,
) -> Result<(), NotCalled> {
    let mut pending = PendingCall::new(shared, handler, rows);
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
        if self.rows.iter_mut().all(|row| row.begin(self.shared)) {
            Ok(())
        } else {
            Err(NotCalled::Abandoned)
        }
    }

    /// Waits until the handler has fewer calls than its `max_running`. The call counts until the permit is dropped.
    async fn wait_for_max_running(&self) -> Result<Option<SemaphorePermit<'a>>, NotCalled> {
        let Some((_, running)) = &self.entry.running else { return Ok(None) };
        let deadline =
            if self.first.task.is_first_try { self.rows[0].begin_by } else { in_half_a_lease(self.shared) };
        // `acquire` fails only on a closed semaphore, and this one is never closed.
        self.slots.wait(deadline, running.acquire()).await.map(Result::ok).ok_or(NotCalled::Abandoned)
    }

    /// Notes in the ticket how much longer the event may be retried, if the handler limits the age of its events.
    async fn read_age_budget(&mut self) {
        let Some(age_limit) = self.entry.age_limit else { return };
        let RelayShared { store, now, .. } = self.shared;
        let message = self.rows[0].message(self.shared, self.entry);
        self.ticket.age_budget = Some(Box::pin(age_limit.left(&**store, &message, *now)).await);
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

/// Records the results of a handler call in its rows, notifies the observers, and tracks slow or failed calls.
fn finish(shared: &RelayShared, handler: usize, ticket: &Ticket, outcomes: Outcomes<'_>, took: Duration) {
    let entry = shared.router.entry(handler);
    let gate = shared.gates.get(handler);
    if entry.gets_first_tries {
        let is_good =
            took < SLOW_CALL_THRESHOLD && outcomes.first().is_some_and(|(_, result)| result.is_ok());
        if is_good {
            gate.degradation.record_good_call();
        } else {
            gate.degradation.record_bad_call(&entry.id);
        }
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

/// Whether the rows are handled as a batch, whose failure can't be attributed to one row. A first try is a batch even
/// with one row.
fn is_batch(rows: &[OwnedRow]) -> bool {
    rows.len() > 1 || rows[0].row.task.is_first_try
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
        return Box::pin(invoke_batch(shared, handler, ticket, rows)).await;
    }

    let owned = &rows[0];
    let row = &rows[0].row.task.claimed;
    let message = owned.message(shared, entry);
    owned.row.results().is_calling = true;
    let span = call_span(entry, row);
    let (mut result, is_uncertain) = if entry.is_once {
        Box::pin(AtMostOnceCall { shared, entry, message: &message }.call().instrument(span.clone())).await
    } else {
        let batch = entry.batch_size.map(|_| [message.clone()].into());
        let call = Call::new(entry.id.clone(), message, batch, shared.router.states().clone());
        (run_handler(&*entry.run, call).instrument(span.clone()).await, false)
    };
    end_span(span, &result);

    // An open circuit would end the tenant's other old events without a call, so this failure alone must not open it.
    if let Err(failure) = &mut result
        && failure.class == ErrorClass::Unavailable
        && ticket.age_budget.is_some_and(AgeBudget::is_over)
    {
        failure.class = ErrorClass::Transient;
    }
    gate.record(ticket, row, &mut result);
    if is_uncertain {
        gate.stop_early_probes();
        result = result.map_err(|failure| uncertain(&failure));
    }
    vec![(owned, result)]
}

/// Calls a handler with several rows, and records the result in its circuit breaker. Rows that are missing from the
/// returned outcomes are handled individually later, unless an earlier row of their ordering key has failed.
async fn invoke_batch<'a>(
    shared: &RelayShared,
    handler: usize,
    ticket: &mut Ticket,
    rows: &'a mut [OwnedRow],
) -> Outcomes<'a> {
    let entry = shared.router.entry(handler);
    let gate = shared.gates.get(handler);
    let call = batch_call(shared, entry, rows);

    let span = batch_span(entry, rows.iter().map(|owned| &*owned.row.task.claimed));
    first_rows_per_key(rows, &[]).for_each(|owned| owned.row.results().is_calling = true);
    let confirmed = Arc::new(OnceLock::new());
    let verdicts = call.verdicts().clone();
    let started = Instant::now();
    let mut result = if let Some(publication) = entry.publication.clone() {
        let confirmed = confirmed.clone();
        let publish =
            move |call: &Call| Ok(publication.clone().publish_run(call.messages(), confirmed.clone()));
        run_handler(&publish, call).instrument(span.clone()).await
    } else {
        run_handler(&*entry.run, call).instrument(span.clone()).await
    };
    end_span(span, &result);
    for owned in rows.iter_mut() {
        owned.row.results().is_calling = false;
        // Extend the deadline, or the rows of a batch that timed out would never be called individually.
        owned.begin_by = in_half_a_lease(shared);
    }

    // A publication succeeds for the rows that its destination has confirmed, even if a later one failed.
    let mut with_result = &rows[..];
    if entry.publication.is_some() {
        with_result = &rows[..confirmed.get().copied().unwrap_or(0)];
        result = Ok(());
        // Emit a span for each event, so that its trace shows the publication.
        for owned in with_result {
            drop(call_span(entry, &owned.row.task.claimed).entered());
        }
    }

    // Most failures are discarded, because the handler gets these events again.
    if let Err(failure) = &result
        && record_batch_failure(shared, handler, rows, failure)
    {
        let took = started.elapsed();
        for owned in &*rows {
            observe(shared, &entry.id, owned, took, &result);
        }
        return Vec::new();
    }

    let Some(first) = with_result.first() else { return Vec::new() };
    gate.record(ticket, &first.row.task.claimed, &mut result);
    let Err(mut failure) = result else { return with_result.iter().map(|owned| (owned, Ok(()))).collect() };

    // The handler's error can quote any event of the batch.
    if !share_aggregate(rows) {
        verdicts.uncertainty().unwrap_or(BATCH_FAILED).clone_into(&mut failure.error);
    }
    fail_batch(shared, rows, failure)
}

/// Builds the arguments of a batch's call. Its messages share one deadline.
fn batch_call(shared: &RelayShared, entry: &Entry, rows: &[OwnedRow]) -> Call {
    let deadline = rows[0].deadline(shared, entry);
    let messages: Arc<[MessageContext]> =
        rows.iter().map(|owned| owned.message_until(deadline.clone(), shared, entry)).collect();
    Call::new(entry.id.clone(), messages[0].clone(), Some(messages), shared.router.states().clone())
        .with_dispatch(rows[0].row.results().dispatch.clone())
}

/// Gives the failure of a batch to the first row of each ordering key.
fn fail_batch<'a>(shared: &RelayShared, rows: &'a [OwnedRow], mut failure: Failure) -> Outcomes<'a> {
    let is_uncertain = failure.class == ErrorClass::Uncertain;
    let failed: Vec<_> =
        first_rows_per_key(rows, if is_uncertain { shared.router.proceed() } else { &[] }).collect();
    if is_uncertain && failed.len() < rows.len() {
        failure.error = Failure::new(failure.class, &format!("{} ({IN_A_BATCH})", failure.error)).error;
    }
    failed.into_iter().map(|owned| (owned, Err(failure.clone()))).collect()
}

/// Records and logs a failed batch. Returns whether the failure is discarded, because the handler gets the events
/// again, either individually or from its own queue.
fn record_batch_failure(shared: &RelayShared, handler: usize, rows: &[OwnedRow], failure: &Failure) -> bool {
    let gate = shared.gates.get(handler);
    let handler = &*shared.router.entry(handler).id;
    let is_first_try = rows[0].row.task.is_first_try;
    if !is_first_try {
        gate.record_failed_batch(rows.iter().map(|owned| owned.row.task.claimed.id));
    }
    let (is_repeated, message) = match failure.class {
        ErrorClass::Uncertain => (false, "a batch may have had its effect, so it isn't repeated"),
        _ if is_first_try => (true, "the first try of a batch has failed, so its events are handed over"),
        // During an outage, single calls would fail too.
        ErrorClass::Unavailable => (false, "a batch has failed, so its events wait"),
        _ => (true, "a batch has failed, so its events are handled one by one"),
    };
    log!(warn, handler, events = rows.len(), error = failure.error, "{message}");
    is_repeated
}

/// Whether all rows belong to the same aggregate, so that `outbox erase` deletes either all of them or none.
fn share_aggregate(rows: &[OwnedRow]) -> bool {
    let first = &rows[0].row.task.claimed.envelope;
    rows[1..].iter().map(|owned| &owned.row.task.claimed.envelope).all(|other| {
        first.aggregate_id.is_some()
            && first.aggregate_id == other.aggregate_id
            && first.aggregate_type == other.aggregate_type
    })
}

/// Returns the rows to which the failure of a batch is attributed: the first row of each ordering key. Later rows are
/// released, because claims and replays rely on a key having one dead letter. Event types in `proceed` don't block
/// their key, so the row after such an event is returned too.
fn first_rows_per_key<'a>(rows: &'a [OwnedRow], proceed: &[&str]) -> impl Iterator<Item = &'a OwnedRow> {
    let mut blocked_runs = HashSet::new();
    rows.iter().filter(move |owned| {
        let Row { run, task, .. } = &*owned.row;
        if proceed.contains(&&*task.claimed.envelope.event_type) {
            !blocked_runs.contains(run)
        } else {
            blocked_runs.insert(*run)
        }
    })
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
