//! The clock of a test, which its `TestRelay`s share. Stores, circuits and `MessageContext::now` follow it.
//!
//! A save gets only a connection, which has no identity, so it can't find the relay of its database. The clock therefore belongs to
//! the Tokio runtime, of which each test has its own. That also covers handlers and the tasks that a test spawns.

use chrono::{DateTime, SubsecRound, TimeDelta, Utc};
use parking_lot::Mutex;
use std::{
    mem::DropGuard,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::{
    runtime::{Handle, Id},
    time::Instant,
};

/// The furthest that a test can put its clock forward. Database timestamps have an upper limit.
const MAX_AHEAD: TimeDelta = TimeDelta::days(365 * 1_000);

/// The clock of each runtime that has one.
static CLOCKS: Mutex<Vec<(Id, Weak<TestClock>)>> = Mutex::new(Vec::new());

/// A clock that runs in real time, and can be put forward.
#[derive(Debug)]
pub(crate) struct TestClock {
    started: (DateTime<Utc>, Instant),
    ahead: Mutex<TimeDelta>,
    /// The times at which [`with_clock_at`] has stopped the clock, the latest last.
    stops: Mutex<Vec<DateTime<Utc>>>,
    /// Each running pass of a `TestRelay` has a clone.
    passes: Arc<()>,
}

/// Runs `work` while the test clock of this runtime stands at `time`, for all of its tasks. It is for the tests of
/// stores. Applications use the clock of a [`TestRelay`](crate::testing::TestRelay).
pub async fn with_clock_at<T>(time: DateTime<Utc>, work: impl Future<Output = T>) -> T {
    let clock = TestClock::shared();
    clock.stops.lock().push(time);
    let _resume = DropGuard::new(clock, |clock| {
        let mut stops = clock.stops.lock();
        stops.iter().rposition(|stop| *stop == time).map(|index| stops.remove(index));
    });
    work.await
}

impl TestClock {
    /// Returns the clock of the current runtime, or creates it.
    pub(crate) fn shared() -> Arc<Self> {
        let (ahead, stops, passes) = Default::default();
        let new = || Arc::new(Self { started: (Utc::now(), Instant::now()), ahead, stops, passes });
        let clock = Self::current().unwrap_or_else(new);
        clock.install();
        clock
    }

    /// Returns the clock of the current runtime.
    pub(crate) fn current() -> Option<Arc<Self>> {
        let runtime = Handle::try_current().ok()?.id();
        CLOCKS.lock().iter().find(|(id, _)| *id == runtime)?.1.upgrade()
    }

    /// Makes this clock that of the current runtime, if there is one.
    pub(crate) fn install(self: &Arc<Self>) {
        let Ok(runtime) = Handle::try_current() else { return };
        let mut clocks = CLOCKS.lock();
        clocks.retain(|(id, clock)| *id != runtime.id() && clock.strong_count() > 0);
        clocks.push((runtime.id(), Arc::downgrade(self)));
    }

    /// Whether the clock has been put forward or stopped.
    pub(crate) fn is_moved(&self) -> bool {
        !self.ahead().is_zero() || !self.stops.lock().is_empty()
    }

    /// Whether the clock replaces those of databases. It always does in a pass, because they can be behind.
    pub(crate) fn is_followed(&self) -> bool {
        self.is_moved() || Arc::strong_count(&self.passes) > 1
    }

    /// Begins a pass of a `TestRelay`, which lasts until the result is dropped.
    pub(crate) fn begin_pass(self: &Arc<Self>) -> Arc<()> {
        self.install();
        self.passes.clone()
    }

    pub(crate) fn now(&self) -> DateTime<Utc> {
        if let Some(stop) = self.stops.lock().last() {
            return *stop;
        }
        let ahead = self.ahead();
        if ahead.is_zero() {
            return self.real_time();
        }
        // Some stores round to milliseconds, and an event must be due after an advance by exactly its delay.
        (self.real_time() + ahead + TimeDelta::nanoseconds(999_999)).trunc_subsecs(3)
    }

    fn real_time(&self) -> DateTime<Utc> {
        // Until the clock is put forward, rows are timestamped by the system clock, which can be adjusted while a test runs.
        (self.started.0 + self.started.1.elapsed()).max(Utc::now())
    }

    /// How far the clock has been put forward.
    pub(crate) fn ahead(&self) -> TimeDelta {
        *self.ahead.lock()
    }

    /// Returns how far the clock will have been put forward after a further `span`.
    pub(crate) fn ahead_after(&self, span: Duration) -> TimeDelta {
        (self.ahead() + TimeDelta::from_std(span).unwrap_or(MAX_AHEAD).min(MAX_AHEAD)).min(MAX_AHEAD)
    }

    /// Puts the clock forward until it is `ahead` of real time. It never goes back.
    pub(crate) fn set_ahead(&self, ahead: TimeDelta) {
        let mut current = self.ahead.lock();
        *current = ahead.max(*current);
    }

    /// Puts the clock forward to `time`, unless that has passed.
    pub(crate) fn advance_to(&self, time: DateTime<Utc>) {
        if time > self.now() {
            self.set_ahead(time - self.real_time());
        }
    }
}
