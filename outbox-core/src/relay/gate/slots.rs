//! The slots that limit how many rows of a table are handled concurrently.

use std::{sync::Arc, time::Instant};
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore},
    time::timeout_at,
};

pub(in crate::relay) struct Slots {
    all: Arc<Semaphore>,
    /// A semaphore for each group of event types. A row acquires it before a shared slot, so that rows which wait for
    /// `max_running` take no slots from other groups.
    of_group: Vec<Arc<Semaphore>>,
    closed: Notify,
}

/// A guard for one of the relay's `concurrency` slots. Dropping it frees the slot.
pub(in crate::relay) struct Slot {
    _of_group: Option<OwnedSemaphorePermit>,
    _of_all: OwnedSemaphorePermit,
}

impl Slots {
    /// Creates `count` slots. `max_running` holds the concurrency limit of each group of event types.
    pub(in crate::relay) fn new(count: usize, max_running: &[usize]) -> Self {
        let share = share(count, max_running.len());
        let of_group = max_running.iter().map(|limit| Arc::new(Semaphore::new(share.min(*limit)))).collect();
        Self { all: Arc::new(Semaphore::new(count)), of_group, closed: Notify::new() }
    }

    /// Waits for a free slot. Returns `None` if the deadline passes or the relay stops.
    pub(in crate::relay) async fn take(&self, group: Option<usize>, deadline: Instant) -> Option<Slot> {
        let both = async {
            let of_group = match group {
                Some(group) => Some(self.of_group[group].clone().acquire_owned().await.ok()?),
                None => None,
            };
            Some(Slot { _of_group: of_group, _of_all: self.all.clone().acquire_owned().await.ok()? })
        };
        self.wait(deadline, both).await?
    }

    /// Awaits `ready`. Returns `None` if the deadline passes or the relay stops, so that the row can be released to
    /// another relay.
    pub(in crate::relay) async fn wait<T>(
        &self,
        deadline: Instant,
        ready: impl Future<Output = T>,
    ) -> Option<T> {
        // Register before the check, so that no notification is missed.
        let closed = self.closed.notified();
        if self.is_closed() {
            return None;
        }
        tokio::select! {
            biased;
            ready = timeout_at(deadline.into(), ready) => if self.is_closed() { None } else { ready.ok() },
            () = closed => None,
        }
    }

    pub(in crate::relay) fn close(&self) {
        self.all.close();
        self.closed.notify_waiters();
    }

    pub(in crate::relay) fn is_closed(&self) -> bool {
        self.all.is_closed()
    }

    /// Whether another row of this group of event types would have to wait because of a concurrency limit.
    pub(in crate::relay) fn are_all_taken(&self, group: usize) -> bool {
        self.all.available_permits() == 0 || self.of_group[group].available_permits() == 0
    }
}

/// Returns how much of the capacity `all` one group of event types may use: three quarters if there are other groups,
/// so that they aren't starved.
pub(in crate::relay) fn share(all: usize, groups: usize) -> usize {
    if groups > 1 { (all * 3 / 4).max(1) } else { all }
}
