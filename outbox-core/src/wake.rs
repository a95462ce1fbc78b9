//! Wake-ups: a commit that wrote outbox rows wakes the relays of this process at once. `outbox_seaorm::notify` carries
//! wake-ups to other processes on PostgreSQL.
//!
//! Relays still poll, so a lost wake-up only costs time. A wake-up names neither rows nor a database, so a relay may
//! find nothing.

#[doc(hidden)]
pub use crate::compat::wake::*;
use std::{future::pending, sync::LazyLock};
use tokio::sync::watch;

static COMMITS: LazyLock<watch::Sender<u64>> = LazyLock::new(|| watch::Sender::new(0));
static REMOTE_COMMITS: LazyLock<watch::Sender<u64>> = LazyLock::new(|| watch::Sender::new(0));

/// Wakes the relays of this process after outbox rows were committed here, and other processes if wake-ups are
/// forwarded.
pub fn wake_relays() {
    COMMITS.send_modify(|commits| *commits = commits.wrapping_add(1));
}

/// Wakes the relays of this process after a commit in another process. It is not forwarded, so wake-ups cannot
/// circulate between processes.
pub fn wake_local_relays() {
    REMOTE_COMMITS.send_modify(|heard| *heard = heard.wrapping_add(1));
}

/// Receives the commits of this process, to forward them to other processes.
#[derive(Debug)]
pub struct LocalCommits(watch::Receiver<u64>);

impl LocalCommits {
    /// Subscribes to commits from now on.
    pub fn subscribe() -> Self {
        Self(COMMITS.subscribe())
    }

    /// Waits for a commit since the last call. Several commits count as one. Cancel safe.
    pub async fn next(&mut self) {
        changed(&mut self.0).await;
    }
}

/// Receives commits of this process and of others.
#[derive(Debug)]
pub(crate) struct Commits {
    local: watch::Receiver<u64>,
    remote: watch::Receiver<u64>,
}

impl Commits {
    pub(crate) fn subscribe() -> Self {
        Self { local: COMMITS.subscribe(), remote: REMOTE_COMMITS.subscribe() }
    }

    /// Waits for a commit since the last call. Cancel safe.
    pub(crate) async fn next(&mut self) {
        tokio::select! {
            () = changed(&mut self.local) => {}
            () = changed(&mut self.remote) => {}
        }
    }
}

async fn changed(receiver: &mut watch::Receiver<u64>) {
    if receiver.changed().await.is_err() {
        // The sender is a static and is never dropped.
        pending::<()>().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_remote_commit_wakes_relays_and_is_not_forwarded() {
        const MANY: u64 = 10_000;
        let (mut relay, forwarder) = (Commits::subscribe(), LocalCommits::subscribe());
        let before = *forwarder.0.borrow();
        (0..MANY).for_each(|_| wake_local_relays());
        relay.next().await;
        // Other tests of this process commit as well.
        assert!(forwarder.0.borrow().wrapping_sub(before) < MANY);
    }
}
