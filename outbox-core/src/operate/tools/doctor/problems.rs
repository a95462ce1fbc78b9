//! Decides which delivery problems a snapshot shows, without querying the store. The doctor's findings and the
//! console's overview are both built from the result, so they use the same rules and thresholds.

use super::{DoctorOptions, queue::QueueSignals};
use crate::operate::{Absence, EventSignals, HandlerFailures, ListFilter, Outage, Signals, StateFilter};
use std::time::Duration;

/// How recently a handler must have failed to count as the reason why its events wait. A failing handler is called at
/// least once a minute.
const RECENT_FAILURE_AGE: Duration = Duration::from_mins(2);

/// The problems that keep events from being delivered, found in a snapshot of the outbox's state.
#[derive(Debug)]
#[non_exhaustive]
pub struct DeliveryProblems<'a> {
    /// The number of rows that wait while no relay is running. Zero if a relay is running.
    pub without_relay: u64,
    /// Rows that have been due for too long, although a live relay handles them and they aren't paused.
    pub late: Vec<LateRows<'a>>,
    /// Rows of the outbox that no live relay handles.
    pub unroutable: Vec<AffectedRows<'a>>,
    /// Handlers that have waiting events but are missing from the running relays.
    pub missing: Vec<Absence<'a>>,
    /// Dead letters that wait for an operator.
    pub dead: Vec<AffectedRows<'a>>,
    /// Unfinished rows that have been failing for [`EventSignals::FAILING_AFTER`] or longer.
    pub failing: Vec<AffectedRows<'a>>,
    /// Handlers and tenants that have been failing for a minute or longer.
    pub outages: Vec<&'a Outage>,
}

impl<'a> DeliveryProblems<'a> {
    /// Finds the problems in `signals`, with the thresholds of `options`.
    pub fn find(signals: &'a Signals, options: &DoctorOptions) -> Self {
        let waiting = signals.total(|event| event.backlog() - event.claimed);
        Self {
            without_relay: if signals.relays.is_empty() { waiting } else { 0 },
            late: QueueSignals::all(signals).filter_map(|queue| late(queue, signals, options)).collect(),
            unroutable: unroutable(signals),
            missing: signals.absences().collect(),
            dead: dead(signals),
            failing: failing(signals),
            outages: signals.lasting_outages().collect(),
        }
    }
}

/// The rows of one event that share a problem.
#[derive(Debug)]
#[non_exhaustive]
pub struct AffectedRows<'a> {
    /// The event, with all its counts.
    pub event: &'a EventSignals,
    /// The number of affected rows.
    pub count: u64,
    /// Whether all affected rows were counted.
    pub is_complete: bool,
    /// The filter that lists the affected rows.
    pub filter: ListFilter,
}

/// The overdue rows of one event, in the outbox or in one handler's own queue.
#[derive(Debug)]
pub struct LateRows<'a> {
    pub(super) queue: QueueSignals<'a>,
    /// Whether relays have claimed none of the event's rows, although no handler has recently failed for the event.
    pub(super) is_unclaimed: bool,
}

impl LateRows<'_> {
    /// Returns the name and row counts of the event whose rows are overdue.
    pub fn event(&self) -> &EventSignals {
        self.queue.event
    }
}

fn late<'a>(queue: QueueSignals<'a>, signals: &Signals, options: &DoctorOptions) -> Option<LateRows<'a>> {
    let name = queue.event.event_name();
    let explains_wait = |failures: &HandlerFailures| {
        failures.event == name
            && queue.handler.is_none_or(|id| failures.handler == id)
            && signals.age(Some(failures.last)) < RECENT_FAILURE_AGE
    };
    let is_unclaimed = queue.event.claimed == 0 && !signals.failures.iter().any(explains_wait);
    let max_lag = if is_unclaimed { options.late / 5 } else { options.late };
    let is_late = queue.event.is_routable == Some(true)
        && signals.lag_of(queue.event) > max_lag
        && !queue.is_paused(signals);
    is_late.then_some(LateRows { queue, is_unclaimed })
}

fn unroutable(signals: &Signals) -> Vec<AffectedRows<'_>> {
    let rows = signals.in_outbox.iter().filter(|event| event.unroutable() > 0).map(|event| {
        let filter = QueueSignals { handler: None, event }.filter(StateFilter::Live);
        AffectedRows { event, count: event.unroutable(), is_complete: event.is_complete, filter }
    });
    rows.collect()
}

fn dead(signals: &Signals) -> Vec<AffectedRows<'_>> {
    let is_complete = signals.total(EventSignals::dead_letters) < EventSignals::MAX_COUNTED.into();
    let rows = signals.events.iter().filter(|event| !event.dead.is_empty()).map(|event| {
        let filter = ListFilter::of_event(&event.event_name(), StateFilter::Replayable);
        AffectedRows { event, count: event.dead_letters(), is_complete, filter }
    });
    rows.collect()
}

fn failing(signals: &Signals) -> Vec<AffectedRows<'_>> {
    let is_complete = signals.total(|event| event.failing) < EventSignals::MAX_COUNTED.into();
    let rows = signals.events.iter().filter(|event| event.failing > 0).map(|event| {
        let mut filter = ListFilter::of_event(&event.event_name(), StateFilter::Live);
        filter.failing_for = Some(EventSignals::FAILING_AFTER);
        AffectedRows { event, count: event.failing, is_complete, filter }
    });
    rows.collect()
}
