//! The slots that limit how many rows of a table are handled at once.

use std::{future::Future, sync::Arc, time::Instant};
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore},
    time::timeout_at,
};

pub(in crate::relay) struct Slots {
    all: Arc<Semaphore>,
    /// A row first takes a slot of its group. So rows that wait for `max_running` take none from other groups.
    of_group: Vec<Arc<Semaphore>>,
    closed: Notify,
}

/// A slot is free again when this is dropped.
pub(in crate::relay) struct Slot {
    _of_group: Option<OwnedSemaphorePermit>,
    _of_all: OwnedSemaphorePermit,
}

impl Slots {
    /// `max_running` has the limit of each group.
    pub(in crate::relay) fn new(count: usize, max_running: &[usize]) -> Self {
        let share = share(count, max_running.len());
        let of_group = max_running.iter().map(|most| Arc::new(Semaphore::new(share.min(*most)))).collect();
        Self { all: Arc::new(Semaphore::new(count)), of_group, closed: Notify::new() }
    }

    /// Waits for a slot; see [`wait`](Self::wait).
    pub(in crate::relay) async fn take(&self, group: Option<usize>, latest: Instant) -> Option<Slot> {
        let both = async {
            let of_group = match group {
                Some(group) => Some(self.of_group[group].clone().acquire_owned().await.ok()?),
                None => None,
            };
            Some(Slot { _of_group: of_group, _of_all: self.all.clone().acquire_owned().await.ok()? })
        };
        self.wait(latest, both).await?
    }

    /// Waits for a future. Returns `None` if that takes too long, or if the relay stops. Then another relay can take the row.
    pub(in crate::relay) async fn wait<T>(
        &self,
        latest: Instant,
        ready: impl Future<Output = T>,
    ) -> Option<T> {
        // Created first, so that it gets a notification that follows the test.
        let closed = self.closed.notified();
        if self.is_closed() {
            return None;
        }
        tokio::select! {
            biased;
            ready = timeout_at(latest.into(), ready) => ready.ok().filter(|_| !self.is_closed()),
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

    /// Whether a further row of a group would have to wait.
    pub(in crate::relay) fn are_all_taken(&self, group: usize) -> bool {
        self.all.available_permits() == 0 || self.of_group[group].available_permits() == 0
    }
}

/// The most that one group holds of `all`. Others always find room.
pub(in crate::relay) fn share(all: usize, groups: usize) -> usize {
    if groups > 1 { (all * 3 / 4).max(1) } else { all }
}
