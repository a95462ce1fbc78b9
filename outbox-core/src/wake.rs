//! Wake-ups: a commit that wrote due rows immediately wakes this process's relays of that outbox. `outbox_seaorm::notify`
//! carries wake-ups to other processes on PostgreSQL.
//!
//! Relays still poll, so a lost wake-up only costs time. A transaction doesn't reveal its database, so a wake-up names only the
//! tables. Outboxes with the same names in different databases share their wake-ups.

use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use std::{borrow::Cow, collections::BTreeSet, sync::Arc};
use tokio::sync::Notify;

/// The subscribers are woken in a fixed order, which keeps simulations deterministic.
static SUBSCRIBERS: RwLock<Subscribers> =
    RwLock::new(Subscribers { relays: Vec::new(), forwarders: Vec::new() });

struct Subscribers {
    relays: Vec<Arc<RelaySignals>>,
    forwarders: Vec<Arc<ForwarderSignal>>,
}

/// The name of an outbox, by which a commit finds its relays.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OutboxName {
    /// The schema or database of the tables. `None` stands for the connection's default, which can be any.
    pub schema: Option<Cow<'static, str>>,
    /// The prefix of the tables.
    pub prefix: Cow<'static, str>,
}

impl OutboxName {
    /// Whether both names can stand for the same tables.
    pub fn may_be(&self, other: &Self) -> bool {
        self.prefix == other.prefix
            && (self.schema.is_none() || other.schema.is_none() || self.schema == other.schema)
    }
}

/// Wakes the relays of this process after outbox rows were committed here, and other processes if wake-ups are
/// forwarded.
pub fn wake_relays() {
    wake_relays_of(None);
}

/// Like [`wake_relays`], but only for the relays of one outbox. `None` wakes all relays.
pub fn wake_relays_of(outbox: Option<&OutboxName>) {
    wake_local_relays_of(outbox);
    SUBSCRIBERS.read().forwarders.iter().for_each(|forwarder| forwarder.add(outbox));
}

/// Wakes the relays of this process after a commit in another process. It is not forwarded, so wake-ups cannot
/// circulate between processes.
pub fn wake_local_relays() {
    wake_local_relays_of(None);
}

/// Like [`wake_local_relays`], but only for the relays of one outbox. `None` wakes all relays.
pub fn wake_local_relays_of(outbox: Option<&OutboxName>) {
    let subscribers = SUBSCRIBERS.read();
    let is_named = |relay: &RelaySignals| Some(relay.outbox.as_ref()?.may_be(outbox?));
    let is_unambiguous = subscribers.relays.iter().filter(|relay| is_named(relay) == Some(true)).count() == 1;
    for relay in &subscribers.relays {
        match is_named(relay) {
            Some(false) => {}
            Some(true) if is_unambiguous => relay.addressed.notify_one(),
            Some(true) | None => relay.shared.notify_one(),
        }
    }
}

/// Receives the commits of this process, to forward them to other processes.
#[derive(Debug)]
pub struct LocalCommits(Arc<ForwarderSignal>);

#[derive(Debug, Default)]
struct ForwarderSignal {
    /// The outboxes with commits that weren't received yet. `None` stands for a commit to any outbox.
    outboxes: Mutex<BTreeSet<Option<OutboxName>>>,
    changed: Notify,
}

impl ForwarderSignal {
    fn add(&self, outbox: Option<&OutboxName>) {
        self.outboxes.lock().insert(outbox.cloned());
        self.changed.notify_one();
    }
}

impl LocalCommits {
    /// Subscribes to commits from now on.
    pub fn subscribe() -> Self {
        let signal = Arc::<ForwarderSignal>::default();
        SUBSCRIBERS.write().forwarders.push(signal.clone());
        Self(signal)
    }

    /// Waits for a commit since the last call. Several commits count as one. Cancel safe.
    pub async fn next(&mut self) {
        self.next_outboxes().await;
    }

    /// Like [`next`](Self::next), and returns the outboxes of the commits. Returns `None` if a commit didn't name its outbox.
    pub async fn next_outboxes(&mut self) -> Option<Vec<OutboxName>> {
        loop {
            let outboxes = std::mem::take(&mut *self.0.outboxes.lock());
            if !outboxes.is_empty() {
                return outboxes.into_iter().collect();
            }
            self.0.changed.notified().await;
        }
    }
}

impl Drop for LocalCommits {
    fn drop(&mut self) {
        SUBSCRIBERS.write().forwarders.retain(|forwarder| !Arc::ptr_eq(forwarder, &self.0));
    }
}

/// A relay's subscription to the commits of outbox rows, both in this process and in others.
#[derive(Debug)]
pub(crate) struct Commits(Arc<RelaySignals>);

#[derive(Debug)]
struct RelaySignals {
    outbox: Option<OutboxName>,
    addressed: Notify,
    shared: Notify,
}

impl Commits {
    /// Subscribes to the commits of one outbox, or to all commits if its name is unknown.
    pub(crate) fn subscribe(outbox: Option<OutboxName>) -> Self {
        let signals = Arc::new(RelaySignals { outbox, addressed: Notify::new(), shared: Notify::new() });
        SUBSCRIBERS.write().relays.push(signals.clone());
        Self(signals)
    }

    /// Waits for a commit that names the outbox of this relay, and of no other relay in the process. Cancel safe.
    pub(crate) async fn addressed(&self) {
        self.0.addressed.notified().await;
    }

    /// Waits for a commit that may be meant for another relay. Cancel safe.
    pub(crate) async fn shared(&self) {
        self.0.shared.notified().await;
    }
}

impl Drop for Commits {
    fn drop(&mut self) {
        SUBSCRIBERS.write().relays.retain(|relay| !Arc::ptr_eq(relay, &self.0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn name(schema: Option<&'static str>, prefix: &'static str) -> OutboxName {
        OutboxName { schema: schema.map(Cow::Borrowed), prefix: prefix.into() }
    }

    async fn is_addressed(relay: &Commits) -> bool {
        tokio::time::timeout(Duration::ZERO, relay.addressed()).await.is_ok()
    }

    #[tokio::test]
    async fn a_remote_commit_wakes_relays_and_is_not_forwarded() {
        let outbox = name(None, "remote_");
        let relay = Commits::subscribe(Some(outbox.clone()));
        let forwarder = LocalCommits::subscribe();
        wake_local_relays_of(Some(&outbox));
        assert!(is_addressed(&relay).await);
        // Other tests of this process commit as well.
        assert!(!forwarder.0.outboxes.lock().contains(&Some(outbox)));
    }

    #[tokio::test]
    async fn a_commit_is_addressed_to_the_only_relay_that_can_have_its_tables() {
        let first = Commits::subscribe(Some(name(Some("first"), "named_")));
        let second = Commits::subscribe(Some(name(Some("second"), "named_")));
        let unqualified = Commits::subscribe(Some(name(None, "unqualified_")));
        for (committed, expected) in [
            (name(Some("first"), "named_"), [true, false, false]),
            (name(Some("public"), "unqualified_"), [false, false, true]),
            (name(None, "named_"), [false; 3]),
        ] {
            wake_relays_of(Some(&committed));
            let woken =
                [is_addressed(&first).await, is_addressed(&second).await, is_addressed(&unqualified).await];
            assert_eq!(woken, expected, "{committed:?}");
        }
        tokio::join!(first.shared(), second.shared());
    }
}
