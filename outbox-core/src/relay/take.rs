//! Starts the rows of a claim.

use super::{
    context::RelayContext,
    engine::Engine,
    hand_over::HandOvers,
    in_flight::{Finished, Task},
    plan::Plan,
    row_run::KeyPosition,
    run_order::Place,
};
use crate::{
    observe::{AttemptResult, Observed},
    router::Router,
    row::{AttemptOutcome, ClaimedRow, HandlerState, LeaseToken, Transition, UnreadableRow},
    store::{
        Claimed, OutboxStore, STORE_TIMEOUT,
        delivery::{Table, take_handler},
        with_time_limit,
    },
};
use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::oneshot;

impl<S: OutboxStore> Engine<S> {
    /// Queues claimed rows, and returns their number. Rows of one ordering key run one after the other, as long as each is
    /// dispatched.
    pub(super) async fn take(
        &mut self,
        table: Table,
        claimed: Claimed,
        token: LeaseToken,
        asked: Instant,
    ) -> usize {
        let context = self.context.clone();
        let plan = context.plan_of(claimed.relays_version.as_deref()).await;
        let count = self.note_claim(&claimed, token, asked);
        let Claimed { rows, unreadable, .. } = claimed;
        let mut hand_overs = match plan.as_deref() {
            Some(plan) => self.hand_overs(table, plan, &context.router, &rows).await,
            None => None,
        };
        // The lease counts from before the claim was sent, so ours ends no later than the database's.
        let lease_ends = asked + context.config.lease;
        let (mut last_of_key, mut stopped) = (HashMap::new(), BTreeSet::new());
        context.gates.choose_probes(context.router_of(table), &rows);
        let mut started = Vec::with_capacity(rows.len());
        for mut row in rows {
            let (route, key) =
                (context.router_of(table).route_of(&row.envelope), row.envelope.ordering_key.clone());
            let is_held =
                is_behind(&row, &unreadable) || key.as_ref().is_some_and(|key| stopped.contains(key));
            let is_deferred = |plan: &Plan| {
                !plan.deferred.is_empty() && plan.deferred.contains_key(&row.envelope.event_name())
            };
            // Without an answer of the store, nothing is started.
            let hand_overs = hand_overs.as_mut().filter(|known| !is_held && !is_deferred(known.plan));
            let handler = if table == Table::Deliveries { take_handler(&mut row.envelope) } else { None };
            let task = |row, hand_over, place| Task {
                row: Arc::new(row),
                token,
                route,
                handler: handler.clone(),
                hand_over,
                place,
            };
            let is_late = row.time_left == Some(Duration::ZERO);
            let late =
                if is_late { Some(Box::pin(too_late(&context, table, route, &row)).await) } else { None };
            let unstarted = late.or(hand_overs.is_none().then_some(Transition::Release));
            if let Some(transition) = unstarted {
                stopped.extend(key.filter(|_| transition != Transition::TooLate));
                self.uncalled += 1;
                self.finish(Finished { task: task(row, Vec::new(), None), transition, awaited: Vec::new() });
                continue;
            }
            let handed = hand_overs.zip(route.filter(|_| table == Table::Outbox));
            let handed =
                handed.map(|(hand_overs, route)| hand_overs.take(route, &mut row)).unwrap_or_default();
            self.uncalled += usize::from(!handed.is_empty());
            let (mut position, mut place) = (KeyPosition::default(), None);
            if let Some(key) = key {
                let (previous, before): (_, Option<Place>) = last_of_key.remove(&key).unzip();
                let ((next, done), own) =
                    (oneshot::channel(), before.as_ref().map(Place::next).unwrap_or_default());
                last_of_key.insert(key.clone(), (done, own.clone()));
                (position, place) = (KeyPosition { key: Some(key), previous, next: Some(next) }, Some(own));
            }
            started.push((task(row, handed, place), position));
        }
        self.feed_mut(table).in_flight.start(started, lease_ends);
        count
    }

    /// Counts and reports a claim, and fails its unreadable rows. Returns the number of all its rows.
    fn note_claim(&mut self, claimed: &Claimed, token: LeaseToken, asked: Instant) -> usize {
        let Claimed { rows, unreadable, dead, needs_idle_relay, .. } = claimed;
        let count = rows.len() + unreadable.len();
        self.context.observers.notify(&Observed::Claimed { rows: count as u64, took: asked.elapsed() });
        self.report.claimed += count as u64;
        self.report.add_recovered(rows.iter().filter(|row| row.crashes > 0).count() as u64);
        self.report.dead += dead.len() as u64;
        for letter in dead {
            tracing::error!(
                id = letter.id.0,
                "a row became a dead letter: it was running alone when its relay crashed"
            );
            self.context.observers.notify(&Observed::Ended(&AttemptResult::Dead(letter.clone())));
        }
        if *needs_idle_relay {
            self.recovery.needs_idle();
        }
        for row in unreadable {
            self.fail_unreadable(row, token);
        }
        count
    }

    /// Finds out which handlers are behind with the keys of these rows. The claim came after the marks of all earlier rows, so
    /// their deliveries are visible.
    async fn hand_overs<'a>(
        &self,
        table: Table,
        plan: &'a Plan,
        router: &'a Router,
        rows: &[ClaimedRow],
    ) -> Option<HandOvers<'a>> {
        let mut hand_overs = HandOvers { plan, router, behind: BTreeSet::new() };
        let keys = if table == Table::Outbox { hand_overs.keys_to_check(rows) } else { BTreeSet::new() };
        if !keys.is_empty() {
            let open = with_time_limit(STORE_TIMEOUT, self.context.store.open_queue_keys(&keys)).await;
            // Under the name of the claim, so that the relay is healthy again after the next one.
            hand_overs.behind = self.context.record("claim", open)?;
        }
        Some(hand_overs)
    }
}

/// The end of a row whose `give_up_after` is over. If a handler has refused it, or may have had an effect that mustn't repeat, an
/// operator has to see that.
async fn too_late<S: OutboxStore>(
    context: &RelayContext<S>,
    table: Table,
    route: Option<usize>,
    row: &ClaimedRow,
) -> Transition {
    match context.router_of(table).unfinished_calls(route, row, context).await {
        Ok(reports) if !reports.is_empty() => context.decide(row, &reports),
        Ok(_) if row.progress.values().any(|state| *state == HandlerState::Refused) => {
            Transition::Dead(AttemptOutcome::default())
        }
        Ok(_) => Transition::TooLate,
        Err(error) => {
            // Under the name of the claim, so that the relay is healthy again after the next one.
            context.record("claim", Err::<(), _>(error));
            Transition::Release
        }
    }
}

/// Whether a row has to wait for an earlier one of its key that can't be read.
fn is_behind(row: &ClaimedRow, unreadable: &[UnreadableRow]) -> bool {
    let key = &row.envelope.ordering_key;
    let is_earlier = |first: &UnreadableRow| first.id.0.unsigned_abs() < row.id.0.unsigned_abs();
    key.is_some() && unreadable.iter().any(|first| first.ordering_key == *key && is_earlier(first))
}
