//! The direct calls that have failed or are still running when their rows end.
//!
//! The row's mark stores their deliveries as claimed, under the row's token. So no other relay repeats or overtakes such a call,
//! and a crash recovers it like any delivery. After that mark, the relay looks up the delivery's id, renews its lease, and writes
//! the call's result as its mark.
//!
//! The ids aren't part of the mark's response, because that can be lost.

use crate::{
    clock::now,
    event::MessageId,
    origin::Origin,
    relay::{
        leases::HeldLease,
        row::{EndedRow, Row, RowTask},
        run_order::RunOrder,
        shared::RelayShared,
    },
    row::{ClaimedRow, Progress, RowId},
    store::{STORE_TIMEOUT, UnfinishedRow, delivery::split_queue_name, with_time_limit},
    tuning::MARK_RETRY_DELAY,
};
use parking_lot::Mutex;
use std::{collections::BTreeMap, future::pending, sync::Arc};
use tokio::{task::JoinSet, time::sleep};

/// The most messages in one lookup. MariaDB turns a list of 1,000 into a join.
const MAX_MESSAGES: usize = 512;

/// The number of a call's row, and the index of its handler.
type CallKey = (u64, usize);

pub(super) struct LeasedCalls {
    shared: Arc<RelayShared>,
    calls: BTreeMap<CallKey, LeasedCall>,
    /// The calls whose rows are marked, and whose deliveries have yet to be looked up, in the order of those marks.
    marked: Vec<CallKey>,
    /// The running lookup. It is for the first `looked_up` calls of `marked`.
    lookup: JoinSet<Vec<UnfinishedRow>>,
    looked_up: usize,
}

struct LeasedCall {
    row: Arc<Row>,
    order: Arc<RunOrder>,
    /// The guard of the event's lease, and then of the delivery's.
    lease: Option<HeldLease>,
    delivery: Option<RowId>,
}

impl LeasedCalls {
    pub(super) fn new(shared: Arc<RelayShared>) -> Self {
        Self { shared, calls: BTreeMap::new(), marked: Vec::new(), lookup: JoinSet::new(), looked_up: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    pub(super) fn is_running(&self) -> bool {
        self.calls.values().any(|call| !call.row.results().has_ended)
    }

    /// Adds a call whose row is about to be marked. `order` is shared with the other calls of its chain.
    pub(super) fn add(&mut self, row: Arc<Row>, order: Arc<RunOrder>, lease: Option<HeldLease>) {
        // Only a running call may keep the event claimed while its mark can't be written.
        let lease = lease.filter(|_| !row.results().has_ended);
        self.calls
            .insert((row.number, row.task.handlers[0]), LeasedCall { row, order, lease, delivery: None });
    }

    /// Queues the calls of a row for the next lookup.
    pub(super) fn look_up(&mut self, number: u64) {
        self.marked.extend(self.calls.range((number, 0)..=(number, usize::MAX)).map(|(key, _)| *key));
    }

    /// Waits for the next lookup, and continues its calls as deliveries. Cancel safe.
    pub(super) async fn wait(&mut self, ended: &mut Vec<EndedRow>) {
        if self.lookup.is_empty() && !self.marked.is_empty() {
            self.looked_up = self.marked.len().min(MAX_MESSAGES);
            let messages =
                self.marked[..self.looked_up].iter().map(|key| self.calls[key].message()).collect();
            self.lookup.spawn(Origin::inherit(find(self.shared.clone(), messages)));
        }
        let Some(found) = self.lookup.join_next().await else { return pending().await };
        let found = found.unwrap_or_default();
        let ids: BTreeMap<_, _> = found
            .iter()
            .filter_map(|row| Some(((row.message, split_queue_name(&row.event.name)?.0), row.id)))
            .collect();
        for key @ (number, handler) in Vec::from_iter(self.marked.drain(..self.looked_up)) {
            let Some(call) = self.calls.get_mut(&key) else { continue };
            call.delivery = ids.get(&(call.message(), &*self.shared.router.entry(handler).id)).copied();
            if let Some(id) = call.delivery {
                call.lease = Some(self.shared.leases.hold(
                    (id, call.row.task.token),
                    None,
                    call.row.lease_ends.clone(),
                ));
                self.end(number, handler, ended);
            } else {
                // The mark was lost, which cancels the call. Or the handler's transaction has committed before it.
                call.row.lease_ends.send_replace(now());
                self.calls.remove(&key);
            }
        }
    }

    /// Adds the call's delivery to `ended`, if the call has ended and the delivery's id is known.
    pub(super) fn end(&mut self, number: u64, handler: usize, ended: &mut Vec<EndedRow>) {
        let call = self.calls.get_mut(&(number, handler)).filter(|call| call.row.results().has_ended);
        let Some(call) = call else { return };
        let lease = call.lease.take();
        if let Some(id) = call.delivery {
            let row = call.as_delivery(id);
            self.calls.remove(&(number, handler));
            ended.push(EndedRow::of_delivery(row, lease, &self.shared));
        }
    }

    pub(super) fn interrupt(&mut self, ended: &mut Vec<EndedRow>) {
        self.calls.values().for_each(|call| call.row.results().has_ended = true);
        for (number, handler) in Vec::from_iter(self.calls.keys().copied()) {
            self.end(number, handler, ended);
        }
    }
}

impl LeasedCall {
    fn message(&self) -> MessageId {
        self.row.task.claimed.envelope.message_id
    }

    /// Returns the row that a claim of the delivery would have led to, with the results of the call.
    fn as_delivery(&self, id: RowId) -> Row {
        let Row { task, lease_ends, .. } = &*self.row;
        let event = ClaimedRow::clone(&task.claimed);
        let claimed =
            Arc::new(ClaimedRow { id, claims: event.claims + 1, progress: Progress::new(), ..event });
        Row {
            task: RowTask { claimed, direct: None, ..task.clone() },
            order: Some(self.order.clone()),
            is_last_of_run: true,
            lease_ends: lease_ends.clone(),
            results: Mutex::new(std::mem::take(&mut *self.row.results())),
            ..*self.row
        }
    }
}

/// Returns the unfinished rows of these messages. If the store fails for a whole lease, it returns none, and other relays recover them.
async fn find(shared: Arc<RelayShared>, messages: Vec<MessageId>) -> Vec<UnfinishedRow> {
    let give_up_at = now() + shared.config.lease;
    while now() < give_up_at {
        match with_time_limit(STORE_TIMEOUT, shared.store.unfinished_rows(&messages)).await {
            Ok(rows) => return rows,
            // Recorded as a failed mark, so that the next successful write restores the relay's health.
            failed => drop(shared.record("mark", failed)),
        }
        sleep(MARK_RETRY_DELAY).await;
    }
    Vec::new()
}
