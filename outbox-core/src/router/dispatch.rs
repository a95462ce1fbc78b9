//! Calls the handlers of claimed rows.

use super::{
    Caller, Entry, HandlerGates, Reports, Router, StartLimit, Wait,
    effects::{self, Once},
    tenants::Tenant,
};
use crate::{
    event::EventName,
    handler::{ActiveLease, Call, MessageContext, catch_panic, run_handler},
    observe::{Observed, Observers},
    raise::trace,
    row::{ClaimedRow, ErrorClass, Failure, HandlerReport},
};
use std::{collections::HashSet, future::Future, pin::pin, sync::Arc, time::Instant};
use tracing::{Instrument, Span};

/// A claimed row on its way through its handlers.
#[derive(Clone)]
pub(crate) struct Dispatch {
    /// The place of its event in [`Router::routes`].
    pub(crate) route: Option<usize>,
    pub(crate) row: Arc<ClaimedRow>,
    pub(crate) lease: ActiveLease,
    /// Each result is added at once, so that it isn't lost if the call of another handler is dropped.
    pub(crate) reports: Reports,
}

/// How the call for a batch has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BatchEnd {
    NotStarted,
    /// Rows have its result, or are behind one that has failed.
    Reported,
    /// Rows without a report need a call of their own.
    Singly,
}

impl Router {
    /// Publishes a row, and calls its handlers one after the other.
    ///
    /// Those that already succeeded or refused in an earlier attempt are skipped. If one fails, the others still run.
    /// Publications need no slot. The first handler waits for `slot`, which returns `None` if it finds no free slot in time.
    /// `limit` ends the wait for other calls of a handler.
    pub(crate) async fn dispatch<T>(
        &self,
        dispatch: &Dispatch,
        caller: &impl Caller,
        limit: &StartLimit,
        slot: impl Future<Output = Option<T>>,
    ) {
        let (Dispatch { route, row, reports, .. }, gates) = (dispatch, caller.gates());
        if self.entries_for(*route).next().is_none() {
            return reports.push(self.without_handlers(&row.envelope.event_name()));
        }
        let message = self.message(dispatch);
        let cut_short = || reports.push(HandlerReport { handler: None, result: Err(Wait::Slot.failure()) });
        let (mut slot, mut held) = (pin!(slot), None);
        for entry in self.pending(*route, row) {
            let report = |result| reports.push(HandlerReport { handler: Some(entry.id.to_string()), result });
            let tenant = match entry.enter(&message, gates).await {
                Ok(tenant) => tenant,
                Err(failure) => {
                    caller.put_off(&entry.id);
                    report(Err(failure));
                    continue;
                }
            };
            if entry.takes_slot && held.is_none() {
                held = slot.as_mut().await;
                if held.is_none() {
                    return cut_short();
                }
            }
            let Some(_running) = entry.running(limit).await else { return cut_short() };
            let mut result = gates.admit(&entry.id, tenant.as_ref(), row.id);
            if result.is_ok() {
                // After the gates, so that rows which wait use up no permits.
                if let Some(rate) = entry.rate
                    && !Box::pin(caller.permit(&entry.id, rate)).await
                {
                    gates.not_called(&entry.id, tenant.as_ref());
                    return cut_short();
                }
                let (started, mut is_uncertain) = (Instant::now(), false);
                reports.set_calling(true);
                if entry.is_once {
                    let once = Once { entry, caller, message: &message, states: &self.states };
                    (result, is_uncertain) = Box::pin(once.call().instrument(entry.span(row))).await;
                } else {
                    let message = entry.for_call(&message);
                    let batch = entry.batch_size.map(|_| [message.clone()].into());
                    let call = Call::new(entry.id.clone(), message, batch, self.states.clone());
                    result = run_handler(&*entry.run, call).instrument(entry.span(row)).await;
                }
                gates.record(&entry.id, tenant.as_ref(), row, &mut result);
                if is_uncertain {
                    result = result.map_err(|failure| effects::uncertain(&failure));
                }
                entry.observe(caller.observers(), row, started, &result);
            } else if tenant.is_some() {
                caller.put_off(&entry.id);
            }
            report(result);
        }
    }

    /// Calls the handler of deliveries once for all of them.
    pub(crate) async fn dispatch_batch(
        &self,
        batch: &[Dispatch],
        caller: &impl Caller,
        limit: &StartLimit,
    ) -> BatchEnd {
        let Some(entry) = self.entries_for(batch[0].route).next() else { return BatchEnd::Singly };
        let Some(_running) = entry.running(limit).await else { return BatchEnd::NotStarted };
        if !caller.gates().is_callable(&entry.id) {
            return BatchEnd::Singly;
        }
        let call = self.call_for(entry, batch);
        let span = tracing::info_span!("outbox.handle_batch", handler = &*entry.id, events = batch.len());
        let started = Instant::now();
        let set_calling = |is_calling| {
            for dispatch in first_of_keys(batch, &[]) {
                dispatch.reports.set_calling(is_calling);
            }
        };
        set_calling(true);
        let mut result = run_handler(&*entry.run, call).instrument(span).await;
        if result.is_err() {
            caller.gates().spoil(batch.iter().map(|dispatch| dispatch.row.id));
        }
        // An uncertain effect mustn't be repeated, and during an outage single calls would fail too.
        if let Err(failure) = &result
            && !matches!(failure.class, ErrorClass::Unavailable | ErrorClass::Uncertain)
        {
            let (handler, events, error) = (&*entry.id, batch.len(), &failure.error);
            tracing::warn!(
                handler,
                events,
                error,
                "a batch has failed, so its events are handled one by one"
            );
            set_calling(false);
            return BatchEnd::Singly;
        }
        caller.gates().record(&entry.id, None, &batch[0].row, &mut result);
        let mut reported: Vec<_> = batch.iter().collect();
        if let Err(failure) = &mut result {
            let is_uncertain = failure.class == ErrorClass::Uncertain;
            reported = first_of_keys(batch, if is_uncertain { &self.proceed } else { &[] });
            if is_uncertain && reported.len() < batch.len() {
                failure.error =
                    Failure::new(failure.class, &format!("{} ({IN_A_BATCH})", failure.error)).error;
            }
        }
        for Dispatch { row, reports, .. } in reported {
            entry.observe(caller.observers(), row, started, &result);
            reports.push(HandlerReport { handler: Some(entry.id.to_string()), result: result.clone() });
        }
        BatchEnd::Reported
    }

    pub(super) fn call_for(&self, entry: &Entry, batch: &[Dispatch]) -> Call {
        let messages: Arc<[_]> =
            batch.iter().map(|dispatch| entry.for_call(&self.message(dispatch))).collect();
        Call::new(entry.id.clone(), messages[0].clone(), Some(messages), self.states.clone())
    }

    /// Whether rows can share a call.
    pub(crate) fn has_batches(&self) -> bool {
        self.entries.iter().any(|entry| entry.batch_size.is_some() || entry.publication.is_some())
    }

    /// The handler of a delivery and the size of its batches, if the row can be part of one. A row that has failed or was in a
    /// crash would probably spoil it.
    pub(crate) fn batches_of<'a>(
        &'a self,
        Dispatch { route, row, .. }: &'a Dispatch,
    ) -> Option<(&'a str, usize)> {
        let entry = self.pending(*route, row).next().filter(|_| row.attempts <= 1 && row.crashes == 0)?;
        Some((&entry.id, entry.batch_size?))
    }

    /// Whether a row first waits for a message broker or for its tenant. Meanwhile it takes no slot.
    pub(crate) fn starts_without_slot(&self, route: Option<usize>, row: &ClaimedRow) -> bool {
        self.pending(route, row).next().is_some_and(|entry| !entry.takes_slot || entry.tenant_of.is_some())
    }

    fn message(&self, dispatch: &Dispatch) -> MessageContext {
        MessageContext::new(dispatch.row.clone(), dispatch.lease.clone(), &self.inherited)
    }

    /// An ignored event counts as handled. A relay doesn't claim other rows without handlers.
    fn without_handlers(&self, event: &EventName) -> HandlerReport {
        if self.ignored.contains(event) {
            return HandlerReport { handler: None, result: Ok(()) };
        }
        let text = format!("no handler of this router reads {event}");
        HandlerReport { handler: None, result: Err(Failure::new(ErrorClass::Unroutable, &text)) }
    }
}

const IN_A_BATCH: &str =
    "the batch can also have had later events of this key. They wait, and run again unless you skip them";

/// The rows of a batch that can fail. Those behind them are released, as behind any failed row: claims and replays rely on a
/// key having one dead letter. Events that `proceed` hold up none.
fn first_of_keys<'a>(batch: &'a [Dispatch], proceed: &[&str]) -> Vec<&'a Dispatch> {
    let mut held = HashSet::new();
    let is_first = |dispatch: &&'a Dispatch| match &dispatch.row.envelope.ordering_key {
        Some(key) if proceed.contains(&&*dispatch.row.envelope.event_type) => !held.contains(key),
        Some(key) => held.insert(key),
        None => true,
    };
    batch.iter().filter(is_first).collect()
}

impl Entry {
    pub(super) fn for_call(&self, message: &MessageContext) -> MessageContext {
        message.for_call(self.event(message.row()), self.timeout)
    }

    /// Finds the tenant of a message, if the handler has `circuit_by`, and waits for its other calls.
    async fn enter(&self, message: &MessageContext, gates: &HandlerGates) -> Result<Option<Tenant>, Failure> {
        let Some(tenant_of) = &self.tenant_of else { return Ok(None) };
        let mut tenant = Tenant::new(catch_panic(|| tenant_of(&self.for_call(message)))?);
        if self.publication.is_none() {
            Box::pin(gates.take_turn(&self.id, &mut tenant)).await?;
        }
        Ok(Some(tenant))
    }

    /// Waits until `max_running` allows another call. Returns `None` if that takes too long.
    pub(super) async fn running(&self, limit: &StartLimit) -> Option<impl Sized + Send> {
        let Some((_, running)) = &self.running else { return Some(None) };
        limit.wait(running.acquire()).await.map(Result::ok)
    }

    pub(super) fn observe(
        &self,
        observers: &Observers,
        row: &ClaimedRow,
        started: Instant,
        result: &Result<(), Failure>,
    ) {
        let result = result.as_ref().map_err(|failure| failure.class).copied();
        observers.notify(&Observed::Handled { handler: &self.id, row, took: started.elapsed(), result });
    }

    /// The tracing span of one call, linked to the trace of the event.
    pub(super) fn span(&self, row: &ClaimedRow) -> Span {
        let ClaimedRow { id, envelope, attempts, claims, .. } = row;
        let span = tracing::info_span!(
            "outbox.handle",
            handler = &*self.id,
            event = %envelope.event_name(),
            id = id.0,
            message_id = %envelope.message_id,
            correlation_id = envelope.correlation_id,
            attempt = attempts,
            claims,
        );
        trace::link(&span, || envelope.trace());
        span
    }
}
