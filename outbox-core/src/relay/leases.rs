//! The leases of running rows and of rows with a queued mark, and when to renew them.

use crate::row::{LeaseToken, RowId};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::watch;

/// Identifies a lease by its row and the token of the claim.
pub(crate) type LeaseKey = (RowId, LeaseToken);

/// A lease, with the index of the handler if a direct call holds it.
type Holder = (LeaseKey, Option<usize>);

/// The leases of running rows. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Leases {
    held: Arc<Mutex<BTreeMap<Holder, TrackedLease>>>,
    lease: Duration,
}

#[derive(Debug)]
struct TrackedLease {
    ends: watch::Sender<Instant>,
    /// The number of [`HeldLease`] guards that keep this lease renewed. A row has two if its task can't be aborted.
    holders: usize,
}

impl Leases {
    pub(crate) fn new(lease: Duration) -> Self {
        Self { held: Arc::default(), lease }
    }

    /// Keeps a lease renewed until the returned guard is dropped. `ends` receives the expiry time after each renewal.
    /// `direct_call` is the handler, if the holder is a direct call.
    pub(crate) fn hold(
        &self,
        key: LeaseKey,
        direct_call: Option<usize>,
        ends: watch::Sender<Instant>,
    ) -> HeldLease {
        let key = (key, direct_call);
        self.held.lock().entry(key).or_insert(TrackedLease { ends, holders: 0 }).holders += 1;
        HeldLease { leases: self.clone(), key }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.held.lock().is_empty()
    }

    /// How often to check for leases to renew: at least three times in a third of a lease.
    pub(crate) fn interval(&self) -> Duration {
        (self.lease / 9).min(Duration::from_secs(5))
    }

    /// Returns the leases that need renewal because a third of their time has passed, grouped by claim.
    pub(crate) fn due(&self) -> Vec<LeaseKey> {
        let soon = crate::clock::now() + self.lease * 2 / 3;
        let held = self.held.lock();
        let mut due: Vec<_> =
            held.iter().filter(|(_, lease)| *lease.ends.borrow() <= soon).map(|((key, _), _)| *key).collect();
        due.sort_unstable_by_key(|(id, token)| (*token, *id));
        due.dedup();
        due
    }

    /// Updates the expiry times after a renewal. They count from before the request, so they are never later than the
    /// database's. A lost lease expires immediately, which cancels its handler.
    ///
    /// A direct call isn't cancelled here, because the event also loses its lease when that moves to the call's delivery.
    pub(crate) fn apply_renewal(&self, keys: &[LeaseKey], lost: &[LeaseKey], requested_at: Instant) {
        let held = self.held.lock();
        for key in keys {
            for ((_, direct_call), lease) in held.range((*key, None)..=(*key, Some(usize::MAX))) {
                if !lost.contains(key) {
                    lease.ends.send_replace(requested_at + self.lease);
                } else if direct_call.is_none() {
                    lease.ends.send_replace(crate::clock::now());
                }
            }
        }
    }
}

/// A guard that keeps the lease of a row renewed.
#[derive(Debug)]
pub(crate) struct HeldLease {
    leases: Leases,
    key: Holder,
}

impl Drop for HeldLease {
    fn drop(&mut self) {
        let mut held = self.leases.held.lock();
        match held.get_mut(&self.key) {
            Some(lease) if lease.holders > 1 => lease.holders -= 1,
            _ => drop(held.remove(&self.key)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(90);

    #[test]
    fn a_lease_is_due_after_a_third_of_it_until_its_row_ends() {
        let leases = Leases::new(LEASE);
        let now = crate::clock::now();
        let key = |id| (RowId(id), LeaseToken::new());
        let (fresh, old) = (key(1), key(2));
        let (sender, _fresh_ends) = watch::channel(now + LEASE);
        let _fresh = leases.hold(fresh, None, sender);
        let (sender, ends) = watch::channel(now + LEASE / 2);
        let held = leases.hold(old, None, sender);
        assert_eq!(leases.due(), [old]);
        leases.apply_renewal(&[old], &[], now);
        assert_eq!((leases.due(), *ends.borrow()), (vec![], now + LEASE));
        leases.apply_renewal(&[old], &[old], now);
        assert!(*ends.borrow() <= crate::clock::now(), "a lost lease has ended");
        drop(held);
        assert_eq!(leases.due(), []);
    }
}
