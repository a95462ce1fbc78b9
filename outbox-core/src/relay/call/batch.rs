//! Calls a handler with several rows: the events of a batch handler, or the run of a key that is published together.
//!
//! A row that is missing from the returned outcomes is handled individually later, unless an earlier row of its ordering
//! key has failed.

use super::{Outcomes, in_half_a_lease, observe};
use crate::{
    handler::{Call, Dispatch, ErasedHandler, MessageContext, Verdicts, run_handler},
    origin::log,
    publish::AnyPublication,
    raise::Envelope,
    relay::{
        gate::{Gate, Ticket},
        row::{OwnedRow, Row},
        shared::RelayShared,
        span::{batch_span, call_span, end_span},
    },
    router::Entry,
    row::{ErrorClass, Failure},
    store::is_owner_header,
};
use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::time::Instant;
use tracing::Instrument;

const BATCH_FAILED: &str = "a batch with this event has failed; the relay's log has the error";
const IN_A_BATCH: &str =
    "the batch can also have had later events of this key. They wait, and run again unless you skip them";

/// Calls a handler or a publication with `rows`, and records the result in its circuit breaker.
pub(super) async fn invoke<'a>(
    shared: &RelayShared,
    handler: usize,
    ticket: &mut Ticket,
    rows: &'a mut [OwnedRow],
) -> Outcomes<'a> {
    let entry = shared.router.entry(handler);
    let batch = BatchCall { shared, entry, gate: shared.gates.get(handler), ticket, rows };
    match &entry.publication {
        Some(publication) => batch.publish(publication.clone()).await,
        None => batch.handle().await,
    }
}

/// A call with several rows. [`publish`](Self::publish) and [`handle`](Self::handle) list its steps.
struct BatchCall<'a, 'relay> {
    shared: &'relay RelayShared,
    entry: &'relay Entry,
    gate: &'relay Gate,
    ticket: &'relay mut Ticket,
    rows: &'a mut [OwnedRow],
}

impl<'a> BatchCall<'a, '_> {
    /// Publishes the rows. The rows that the destination has confirmed succeed, even if a later one has failed.
    async fn publish(mut self, publication: Arc<dyn AnyPublication>) -> Outcomes<'a> {
        let confirmed = Arc::new(OnceLock::new());
        let publish = {
            let confirmed = confirmed.clone();
            move |call: &Call| Ok(publication.clone().publish_run(call.messages(), confirmed.clone()))
        };
        // The row that has failed is published alone next, and gets its error from that call.
        let _ = self.run(&publish, self.arguments()).await;
        let confirmed = confirmed.get().copied().unwrap_or(0);
        self.trace_published(confirmed);
        self.succeed(confirmed)
    }

    /// Calls a batch handler. All rows succeed, or none.
    async fn handle(mut self) -> Outcomes<'a> {
        let dispatch = self.permit_dispatch();
        let call = self.arguments().with_dispatch(dispatch.clone());
        let verdicts = call.verdicts().clone();
        let started = Instant::now();
        let result = self.run(&*self.entry.run, call).await;
        let dispatch = dispatch.inspect(|dispatch| dispatch.set_committing(false));
        let is_stored = dispatch.is_some_and(|dispatch| dispatch.is_stored());
        if is_stored {
            self.rows.iter().flat_map(|owned| &owned.row.order).for_each(|order| order.add_committed());
        }
        // After that commit, only a layer can have failed.
        let Some(failure) = result.err().filter(|_| !is_stored) else {
            let all = self.rows.len();
            return self.succeed(all);
        };

        self.remember_failure();
        let next = AfterFailure::of(&failure);
        log!(
            warn,
            handler = &*self.entry.id,
            events = self.rows.len(),
            error = failure.error,
            "{}",
            next.text()
        );
        match next {
            AfterFailure::OneByOne => self.discard(failure, started.elapsed()),
            AfterFailure::Uncertain | AfterFailure::Wait => self.fail(failure, &verdicts),
        }
    }

    /// Lets the transaction of a direct call mark the rows as dispatched, if they need nothing else. That saves a write of each row.
    fn permit_dispatch(&self) -> Option<Dispatch> {
        let completes_row =
            |owned: &OwnedRow| owned.row.task.direct.as_ref().is_some_and(|direct| direct.completes_row);
        let may_dispatch = self.entry.has_transaction
            && self.rows.iter().all(completes_row)
            && are_next_to_mark(self.rows)
            && !self.gate.has_failed_batch();
        let dispatch = may_dispatch.then(Dispatch::default)?;
        self.rows.iter().for_each(|owned| owned.row.results().dispatch = Some(dispatch.clone()));
        Some(dispatch)
    }

    /// Builds the arguments of the call. Its messages share one deadline.
    fn arguments(&self) -> Call {
        let Self { shared, entry, rows, .. } = self;
        let deadline = shared.deadline(entry);
        let messages: Arc<[MessageContext]> =
            rows.iter().map(|owned| owned.message_until(deadline.clone(), shared, entry)).collect();
        shared.new_call(entry, messages[0].clone(), Some(messages))
    }

    /// Runs the function in the span of the batch. Meanwhile, the first row of each key counts as being called.
    async fn run(&mut self, function: &ErasedHandler, call: Call) -> Result<(), Failure> {
        let span = batch_span(self.entry, self.rows.iter().map(|owned| &*owned.row.task.claimed));
        first_rows_per_key(self.rows, &[]).for_each(|owned| owned.row.results().is_calling = true);
        let result = run_handler(function, call).instrument(span.clone()).await;
        end_span(span, &result);
        for owned in self.rows.iter_mut() {
            owned.row.results().is_calling = false;
            // Extend the deadline, or the rows of a batch that timed out would never be called individually.
            owned.begin_by = in_half_a_lease(self.shared);
        }
        result
    }

    /// Emits a span for each of the first `count` events, so that its trace shows the publication.
    fn trace_published(&self, count: usize) {
        for owned in &self.rows[..count] {
            drop(call_span(self.entry, &owned.row.task.claimed).entered());
        }
    }

    /// Records a success for the first `count` rows.
    fn succeed(self, count: usize) -> Outcomes<'a> {
        let rows = &self.rows[..count];
        if let Some(first) = rows.first() {
            self.gate.record(self.ticket, &first.row.task.claimed, &mut Ok(()));
        }
        rows.iter().map(|owned| (owned, Ok(()))).collect()
    }

    /// Keeps the events out of further batches.
    fn remember_failure(&self) {
        self.gate
            .record_failed_batch(self.rows.iter().map(|owned| owned.row.task.claimed.envelope.message_id));
    }

    /// Reports a failure only to the observers, because the handler gets the events again.
    fn discard(self, failure: Failure, took: Duration) -> Outcomes<'a> {
        let result = Err(failure);
        for owned in &*self.rows {
            observe(self.shared, &self.entry.id, owned, took, &result);
        }
        Vec::new()
    }

    /// Records a failure in the circuit breaker, and gives it to the first row of each ordering key.
    fn fail(self, failure: Failure, verdicts: &Verdicts) -> Outcomes<'a> {
        let rows = &*self.rows;
        let mut result = Err(failure);
        self.gate.record(self.ticket, &rows[0].row.task.claimed, &mut result);
        let Err(mut failure) = result else { unreachable!("a gate only changes the class of a failure") };

        // The handler's error can quote any event of the batch.
        if !share_aggregate(rows) {
            verdicts.uncertainty().unwrap_or(BATCH_FAILED).clone_into(&mut failure.error);
        }
        let is_uncertain = failure.class == ErrorClass::Uncertain;
        let failed: Vec<_> =
            first_rows_per_key(rows, if is_uncertain { self.shared.router.proceed() } else { &[] }).collect();
        if is_uncertain && failed.len() < rows.len() {
            failure.error = Failure::new(failure.class, &format!("{} ({IN_A_BATCH})", failure.error)).error;
        }
        failed.into_iter().map(|owned| (owned, Err(failure.clone()))).collect()
    }
}

/// What happens to the events of a batch that has failed.
#[derive(Clone, Copy)]
enum AfterFailure {
    /// The batch may have had its effect, so an operator decides.
    Uncertain,
    /// The handler's dependency is down, so single calls would fail too.
    Wait,
    /// The handler gets each event alone, so that a bad one fails alone.
    OneByOne,
}

impl AfterFailure {
    fn of(failure: &Failure) -> Self {
        match failure.class {
            ErrorClass::Uncertain => Self::Uncertain,
            ErrorClass::Unavailable => Self::Wait,
            _ => Self::OneByOne,
        }
    }

    fn text(self) -> &'static str {
        match self {
            Self::Uncertain => "a batch may have had its effect, so it isn't repeated",
            Self::Wait => "a batch has failed, so its events wait",
            Self::OneByOne => "a batch has failed, so its events are handled one by one",
        }
    }
}

/// Whether a transaction can mark the rows without breaking their order. Each earlier claimed row of the same ordering key must be
/// among them, or already marked by such a transaction.
fn are_next_to_mark(rows: &[OwnedRow]) -> bool {
    let mut next_of_run = HashMap::new();
    rows.iter().all(|OwnedRow { row, .. }| {
        let first = || row.run + row.order.as_ref().map_or(0, |order| order.committed());
        let next = next_of_run.entry(row.run).or_insert_with(first);
        std::mem::replace(next, row.number + 1) == row.number
    })
}

/// Whether all rows belong to the same aggregate of one tenant and source, and so to one person's `outbox erase`.
fn share_aggregate(rows: &[OwnedRow]) -> bool {
    fn owners(envelope: &Envelope) -> impl Iterator<Item = (&String, &String)> {
        envelope.headers.iter().filter(|(name, _)| is_owner_header(name))
    }
    let first = &rows[0].row.task.claimed.envelope;
    rows[1..].iter().map(|owned| &owned.row.task.claimed.envelope).all(|other| {
        first.aggregate_id.is_some()
            && first.aggregate_id == other.aggregate_id
            && first.aggregate_type == other.aggregate_type
            && owners(first).eq(owners(other))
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
