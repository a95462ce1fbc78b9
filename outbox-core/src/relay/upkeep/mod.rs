//! Background maintenance: renews leases, applies pauses, announces the relay, finishes catch-ups, stores recurring events and
//! purges finished rows.
//!
//! The maintenance runs outside the relay's main loop, so that leases are renewed even if a claim hangs.

mod clock;
mod next_occurrence;
mod schedules;
mod unhandled;

pub(super) use schedules::Schedules;

use super::{
    config::Retention,
    gate::EarlyRetry,
    leases::LeaseKey,
    peers::{Peers, READ_CONTROL},
    shared::RelayShared,
};
use crate::{
    clock::circuit_time,
    operate::{OperateError, finish_catch_up},
    origin::log,
    store::{
        LOCK_TIMEOUT, Purge, PurgeCursor, PurgeTarget, Renewal, RenewalReport, RetryFailing, STORE_TIMEOUT,
        StoreError, StoreErrorKind,
        delivery::{Table, event_type_of},
        with_time_limit,
    },
    tuning::{
        CLEANUP_TIMEOUT, CONTROL_INTERVAL, HEARTBEAT_INTERVAL, KEY_RETENTION, MAX_CHUNK_ROWS,
        MAX_CIRCUIT_WAIT, MAX_FIRST_PURGE_DELAY, PURGE_INTERVAL,
    },
};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};
use unhandled::Unhandled;

pub(super) const CHECK_SETUP: &str = "check the setup";

pub(super) struct Upkeep {
    shared: Arc<RelayShared>,
    peers: Arc<Peers>,
}

impl Upkeep {
    pub(super) fn new(peers: &Arc<Peers>) -> Self {
        Self { shared: peers.shared().clone(), peers: peers.clone() }
    }

    /// Runs all background maintenance until `stop` is true. Then finishes the writes in progress, and removes the
    /// relay's heartbeat.
    pub(crate) async fn run(&self, stop: watch::Receiver<bool>) {
        tokio::join!(
            self.renew_leases(stop.clone()),
            self.apply_control(stop.clone()),
            self.register(stop.clone()),
            self.check_setup(stop.clone()),
            self.retry_waiting(stop.clone()),
            self.finish_catch_ups(stop.clone()),
            self.follow_schedules(stop.clone()),
            self.purge_and_report(stop)
        );
        // Register once more, because the grace period that other relays give a handler counts from its last
        // registration.
        drop(timeout(CLEANUP_TIMEOUT, self.peers.register(false)).await);
        let withdrawn = timeout(CLEANUP_TIMEOUT, self.shared.store.withdraw(&self.shared.name)).await;
        if !matches!(withdrawn, Ok(Ok(()))) {
            log!(
                debug,
                relay = self.shared.name,
                "the relay could not withdraw its announcement, which expires soon"
            );
        }
    }

    pub(crate) async fn renew_leases(&self, mut stop: watch::Receiver<bool>) {
        while sleep_unless_stopped(self.shared.leases.interval(), &mut stop).await {
            let due = self.shared.leases.due();
            if due.is_empty() {
                self.shared.health.clear_failure("renew leases");
            } else {
                self.attempt("renew leases", self.renew(&due)).await;
            }
        }
    }

    async fn renew(&self, due: &[LeaseKey]) -> Result<(), StoreError> {
        let requested_at = crate::clock::now();
        let renewal = Renewal { rows: due, lease: self.shared.config.lease };
        let RenewalReport { lost, skipped } =
            with_time_limit(renewal.lease.min(STORE_TIMEOUT), self.shared.store.renew(&renewal)).await?;
        let renewed: Vec<_> = due.iter().filter(|key| !skipped.contains(key)).copied().collect();
        self.shared.leases.apply_renewal(&renewed, &lost, requested_at);
        Ok(())
    }

    async fn apply_control(&self, mut stop: watch::Receiver<bool>) {
        let mut announced = Instant::now();
        while sleep_unless_stopped(CONTROL_INTERVAL, &mut stop).await {
            if announced.elapsed() >= HEARTBEAT_INTERVAL {
                self.attempt("announce the relay", self.peers.announce()).await;
                announced = Instant::now();
            }
            // An idle relay reads the pauses before its next claim. Until then, only its health depends on them.
            let idle_interval = self.shared.config.poll_max.min(HEARTBEAT_INTERVAL);
            let is_due = self.peers.control_age() >= idle_interval.saturating_sub(CONTROL_INTERVAL);
            if is_due || !self.shared.leases.is_empty() {
                self.attempt(READ_CONTROL, async { self.peers.read_control().await.map(drop) }).await;
            }
        }
    }

    /// Periodically records in the registry that the handlers still run. This is separate from the heartbeat, because
    /// it can wait for a lock.
    async fn register(&self, mut stop: watch::Receiver<bool>) {
        const OPERATION: &str = "register the handlers";
        while sleep_unless_stopped(HEARTBEAT_INTERVAL, &mut stop).await {
            if !self.peers.needs_registration() {
                self.shared.health.clear_failure(OPERATION);
                continue;
            }
            let until_deleted = async {
                while self.peers.register(false).await? && !*stop.borrow() {}
                Ok(())
            };
            self.attempt(OPERATION, until_deleted).await;
        }
    }

    async fn check_setup(&self, mut stop: watch::Receiver<bool>) {
        while sleep_unless_stopped(HEARTBEAT_INTERVAL, &mut stop).await {
            self.attempt(CHECK_SETUP, with_time_limit(LOCK_TIMEOUT, self.shared.store.check_setup())).await;
        }
    }

    async fn retry_waiting(&self, mut stop: watch::Receiver<bool>) {
        while sleep_unless_stopped(CONTROL_INTERVAL, &mut stop).await {
            if self.shared.gates.has_early_retry() {
                self.attempt("retry failing rows", self.retry_failing(&stop)).await;
            } else {
                self.shared.health.clear_failure("retry failing rows");
            }
        }
    }

    /// Makes postponed events due immediately if their handler has recovered or is no longer paused.
    pub(super) async fn retry_failing(&self, stop: &watch::Receiver<bool>) -> Result<(), StoreError> {
        for (handler, entry) in self.shared.router.entries().iter().enumerate() {
            let gate = self.shared.gates.get(handler);
            let Some(retry) = gate.take_early_retry() else { continue };
            let mut retried = self.retry_failing_of(Table::Outbox, handler, retry, stop).await;
            if retried.is_ok() && self.peers.plan().queues.contains(&*entry.id) {
                retried = self.retry_failing_of(Table::Deliveries, handler, retry, stop).await;
            }
            if !gate.is_callable() || retried.is_err() {
                gate.restore_early_retry(retry);
            }
            retried?;
        }
        Ok(())
    }

    async fn retry_failing_of(
        &self,
        table: Table,
        index: usize,
        EarlyRetry { failing_since }: EarlyRetry,
        stop: &watch::Receiver<bool>,
    ) -> Result<(), StoreError> {
        let RelayShared { store, router, config, gates, .. } = &*self.shared;
        let handler = &*router.entry(index).id;
        let routes = router.routes_in(table);
        let events = routes
            .names_of((0..routes.names().len()).filter(|route| routes.readers(*route).contains(&index)));
        let delays =
            events.iter().map(|event| router.retry(event_type_of(&event.name)).unwrap_or(&config.retry).cap);
        let longest_delay = delays.fold(MAX_CIRCUIT_WAIT, Duration::max);
        let mut rows = 0;
        let started = Instant::now();
        loop {
            let failing_for = failing_since.map_or(Duration::MAX, |since| circuit_time() - since);
            let request = RetryFailing {
                handler,
                events: &events,
                failing_for: if started.elapsed() < PURGE_INTERVAL { failing_for } else { Duration::ZERO },
                longest_delay,
                limit: MAX_CHUNK_ROWS,
            };
            let report = with_time_limit(STORE_TIMEOUT, store.retry_failing(&request)).await?;
            rows += report.rows;
            if report.is_complete || !gates.get(index).is_callable() || *stop.borrow() {
                break;
            }
        }
        if rows > 0 {
            log!(info, handler, rows, "the handler can be called again, so its events are due now");
        }
        Ok(())
    }

    async fn finish_catch_ups(&self, mut stop: watch::Receiver<bool>) {
        const OPERATION: &str = "finish a catch-up";
        while sleep_unless_stopped(HEARTBEAT_INTERVAL, &mut stop).await {
            if !self.peers.plan().has_abandoned_catch_up {
                self.shared.health.clear_failure(OPERATION);
                continue;
            }
            // A catch-up stores its progress, so it can be cancelled and continued by another relay.
            tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => {}
                _ = Box::pin(self.attempt(OPERATION, self.finish_abandoned())) => {}
            }
        }
    }

    /// Finishes the catch-ups that no process continues, which hold up deliveries and purges.
    pub(super) async fn finish_abandoned(&self) -> Result<(), StoreError> {
        let control = self.peers.control().await?;
        for job in control.abandoned_catch_ups() {
            match finish_catch_up(&*self.shared.store, job.clone(), &control).await {
                Ok(()) => {}
                Err(OperateError::Store(error)) => return Err(error),
                Err(refusal) => return Err(StoreError::new(StoreErrorKind::Other, refusal.to_string())),
            }
        }
        self.peers.read_control().await.map(drop)
    }

    async fn follow_schedules(&self, mut stop: watch::Receiver<bool>) {
        let mut schedules = Schedules::new(Some(Instant::now()));
        let mut delay = Duration::ZERO;
        while !self.shared.router.recurring().is_empty() && sleep_unless_stopped(delay, &mut stop).await {
            delay = CONTROL_INTERVAL;
            if self.shared.outage.may_try() {
                let (until_next, result) = Box::pin(schedules.store_occurrences(&self.peers)).await;
                self.shared.record("store recurring events", result);
                delay = until_next;
            }
        }
    }

    async fn purge_and_report(&self, mut stop: watch::Receiver<bool>) {
        let mut unhandled = Unhandled::default();
        let mut purges: Vec<_> =
            due_purges(&self.shared.config.retention).map(|purge| (purge, PurgeCursor::default())).collect();
        let mut delay = MAX_FIRST_PURGE_DELAY.mul_f64(fastrand::f64());
        while sleep_unless_stopped(delay, &mut stop).await {
            let started = Instant::now();
            let mut reached =
                self.attempt("correct due times", clock::correct_due_times(&self.shared, &stop)).await;
            for ((operation, target, older_than), cursor) in &mut purges {
                reached &= self.attempt(operation, self.purge(*target, *older_than, cursor, &stop)).await;
            }
            reached &= self.attempt("look for unhandled events", unhandled.report(&self.peers)).await;
            // The relay is unhealthy until the failed step succeeds, so retry soon after an outage. But don't retry
            // soon after a timeout, because the step may be overloading the database.
            let is_repeated_soon = !reached && started.elapsed() < HEARTBEAT_INTERVAL;
            let interval = if is_repeated_soon { HEARTBEAT_INTERVAL } else { PURGE_INTERVAL };
            delay = interval.mul_f64(1.0 - 0.25 * fastrand::f64());
        }
    }

    /// Purges in batches until one isn't full.
    async fn purge(
        &self,
        target: PurgeTarget,
        older_than: Duration,
        cursor: &mut PurgeCursor,
        stop: &watch::Receiver<bool>,
    ) -> Result<(), StoreError> {
        let purge = Purge { target, older_than, limit: MAX_CHUNK_ROWS };
        let limit = if self.shared.store.has_archive() { Duration::MAX } else { STORE_TIMEOUT };
        let mut deleted = 0;
        loop {
            let purged = with_time_limit(limit, self.shared.store.purge_from(&purge, cursor)).await?;
            deleted += purged.rows;
            if purged.busy || purged.rows < u64::from(MAX_CHUNK_ROWS) || *stop.borrow() {
                break;
            }
        }
        if deleted > 0 {
            log!(debug, rows = deleted, ?target, "purged");
        }
        Ok(())
    }

    /// Runs an operation and records its result, unless an outage postpones it. Returns whether it reached the database.
    async fn attempt(
        &self,
        operation: &'static str,
        work: impl Future<Output = Result<(), StoreError>>,
    ) -> bool {
        if !self.shared.outage.may_try() {
            return false;
        }
        let result = work.await;
        let is_unavailable = result.as_ref().is_err_and(|error| error.kind() == StoreErrorKind::Unavailable);
        self.shared.record(operation, result);
        !is_unavailable
    }
}

/// Returns the operation name, target and minimum age of each enabled purge. The names differ, so that one purge's
/// success doesn't hide another's failure in the relay's health.
fn due_purges(retention: &Retention) -> impl Iterator<Item = (&'static str, PurgeTarget, Duration)> {
    let purges = [
        ("purge dispatched rows", PurgeTarget::Dispatched, retention.dispatched),
        ("purge resolved dead letters", PurgeTarget::Resolved, retention.resolved),
        ("purge the history", PurgeTarget::History, retention.history),
        ("purge ordering keys", PurgeTarget::Keys, Some(KEY_RETENTION)),
    ];
    purges.into_iter().filter_map(|(operation, target, age)| Some((operation, target, age?)))
}

/// Sleeps. Returns false if the relay stops meanwhile. Cancel safe.
async fn sleep_unless_stopped(delay: Duration, stop: &mut watch::Receiver<bool>) -> bool {
    // A dropped sender counts as a stop.
    timeout(delay, stop.wait_for(|stop| *stop)).await.is_err()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_limit_finished_rows_are_kept_forever() {
        let forever = Retention { dispatched: None, resolved: None, history: None, more: () };
        let targets: Vec<_> = due_purges(&forever).map(|(_, target, _)| target).collect();
        assert_eq!(targets, [PurgeTarget::Keys]);
    }
}
