//! Reads the [`Signals`] regularly and reports late rows.

use crate::{
    operate::{OutboxOperator, Signals},
    origin::log,
    panics::call_observer,
    store::{STORE_TIMEOUT, StoreError, with_time_limit},
};
use std::{fmt, pin::pin, time::Duration};
use tokio::time::interval;

type OnSignals = Box<dyn Fn(&Signals) + Send + Sync>;
type OnLag = Box<dyn Fn(&Signals, Lag) + Send + Sync>;
type OnFailure = Box<dyn Fn(&StoreError) + Send + Sync>;

/// Watches an outbox independently of its relays. One monitor per outbox is enough; more are harmless.
///
/// ```no_run
/// # use outbox_core as outbox_seaorm;
/// # async fn run(store: impl outbox_core::OutboxOperator) {
/// use outbox_seaorm::{Lag, Monitor};
/// use std::time::Duration;
///
/// let monitor = Monitor::new(store)
///     .on_lag(Duration::from_secs(60), |signals, lag| match lag {
///         Lag::Late => eprintln!("rows have waited for {:?}", signals.lag()),
///         Lag::InTime => eprintln!("no longer late"),
///     });
/// tokio::spawn(monitor.run(std::future::pending()));
/// # }
/// ```
pub struct Monitor<S> {
    store: S,
    every: Duration,
    on_signals: Vec<OnSignals>,
    on_lag: Vec<(Duration, OnLag)>,
    on_failure: Vec<OnFailure>,
}

/// Whether due rows have waited longer than the limit given to `Monitor::on_lag`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lag {
    /// The [lag](Signals::lag) is above the limit.
    Late,
    /// The lag has been back within the limit for four consecutive checks. One check isn't enough: while handlers hang,
    /// the lag briefly falls to zero whenever a relay has claimed all waiting rows.
    InTime,
}

/// The number of consecutive checks with an acceptable lag after which [`Lag::InTime`] is reported.
const RECOVERY_CHECKS: u32 = 4;

impl<S: OutboxOperator> Monitor<S> {
    /// Creates a monitor with an interval of 15 s.
    pub fn new(store: S) -> Self {
        Self {
            store,
            every: Duration::from_secs(15),
            on_signals: Vec::new(),
            on_lag: Vec::new(),
            on_failure: Vec::new(),
        }
    }

    /// Sets the interval between two checks of the outbox, from 100 ms to one day.
    #[must_use]
    pub fn every(mut self, every: Duration) -> Self {
        self.every = every.clamp(Duration::from_millis(100), Duration::from_hours(24));
        self
    }

    /// Calls `hook` with a snapshot of the outbox's state after each periodic check.
    #[must_use]
    pub fn on_signals(mut self, hook: impl Fn(&Signals) + Send + Sync + 'static) -> Self {
        self.on_signals.push(Box::new(hook));
        self
    }

    /// Calls a function when the [lag](Signals::lag) rises above a limit, and again when it has stayed within it for some
    /// checks.
    #[must_use]
    pub fn on_lag(mut self, limit: Duration, hook: impl Fn(&Signals, Lag) + Send + Sync + 'static) -> Self {
        self.on_lag.push((limit, Box::new(hook)));
        self
    }

    /// Calls `hook` when the outbox's state cannot be read. Such errors are also logged.
    #[must_use]
    pub fn on_failure(mut self, hook: impl Fn(&StoreError) + Send + Sync + 'static) -> Self {
        self.on_failure.push(Box::new(hook));
        self
    }

    /// Runs until `shutdown` is ready. Errors and timeouts of the store are logged and reported to
    /// [`on_failure`](Self::on_failure).
    ///
    /// # Cancel safety
    ///
    /// You can drop this future at any time.
    pub async fn run(self, shutdown: impl Future<Output = ()>) {
        let mut shutdown = pin!(shutdown);
        let mut ticks = interval(self.every);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut late = vec![0; self.on_lag.len()];
        loop {
            tokio::select! {
                biased;
                () = &mut shutdown => return,
                _ = ticks.tick() => {}
            }
            tokio::select! {
                biased;
                () = &mut shutdown => return,
                () = self.store.origin().scope(self.check(&mut late)) => {}
            }
        }
    }

    async fn check(&self, late: &mut [u32]) {
        match with_time_limit(STORE_TIMEOUT, self.store.signals()).await {
            Ok(signals) => self.report(&signals, late),
            Err(error) => {
                log!(error, %error, "cannot read the signals of the outbox; the monitor tries again");
                self.on_failure.iter().for_each(|hook| call_observer(|| hook(&error)));
            }
        }
    }

    /// Calls the `on_signals` hooks, and each `on_lag` hook for which rows have become late or have recovered. For each
    /// `on_lag` hook, `late` holds the number of checks still needed for recovery, or zero if rows aren't late.
    fn report(&self, signals: &Signals, late: &mut [u32]) {
        self.on_signals.iter().for_each(|hook| call_observer(|| hook(signals)));
        for ((limit, hook), late) in self.on_lag.iter().zip(late) {
            let before = *late;
            *late = if signals.lag() > *limit { RECOVERY_CHECKS } else { before.saturating_sub(1) };
            match (before, *late) {
                (0, 1..) => call_observer(|| hook(signals, Lag::Late)),
                (1.., 0) => call_observer(|| hook(signals, Lag::InTime)),
                _ => {}
            }
        }
    }
}

impl<S: fmt::Debug> fmt::Debug for Monitor<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Monitor")
            .field("store", &self.store)
            .field("every", &self.every)
            .finish_non_exhaustive()
    }
}
