//! The task of one claimed row: waits for its turn, calls its handlers, and decides.

use super::{context::RelayContext, leases::HeldLease, run_order::Place};
use crate::{
    router::{Dispatch, StartLimit},
    row::Transition,
    store::{OutboxStore, delivery::Table},
};
use std::{sync::Arc, time::Instant};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};

/// Links a row to its neighbours in the same ordering key.
#[derive(Debug, Default)]
pub(crate) struct KeyPosition {
    /// The stored key.
    pub(crate) key: Option<String>,
    /// Receives a message when the previous row was dispatched; closed when it wasn't.
    pub(crate) previous: Option<oneshot::Receiver<()>>,
    /// The same for the next row.
    pub(crate) next: Option<oneshot::Sender<()>>,
}

pub(super) struct RowRun<S> {
    pub(super) context: Arc<RelayContext<S>>,
    pub(super) table: Table,
    pub(super) dispatch: Dispatch,
    /// Receives the new ends of the lease.
    pub(super) renewed: watch::Sender<Instant>,
    /// It needs one of each for its handlers.
    pub(super) slots: Vec<Arc<Semaphore>>,
    pub(super) limit: StartLimit,
    pub(super) place: Option<Place>,
    pub(super) position: KeyPosition,
}

impl<S: OutboxStore> RowRun<S> {
    pub(super) fn run(mut self) -> impl Future<Output = Transition> {
        let (start_by, previous) = (self.start_by(), self.position.previous.take());
        self.run_alone(previous, start_by, None)
    }

    /// After half of its lease a row is released, so that another relay can still take it in time.
    pub(super) fn start_by(&self) -> Instant {
        let lease_ends = *self.renewed.borrow();
        lease_ends.checked_sub(self.limit.longest).unwrap_or(lease_ends)
    }

    /// Keeps the lease renewed.
    pub(super) fn hold(&self) -> HeldLease {
        self.context.leases.hold((self.dispatch.row.id, self.dispatch.lease.token), self.renewed.clone())
    }

    pub(super) async fn run_alone(
        self,
        previous: Option<oneshot::Receiver<()>>,
        start_by: Instant,
        lease: Option<HeldLease>,
    ) -> Transition {
        let (router, Dispatch { route, row, .. }) = (self.context.router_of(self.table), &self.dispatch);
        let (first, later): (&[_], &[_]) =
            if router.starts_without_slot(*route, row) { (&[], &self.slots) } else { (&self.slots, &[]) };
        let Some(_slots) = self.begin(previous, first, start_by).await else { return Transition::Release };
        let _lease = lease.unwrap_or_else(|| self.hold());
        let handler_slots = async {
            if later.is_empty() {
                Some(Vec::new())
            } else {
                self.limit.wait(turn(None, later)).await.flatten()
            }
        };
        router.dispatch(&self.dispatch, &*self.context, &self.limit, handler_slots).await;
        self.end()
    }

    /// Waits for the previous row and for slots. Returns `None` if the row has to be released.
    pub(super) async fn begin(
        &self,
        previous: Option<oneshot::Receiver<()>>,
        slots: &[Arc<Semaphore>],
        start_by: Instant,
    ) -> Option<Vec<OwnedSemaphorePermit>> {
        let slots = self.limit.wait_until(start_by.into(), turn(previous, slots)).await??;
        if self.place.as_ref().is_some_and(Place::is_broken) {
            return None;
        }
        if crate::clock::now() >= *self.renewed.borrow() {
            tracing::warn!(
                id = self.dispatch.row.id.0,
                message_id = %self.dispatch.row.envelope.message_id,
                "the lease ended before the row could start; raise lease, or lower batch_size"
            );
            return None;
        }
        Some(slots)
    }

    /// Decides by the reports, and lets the next row of the key begin.
    pub(super) fn end(self) -> Transition {
        let transition = self.context.decide(&self.dispatch.row, &self.dispatch.reports.take());
        if let Some(next) = self.position.next.filter(|_| transition == Transition::Dispatched) {
            // The next row may have been released meanwhile.
            let _ = next.send(());
        }
        transition
    }
}

/// Waits until the previous row is dispatched and slots are free. Returns `None` if that can't happen any more.
async fn turn(
    previous: Option<oneshot::Receiver<()>>,
    slots: &[Arc<Semaphore>],
) -> Option<Vec<OwnedSemaphorePermit>> {
    if let Some(previous) = previous {
        previous.await.ok()?;
    }
    let mut permits = Vec::with_capacity(slots.len());
    for slots in slots {
        permits.push(slots.clone().acquire_owned().await.ok()?);
    }
    Some(permits)
}
