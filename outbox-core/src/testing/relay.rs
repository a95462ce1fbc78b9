//! A relay that a test controls.

use super::{
    FaultPoint, Inspect, Stored,
    fault::{Faults, FaultyStore, faulty_handler},
    side_work::{SideStep, SideWork},
    waiting::{Upcoming, Waits, is_future_occurrence, is_scheduled, keep_own_deliveries},
};
use crate::{
    clock::after,
    consume::{InboundStore, PositionChange},
    event::{OutboxEvent, round_trip_warning},
    observe::Observers,
    raise::Envelope,
    relay::{Gates, PassReport, Relay, RelayConfig, RiskGate},
    risk::RiskSeverity,
    router::Router,
    row::{ErrorClass, OutboxRow, Status},
    test_clock::TestClock,
};
use chrono::{DateTime, TimeDelta, Utc};
use std::{cmp::Reverse, fmt, sync::Arc, time::Duration};
use tokio::{task::yield_now, time::timeout};

/// The maximum number of relay passes in one call of `drain`, and at one time of a span.
const MAX_PASSES: u32 = 10_000;
/// The longest wait for a relay's tasks to end after a simulated crash.
const TASK_EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs a relay pass by pass, with a clock that the test controls, and simulates crashes.
///
/// The clock runs in real time, and [`advance`](Self::advance), [`drain`](Self::drain) and [`run_for`](Self::run_for) put it
/// forward. So backoffs, due times, leases and the waits of circuits pass without waiting. `handler_timeout` is measured in real time, or in tokio's if
/// the test has paused that.
///
/// All test relays of a Tokio runtime share one clock, which ends with the last of them. Events that are raised or stored in
/// that runtime get its time, so each test needs a runtime of its own, as `#[tokio::test]` provides.
///
/// Circuits open and close as in a running relay, and a simulated crash resets them. Nothing is purged.
pub struct TestRelay<S> {
    store: Arc<S>,
    router: Router,
    config: RelayConfig,
    observers: Observers,
    /// All passes share it, so that only the first checks for risks.
    risk_gate: RiskGate,
    /// The circuits, from the first pass until a crash.
    gates: Option<Arc<Gates>>,
    clock: Arc<TestClock>,
    /// How far the clock was ahead in the last pass.
    passed_at: TimeDelta,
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

/// The result of [`TestRelay::drain`], [`TestRelay::drain_due`] and [`TestRelay::run_for`].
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
    /// The rows whose `give_up_after` ended during these passes, before they were handled.
    pub expired: Stored,
    /// Warnings about handlers that can lose an aggregate's order, and about routed events
    /// raised in this process that don't survive a serialization round trip, and about incomplete backfills. The drain also prints them.
    pub warnings: Vec<String>,
}

impl DrainReport {
    /// Asserts that no rows are left, and that none has expired.
    ///
    /// # Panics
    ///
    /// If rows are left or have expired. The message shows them.
    #[track_caller]
    pub fn assert_all_dispatched(&self) {
        let Self { passes, left, .. } = self;
        assert!(
            left.rows().is_empty(),
            "expected no rows to be left after {passes} passes, but found {left}"
        );
        self.assert_none_expired();
    }

    #[track_caller]
    fn assert_none_expired(&self) {
        assert!(self.report.too_late == 0, "expected no event to expire, but found {}", self.expired);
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
    /// If their number differs, or other rows are left or have expired.
    #[track_caller]
    pub fn assert_dead(&self, count: usize) {
        let Self { passes, left, .. } = self;
        let only_dead = left.count(Status::Dead) == count && left.rows().len() == count;
        assert!(only_dead, "expected {count} dead letters after {passes} passes, but found {left}");
        self.assert_none_expired();
    }
}

impl<S: Inspect> TestRelay<S> {
    /// Creates a relay with the default [`RelayConfig`].
    pub fn new(store: S, router: Router) -> Self {
        Self::of(Relay::new(store, router))
    }

    /// Takes over the store, the router, the configuration and the observers of a relay.
    pub(crate) fn of(relay: Relay<S>) -> Self {
        let risk_gate = relay.risk_gate().clone();
        let (store, router, config, observers) = relay.into_parts();
        Self {
            store,
            router,
            config,
            observers,
            risk_gate,
            gates: None,
            clock: TestClock::shared(),
            passed_at: TimeDelta::zero(),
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
    pub fn with_config(self, config: RelayConfig) -> Self {
        Self { config, gates: None, ..self }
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
        self.clock.now()
    }

    /// Puts the clock forward, by at most 1,000 years in total: database timestamps have an upper limit. Nothing is delivered
    /// meanwhile, as in an outage.
    pub fn advance(&mut self, by: Duration) {
        // The relay may have been created outside the runtime.
        self.clock.install();
        self.clock.set_ahead(self.clock.ahead_after(by));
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
    /// If the relay cannot start, for example because of a [risk](crate::SetupRisk), or the store fails.
    pub async fn pass(&mut self) -> PassResult {
        self.pass_with(DateTime::<Utc>::MAX_UTC).await
    }

    async fn pass_with(&mut self, schedules_end: DateTime<Utc>) -> PassResult {
        let _pass = self.clock.begin_pass();
        let gates =
            self.gates.get_or_insert_with(|| Arc::new(Gates::idle(&self.router, &self.config))).clone();
        // A relay looks for recovered handlers once a second, and not as soon as a call has succeeded.
        let has_time_passed = self.clock.ahead() > self.passed_at;
        self.passed_at = self.clock.ahead();
        // Each task of the pass holds a clone, so the count shows when all have ended.
        let faults = self.faults.clone();
        let alive = Arc::new(());
        let router = self.router.with_handlers(|run| {
            let run = faulty_handler(run, faults.clone());
            let alive = alive.clone();
            Arc::new(move |call| {
                let _ = &alive;
                run(call)
            })
        });
        let store = FaultyStore { store: self.store.clone(), faults: self.faults.clone(), schedules_end };
        let relay = Relay::new(store, router)
            .with_config(self.config.clone())
            .with_observers(self.observers.clone())
            .with_risk_gate(self.risk_gate.clone());
        let passed = tokio::select! {
            biased;
            () = self.faults.crashed() => PassResult::Crashed,
            report = relay.pass_through(gates, has_time_passed) => match report {
                Ok(report) => PassResult::Done(report),
                Err(error) => panic!("the pass of a test relay failed: {error}"),
            },
        };
        drop(relay);
        self.gates.take_if(|_| passed == PassResult::Crashed);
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
    /// time or end of a lease, and while a circuit is open, to its next probe. After a crash it continues with the next pass.
    ///
    /// It ends when each row is dispatched, dead, without a handler, or has waited for an hour for an unavailable or paused
    /// one; or after 10,000 passes. [`DrainReport::left`] contains the remaining rows.
    ///
    /// It delivers the occurrences of recurring events that are due when it begins, but doesn't wait for the next one, because there
    /// always is one. [`run_for`](Self::run_for) follows a schedule.
    ///
    /// It also finishes the started runs of the options' backfills, regardless of their rates. A run that has to wait, or has left
    /// out rows, is among the [warnings](DrainReport::warnings).
    ///
    /// # Panics
    ///
    /// If the relay cannot start or the store fails.
    pub async fn drain(&mut self) -> DrainReport {
        self.run(None).await
    }

    /// As [`drain`](Self::drain), but it handles only what is due, and doesn't put the clock forward. Events that are scheduled for
    /// later don't count as [left](DrainReport::left), but those that wait for a retry do.
    ///
    /// # Panics
    ///
    /// If the relay cannot start or the store fails.
    pub async fn drain_due(&mut self) -> DrainReport {
        self.run_for(Duration::ZERO).await
    }

    /// Puts the clock forward by `span`, and stops at each scheduled event, occurrence, retry and end of a lease on the way, to handle
    /// what is due. The result is as for [`drain_due`](Self::drain_due).
    ///
    /// It ends early if 10,000 passes don't finish what is due at one time.
    ///
    /// # Panics
    ///
    /// If the relay cannot start or the store fails.
    pub async fn run_for(&mut self, span: Duration) -> DrainReport {
        self.run(Some(span)).await
    }

    /// Runs passes for a span of time, or until nothing is left.
    async fn run(&mut self, span: Option<Duration>) -> DrainReport {
        let schedules_end = after(self.now(), span.unwrap_or_default());
        // Real time passes too, and isn't part of the span. Otherwise an event of the first pass, delayed by the span, would miss it.
        let last_ahead = span.map(|span| self.clock.ahead_after(span));
        let (mut passes, mut last_pass, mut crashes) = (0, MAX_PASSES, 0);
        let mut waits = Waits::default();
        let mut sum = PassReport::default();
        loop {
            passes += 1;
            let (now, ahead) = (self.now(), self.clock.ahead());
            let has_claimed = match self.pass_with(schedules_end).await {
                PassResult::Crashed => {
                    crashes += 1;
                    true
                }
                PassResult::Done(report) => {
                    sum.add(&report);
                    waits.record(&report, now)
                }
            };
            let mut side = match &self.side_work {
                Some(step) if !has_claimed || passes == last_pass => {
                    step(self.router.routes().to_vec()).await
                }
                _ => SideStep::default(),
            };
            let continues = has_claimed
                || side.has_advanced
                || self.wait_for(
                    &waits.upcoming(&*self.store, &self.router, self.gates.as_deref(), now).await,
                    last_ahead,
                );
            if span.is_some() && self.clock.ahead() > ahead {
                last_pass = passes + MAX_PASSES;
            }
            if !continues || passes == last_pass {
                side.warnings.extend(
                    continues.then(|| format!("the relay was stopped after {passes} passes, with work left")),
                );
                let is_for_later = if span.is_some() { is_scheduled } else { is_future_occurrence };
                let rows = self.rows().await;
                let left = rows.iter().filter(|row| is_unresolved(row) && !is_for_later(row, now));
                return DrainReport {
                    passes,
                    crashes,
                    report: sum,
                    left: Stored::new(left.cloned().collect()),
                    expired: last_expired(rows, sum.too_late),
                    warnings: self.print_warnings(side.warnings),
                };
            }
        }
    }

    /// Puts the clock forward to the next pass, at most until it is `last_ahead` of real time. Returns whether there is such a pass.
    fn wait_for(&self, upcoming: &Upcoming, last_ahead: Option<TimeDelta>) -> bool {
        let rest = last_ahead.map(|last| (last - self.clock.ahead()).max(TimeDelta::zero()));
        let is_awaited =
            |next: &DateTime<Utc>| rest.map_or(upcoming.has_work, |rest| *next <= self.now() + rest);
        match (upcoming.next.filter(is_awaited).or(upcoming.stored_ahead), last_ahead) {
            // The passes before a probe would mostly postpone rows again.
            (Some(next), None) => self.clock.advance_to(upcoming.probe.unwrap_or(next).max(next)),
            (Some(next), _) => self.clock.advance_to(next),
            (None, Some(last)) if last > self.clock.ahead() => self.clock.set_ahead(last),
            (None, _) => return false,
        }
        true
    }

    #[allow(clippy::print_stderr)] // Most tests have no subscriber for the log.
    fn print_warnings(&self, of_side_work: Vec<String>) -> Vec<String> {
        // A test chooses handlers in order to leave the others out, which then run nowhere.
        let risks = self.router.order_risks(&[]).into_iter();
        let mut warnings: Vec<_> = risks
            .filter(|risk| risk.severity() == RiskSeverity::Warning)
            .map(|risk| risk.to_string())
            .collect();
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
        keep_own_deliveries(&mut deliveries, &self.router);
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

/// Returns the `count` rows that have expired last.
fn last_expired(mut rows: Vec<OutboxRow>, count: u64) -> Stored {
    rows.retain(|row| matches!(row.last_error, Some((ErrorClass::TooLate, _))));
    rows.sort_by_key(|row| Reverse(row.finished_at));
    rows.truncate(usize::try_from(count).unwrap_or(usize::MAX));
    rows.sort_by_key(|row| row.id);
    Stored::new(rows)
}

fn is_unresolved(row: &OutboxRow) -> bool {
    row.finished_at.is_none() || (row.last_error.is_some() && row.resolved_at.is_none())
}

impl<S> fmt::Debug for TestRelay<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TestRelay")
            .field("router", &self.router)
            .field("config", &self.config)
            .field("ahead", &self.clock.ahead())
            .finish_non_exhaustive()
    }
}
