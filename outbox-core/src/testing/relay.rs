//! A relay that a test controls.

use super::{
    FaultPoint, Inspect, Stored,
    fault::{Faults, FaultyStore, faulty_handler},
    side_work::{SideStep, SideWork},
};
use crate::{
    consume::{InboundStore, PositionChange},
    event::{OutboxEvent, round_trip_warning},
    observe::Observers,
    raise::Envelope,
    relay::{PassReport, Relay, RelayConfig},
    router::{Router, recurring::SCHEDULE_HEADER},
    row::{OutboxRow, Status},
    store::delivery::take_handler,
};
use chrono::{DateTime, TimeDelta, Utc};
use std::{fmt, sync::Arc, time::Duration};
use tokio::{
    task::yield_now,
    time::{Instant, timeout},
};

/// The maximum number of relay passes in one call of `drain`.
const MAX_PASSES: u32 = 10_000;
/// The number of passes without progress after which `drain` stops advancing the clock for rows that wait for an
/// unavailable or paused handler.
const MAX_WAITING_PASSES: u32 = 20;
/// The longest wait for a relay's tasks to end after a simulated crash.
const TASK_EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs a relay pass by pass, with a clock that the test controls, and simulates crashes.
///
/// The clock runs in real time, and [`advance`](Self::advance) and [`drain`](Self::drain) put it forward. So backoffs,
/// due times and leases pass without waiting. `handler_timeout` is measured in real time, or in tokio's if the test has
/// paused that.
///
/// Each pass uses a new relay, so circuit breakers are reset between passes, and nothing is purged.
pub struct TestRelay<S> {
    store: Arc<S>,
    router: Router,
    config: RelayConfig,
    observers: Observers,
    started: (DateTime<Utc>, Instant),
    ahead: TimeDelta,
    faults: Arc<Faults>,
    side_work: Option<SideWork>,
}

/// The result of one relay pass, which claims rows, calls their handlers and stores the results.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PassResult {
    /// The pass was completed.
    Done(PassReport),
    /// The relay crashed at the [`FaultPoint`] that was set with `TestRelay::crash_at`.
    Crashed,
}

/// The result of [`TestRelay::drain`].
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct DrainReport {
    /// The number of relay passes (rounds of claiming and handling rows) that `drain` ran.
    pub passes: u32,
    /// The number of relay passes that ended in a simulated crash.
    pub crashes: u32,
    /// The summed reports of the relay passes that didn't crash.
    pub report: PassReport,
    /// The rows that `drain` couldn't finish, in the outbox and in per-handler queues: dead letters, rows without a
    /// handler, and rows whose handlers stay unavailable or paused.
    pub left: Stored,
    /// Warnings about handlers that [can lose an aggregate's order](Router::order_warnings), and about routed events
    /// raised in this process that don't survive a serialization round trip, and about incomplete backfills. The drain also prints them.
    pub warnings: Vec<String>,
}

impl DrainReport {
    /// Asserts that no rows are left.
    ///
    /// # Panics
    ///
    /// If rows are left. The message shows them.
    #[track_caller]
    pub fn assert_all_dispatched(&self) {
        let Self { passes, left, .. } = self;
        assert!(
            left.rows().is_empty(),
            "expected no rows to be left after {passes} passes, but found {left}"
        );
    }

    /// Asserts that there are no [`warnings`](Self::warnings).
    ///
    /// # Panics
    ///
    /// If there are any. The message shows them.
    #[track_caller]
    pub fn assert_no_warnings(&self) {
        assert!(
            self.warnings.is_empty(),
            "expected no warnings, but found:\n  {}",
            self.warnings.join("\n  ")
        );
    }

    /// Asserts that only dead letters are left, and how many.
    ///
    /// # Panics
    ///
    /// If their number differs or other rows are left.
    #[track_caller]
    pub fn assert_dead(&self, count: usize) {
        let Self { passes, left, .. } = self;
        let only_dead = left.count(Status::Dead) == count && left.rows().len() == count;
        assert!(only_dead, "expected {count} dead letters after {passes} passes, but found {left}");
    }
}

impl<S: Inspect> TestRelay<S> {
    /// Creates a relay with the default [`RelayConfig`].
    pub fn new(store: S, router: Router) -> Self {
        Self::of(Relay::new(store, router))
    }

    /// Takes over the store, the router, the configuration and the observers of a relay.
    pub(crate) fn of(relay: Relay<S>) -> Self {
        let (store, router, config, observers) = relay.into_parts();
        Self {
            store,
            router,
            config,
            observers,
            started: (Utc::now(), Instant::now()),
            ahead: TimeDelta::zero(),
            faults: Arc::default(),
            side_work: None,
        }
    }

    /// Adds work that [`drain`](Self::drain) continues whenever no row is due. For stores.
    #[doc(hidden)]
    #[must_use]
    pub fn with_side_work(self, side_work: Option<SideWork>) -> Self {
        Self { side_work, ..self }
    }

    /// Replaces the configuration.
    #[must_use]
    pub fn with_config(mut self, config: RelayConfig) -> Self {
        self.config = config;
        self
    }

    /// The store of this relay.
    pub fn store(&self) -> &S {
        &self.store
    }

    /// The router of this relay, for the contract tests of its publications and of the events that it receives.
    pub fn router(&self) -> &Router {
        &self.router
    }

    /// The current time of the test clock.
    pub fn now(&self) -> DateTime<Utc> {
        // Rows are timestamped by the system clock, which can be adjusted while a test runs.
        (self.started.0 + self.started.1.elapsed()).max(Utc::now()) + self.ahead
    }

    /// Puts the clock forward, by at most 1,000 years in total: database timestamps have an upper limit.
    pub fn advance(&mut self, by: Duration) {
        const MAX_ADVANCE: TimeDelta = TimeDelta::days(365 * 1_000);
        let by = TimeDelta::from_std(by).unwrap_or(MAX_ADVANCE).min(MAX_ADVANCE);
        self.ahead = (self.ahead + by).min(MAX_ADVANCE);
    }

    /// Crashes the relay when the next pass reaches this point, as if its process had died: nothing is marked or
    /// released afterwards. Later passes run normally and recover the rows when their leases have expired.
    pub fn crash_at(&mut self, point: FaultPoint) {
        self.faults.arm(Some(point));
    }

    /// Runs one pass, like [`Relay::pass`].
    ///
    /// # Panics
    ///
    /// If the relay cannot start or the store fails.
    pub async fn pass(&mut self) -> PassResult {
        self.pass_with(&self.router).await
    }

    async fn pass_with(&self, router: &Router) -> PassResult {
        // Each task of the pass holds a clone, so the count shows when all have ended.
        let faults = self.faults.clone();
        let alive = Arc::new(());
        let router = router.with_handlers(|run| {
            let run = faulty_handler(run, faults.clone());
            let alive = alive.clone();
            Arc::new(move |call| {
                let _ = &alive;
                run(call)
            })
        });
        let store = FaultyStore { store: self.store.clone(), faults: self.faults.clone() };
        let relay =
            Relay::new(store, router).with_config(self.config.clone()).with_observers(self.observers.clone());
        let passed = tokio::select! {
            biased;
            () = self.faults.crashed() => PassResult::Crashed,
            report = relay.pass_at(Some(self.now())) => match report {
                Ok(report) => PassResult::Done(report),
                Err(error) => panic!("the pass of a test relay failed: {error}"),
            },
        };
        drop(relay);
        let all_gone = async {
            while Arc::strong_count(&alive) > 1 {
                yield_now().await;
            }
        };
        // A handler that blocks its thread cannot be cancelled.
        drop(timeout(TASK_EXIT_TIMEOUT, all_gone).await);
        passed
    }

    /// Runs passes until all rows are finished. When nothing is due, it puts the clock forward to the next retry, due
    /// time or end of a lease. After a crash it continues with the next pass.
    ///
    /// It ends when each row is dispatched, dead, without a handler, or waits for an unavailable or paused one; or after
    /// 10,000 passes. [`DrainReport::left`] contains the remaining rows.
    ///
    /// It ignores the next occurrence of a recurring event, because there always is one. [`advance`](Self::advance) makes that due.
    ///
    /// It also finishes the started runs of the options' backfills, regardless of their rates. A run that has to wait, or has left
    /// out rows, is among the [warnings](DrainReport::warnings).
    ///
    /// # Panics
    ///
    /// If the relay cannot start or the store fails.
    pub async fn drain(&mut self) -> DrainReport {
        let mut passes = 0;
        let mut crashes = 0;
        let mut waits = 0;
        let mut is_stuck = false;
        let mut sum = PassReport::default();
        // Otherwise each retry could move the clock to a further occurrence, without an end.
        let without_recurring = self.router.without_recurring();
        loop {
            passes += 1;
            let before = self.now();
            let router = if passes == 1 { &self.router } else { &without_recurring };
            let claimed = match self.pass_with(router).await {
                PassResult::Crashed => {
                    crashes += 1;
                    true
                }
                PassResult::Done(report) => {
                    sum.add(&report);
                    let finished = report.dispatched + report.dead + report.too_late + report.retried;
                    waits = if finished > 0 { 0 } else { waits + u32::from(report.waiting > 0) };
                    is_stuck |= waits == MAX_WAITING_PASSES;
                    report.claimed + report.dead > if is_stuck { report.waiting } else { 0 }
                }
            };
            let side = match &self.side_work {
                Some(step) if !claimed || passes == MAX_PASSES => step(self.router.routes().to_vec()).await,
                _ => SideStep::default(),
            };
            let claimed = claimed || side.has_advanced;
            let mut rows = self.rows().await;
            rows.retain(|row| !is_future_occurrence(row, before));
            let next = if claimed { None } else { next_due(&rows, before, is_stuck) };
            if let Some(due) = next {
                self.ahead += (due - self.now()).max(TimeDelta::zero());
            }
            if (!claimed && next.is_none()) || passes == MAX_PASSES {
                let left = rows.into_iter().filter(is_unresolved).collect();
                let warnings = self.print_warnings(side.warnings);
                return DrainReport { passes, crashes, report: sum, left: Stored::new(left), warnings };
            }
        }
    }

    #[allow(clippy::print_stderr)] // Most tests have no subscriber for the log.
    fn print_warnings(&self, of_side_work: Vec<String>) -> Vec<String> {
        // A test chooses handlers in order to leave the others out, which then run nowhere.
        let mut warnings = self.router.order_warnings_with(&[]);
        warnings.extend(self.router.routes().iter().filter_map(round_trip_warning));
        warnings.extend(of_side_work);
        for warning in &warnings {
            eprintln!("warning: {warning}");
        }
        warnings
    }

    /// Returns the rows of the outbox, and the rows in the queues of this relay's handlers.
    async fn rows(&self) -> Vec<OutboxRow> {
        let deliveries = self.store.all_deliveries().await;
        let mut deliveries =
            deliveries.unwrap_or_else(|error| panic!("the deliveries cannot be read: {error}"));
        deliveries.retain_mut(|row| {
            take_handler(&mut row.envelope)
                .is_some_and(|id| self.router.subscribers().any(|own| own.id == id))
        });
        [Stored::of(&*self.store).await.rows(), &deliveries].concat()
    }
}

impl<S: Inspect + InboundStore> TestRelay<S> {
    /// Stores an event as a consumer does that has received it. For a key or headers, use
    /// [`receive_envelope`](Self::receive_envelope).
    ///
    /// # Panics
    ///
    /// If the event can't be stored.
    pub async fn receive(&self, event: impl OutboxEvent) {
        let envelope = Envelope::new(&event).unwrap_or_else(|error| panic!("the event is invalid: {error}"));
        let Envelope { message_id, event_type, event_version, payload, .. } = envelope;
        self.receive_envelope(Envelope::stored(message_id, event_type.into(), event_version, payload)).await;
    }

    /// Stores a received message, unless its id is a duplicate.
    ///
    /// # Panics
    ///
    /// If the store fails.
    pub async fn receive_envelope(&self, envelope: Envelope) {
        let stored = self.store.store_received("test", &[envelope], &PositionChange::default()).await;
        stored.unwrap_or_else(|error| panic!("the received event can't be stored: {error}"));
    }
}

/// Returns the earliest due time or lease expiry later than `after`. With `is_stuck`, rows that wait for an unavailable
/// or paused handler are ignored.
fn next_due(rows: &[OutboxRow], after: DateTime<Utc>, is_stuck: bool) -> Option<DateTime<Utc>> {
    let live = rows.iter().filter(|row| row.finished_at.is_none() && !(is_stuck && is_waiting(row)));
    let due = live.map(|row| row.lease.as_ref().map_or(row.available_at, |lease| lease.expires_at));
    due.filter(|due| *due > after).min()
}

/// Whether an unclaimed row waits for an unavailable or paused handler, judging by its last error. A non-retryable
/// error counts too, because it can come from another handler of the same row.
fn is_waiting(row: &OutboxRow) -> bool {
    let class = row.last_error.as_ref().map(|(class, _)| class);
    row.lease.is_none() && class.is_some_and(|class| class.uses_no_attempt() || class.is_final())
}

fn is_future_occurrence(row: &OutboxRow, now: DateTime<Utc>) -> bool {
    row.claims == 0 && row.available_at > now && row.envelope.headers.contains_key(SCHEDULE_HEADER)
}

fn is_unresolved(row: &OutboxRow) -> bool {
    row.finished_at.is_none() || (row.last_error.is_some() && row.resolved_at.is_none())
}

impl<S> fmt::Debug for TestRelay<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TestRelay")
            .field("router", &self.router)
            .field("config", &self.config)
            .field("ahead", &self.ahead)
            .finish_non_exhaustive()
    }
}
