//! Step 3: splits a claim into runs, and decides which handlers each row needs.
//!
//! A row that doesn't start gets its mark immediately. The later rows of its key are then released too, unless the row
//! was only too late.

use super::{
    batch::batching,
    gate::{Gates, Rank, Role},
    in_flight::{InFlight, NewRow},
    once::report_unfinished,
    peers::{Chosen, HandOvers, Peers},
    row::{RowTask, next_state},
    shared::RelayShared,
};
use crate::{
    event::EventName,
    observe::Observed,
    router::Router,
    row::{
        AttemptOutcome, ClaimedRow, ErrorClass, FailedAttempt, Failure, HandlerReport, HandlerState,
        LeaseToken, NOT_CALLED, Progress, Transition, UnreadableRow, decide_after_crashes, isolation,
    },
    store::{
        Claimed,
        delivery::{Table, take_handler},
    },
    tuning::HELD_DELAY,
};
use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
    time::Instant,
};

/// The store's response to a claim, with the details of the request.
pub(super) struct ClaimResponse<'a> {
    pub(super) claimed: Claimed,
    pub(super) table: Table,
    pub(super) token: LeaseToken,
    /// When the claim was sent.
    pub(super) sent_at: Instant,
    /// Whether the claim is so large that more rows are probably waiting.
    pub(super) do_rows_wait: bool,
    /// The handlers whose open deliveries the claim was asked to report.
    pub(super) report_on: &'a [String],
}

/// Starts handling the rows of a claim. For rows that can't be started, a result is queued for writing immediately.
pub(super) async fn start(peers: &Peers, in_flight: &mut InFlight, claim: ClaimResponse<'_>) {
    let ClaimResponse { claimed, table, token, sent_at, do_rows_wait, report_on } = claim;
    let shared = peers.shared();
    let plan = peers.plan_of(claimed.relays_version.as_deref()).await;
    observe(shared, &claimed, sent_at);
    in_flight.count(&claimed, token);
    let Claimed { rows, unreadable, report, .. } = claimed;
    let reported = report.map_or_default(|report| (report_on, report.open_queue_keys));

    // If the plan or the open deliveries can't be read, no row is started.
    let may_call = in_flight.makes_direct_calls() && !rows.is_empty();
    let direct = if may_call { shared.gates.called_directly(do_rows_wait) } else { Vec::new() };
    let mut hand_overs = match &plan {
        Some(plan) => HandOvers::read(shared, plan, table, &rows, direct, reported).await,
        None => None,
    };

    let mut runs = Vec::<Vec<NewRow>>::new();
    let mut run_of_key = HashMap::new();
    let mut ended_keys = HashSet::new();
    for mut row in rows {
        let route = shared.router.routes_in(table).of_message(&row.envelope);
        let key = row.envelope.ordering_key.clone();
        let can_start = hand_overs.as_ref().is_some_and(|known| !known.is_deferred(&row))
            && !is_behind(&row, &unreadable)
            && !key.as_ref().is_some_and(|key| ended_keys.contains(key));

        // Choose the handlers that get deliveries. The others are called, unless they are done already.
        let delivery_of = if table == Table::Deliveries { take_handler(&mut row.envelope) } else { None };
        let misaddressed = peers.apply_receivers(plan.as_deref(), table, route, &mut row);
        let is_too_late = row.is_too_late();
        let Chosen { ids: hand_over, direct: direct_handlers } = match (&mut hand_overs, route) {
            (Some(hand_overs), Some(route)) if table == Table::Outbox && can_start && !is_too_late => {
                hand_overs.take(route, &mut row)
            }
            _ => Chosen::default(),
        };
        let handlers = shared.router.pending(table, route, &row);
        let is_held = |id: &String| plan.as_ref().is_some_and(|plan| plan.is_held(id, &row.envelope));
        let is_waiting = delivery_of.as_ref().is_some_and(is_held);
        let task = RowTask {
            claimed: Arc::new(row),
            token,
            handlers,
            delivery_of,
            hand_over,
            direct_handlers,
            direct: None,
        };
        let outbox_route = plan.as_ref().zip(route).filter(|_| table == Table::Outbox);
        let others = outbox_route.map_or_default(|(plan, route)| &plan.hand_over[route][..]);
        if let Some(transition) = unstarted(shared, &task, others, can_start, is_waiting).await {
            if transition != Transition::TooLate {
                ended_keys.extend(key);
            }
            in_flight.skip(&task, transition);
            continue;
        }

        // Add the row to the run of its key.
        let run = key.map_or(runs.len(), |key| *run_of_key.entry(key).or_insert(runs.len()));
        runs.resize_with(runs.len().max(run + 1), Vec::new);
        let report = without_handlers(&shared.router, table, route, &task.claimed).or(misaddressed);
        runs[run].push(NewRow { batching: batching(shared, &task), task, route, report, roles: Vec::new() });
    }

    choose_probes(&shared.gates, &mut runs);
    // The lease counts from before the claim was sent, so ours ends no later than the database's.
    in_flight.start(runs, sent_at + shared.config.lease);
}

fn observe(shared: &RelayShared, claimed: &Claimed, sent_at: Instant) {
    let rows = (claimed.rows.len() + claimed.unreadable.len()) as u64;
    shared.observers.notify(&Observed::Claimed { rows, took: sent_at.elapsed() });
}

/// Returns the next state of a row for which no handler may be called. `is_held` means that it is a delivery which waits for a catch-up.
/// `others` are the handlers of its event that usually get a delivery.
async fn unstarted(
    shared: &RelayShared,
    task: &RowTask,
    others: &[String],
    can_start: bool,
    is_held: bool,
) -> Option<Transition> {
    let RowTask { claimed: row, handlers, delivery_of, .. } = task;
    let kills_relays = !handlers.is_empty() && isolation(row.crashes, shared.config.max_crashes).is_none();
    if (row.is_too_late() || (kills_relays && can_start))
        && let Some(end) = Box::pin(end_without_calls(shared, task, others, kills_relays)).await
    {
        Some(end)
    } else if can_start {
        delivery_of.as_deref().filter(|_| is_held).map(wait_for_catch_up)
    } else {
        Some(Transition::Release)
    }
}

/// Postpones a delivery, because a catch-up of its handler may still queue older events of its key.
fn wait_for_catch_up(handler: &str) -> Transition {
    let error = format!("{NOT_CALLED}it waits for a catch-up");
    let failed = FailedAttempt { handler: Some(handler.to_owned()), class: ErrorClass::Paused, error };
    Transition::Wait { delay: HELD_DELAY, outcome: AttemptOutcome::new(Progress::new(), vec![failed]) }
}

/// Whether a row has to wait because an earlier row of its ordering key is unreadable.
fn is_behind(row: &ClaimedRow, unreadable: &[UnreadableRow]) -> bool {
    let key = &row.envelope.ordering_key;
    let is_earlier = |first: &UnreadableRow| first.id.0.unsigned_abs() < row.id.0.unsigned_abs();
    key.is_some() && unreadable.iter().any(|first| first.ordering_key == *key && is_earlier(first))
}

/// Decides the final state of a row whose `give_up_after` is over, or that was running in too many crashes. If a
/// handler has refused the row, or may have had an effect that must not repeat, the row becomes a dead letter, so that
/// an operator sees it. Returns `None` for an expired row that has to run, because a handler hasn't finished its step.
async fn end_without_calls(
    shared: &RelayShared,
    task: &RowTask,
    others: &[String],
    kills_relays: bool,
) -> Option<Transition> {
    let (row, steps) = (&*task.claimed, task.open_steps(shared, &[]));
    // A handler that this relay lacks can have made a call in another relay.
    let mut handlers: Vec<_> =
        others.iter().map(String::as_str).filter(|id| !steps.contains(id)).chain(steps.clone()).collect();
    handlers.retain(|id| row.claims > 1 && !row.progress.contains_key(*id));
    let can_finish = |report: &HandlerReport| {
        !kills_relays && steps.iter().any(|id| report.handler.as_deref() == Some(id))
    };
    Some(match report_unfinished(shared, row, &handlers, Vec::new()).await {
        Ok(reports) if !reports.is_empty() && reports.iter().all(can_finish) => return None,
        Ok(reports) if !row.is_too_late() => decide_after_crashes(row, reports),
        Ok(reports) if !reports.is_empty() => next_state(shared, row, &reports),
        Ok(_) if row.progress.values().any(|state| *state == HandlerState::Refused) => {
            Transition::Dead(AttemptOutcome::default())
        }
        Ok(_) => Transition::TooLate,
        Err(error) => {
            // Recorded as a failed claim, so that the next successful claim restores the relay's health.
            shared.record("claim", Err::<(), _>(error));
            Transition::Release
        }
    })
}

/// Returns the result of a row whose event has no handler, or `None` if it has handlers. An ignored event counts as
/// handled. Any other event is unroutable, and shouldn't have been claimed.
fn without_handlers(
    router: &Router,
    table: Table,
    route: Option<usize>,
    row: &ClaimedRow,
) -> Option<HandlerReport> {
    if route.is_some_and(|route| !router.routes_in(table).readers(route).is_empty()) {
        return None;
    }
    let event: EventName = row.envelope.event_name();
    let result = if router.ignored().contains(&event) {
        Ok(())
    } else {
        Err(Failure::new(ErrorClass::Unroutable, &format!("no handler of this router reads {event}")))
    };
    Some(HandlerReport { handler: None, result })
}

/// Lets each open circuit breaker choose rows for its probes. Only the first row of each run is eligible.
///
/// The runs of a handler with an open circuit are sorted last, from newest to oldest. If a probe succeeds, the new rows
/// then get slots before the older rows, which are more likely to fail.
fn choose_probes(gates: &Gates, runs: &mut [Vec<NewRow>]) {
    let mut runs_of_handler = BTreeMap::<usize, Vec<usize>>::new();
    for (index, run) in runs.iter().enumerate() {
        for handler in &run[0].task.handlers {
            runs_of_handler.entry(*handler).or_default().push(index);
        }
    }
    for (handler, indexes) in runs_of_handler {
        let rows: Vec<_> = indexes.iter().map(|index| &*runs[*index][0].task.claimed).collect();
        let roles: Vec<Role> = gates.get(handler).choose_probes(&rows);
        for (index, role) in indexes.into_iter().zip(roles) {
            runs[index][0].roles.push((handler, role));
            runs[index][0].batching = None;
        }
    }
    runs.sort_by_key(|run| {
        let first = &run[0];
        (!first.roles.is_empty()).then(|| std::cmp::Reverse(Rank::of(&first.task.claimed)))
    });
}
