//! The task that continues the runs of a process, one step at a time.
//!
//! It sleeps until the relay's own read of `outbox_control` shows an unfinished run.

use super::{
    Backfill,
    obstacle::Obstacle,
    run::{StepResult, Worker},
};
use crate::{
    handler_pool::HandlerPool,
    store::{SeaOrmStore, control::backfills},
};
use outbox_core::{
    EventName, MessageId,
    spi::{Control, log},
};
use sea_orm::{DbBackend, DbErr};
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

/// The timeout of a step. It is long, because cancelling a statement closes its connection.
const STEP_TIMEOUT: Duration = Duration::from_secs(90);

/// The delay after another process has changed or locked the run.
const OVERTAKEN_DELAY: Duration = Duration::from_millis(250);

/// The pause between pages on SQLite. It exceeds SQLite's longest busy sleep, so each waiting writer retries once.
const SQLITE_PAUSE: Duration = Duration::from_millis(120);

/// The time after which a wait for handlers or for a lock is stored. Shorter ones are part of each run.
const REPORTED_AFTER: Duration = Duration::from_secs(1);

/// Continues the runs of these backfills until it is dropped. `store` has the connections of `pool`.
pub(crate) async fn run(store: SeaOrmStore, pool: HandlerPool, backfills: Vec<Backfill>) {
    let Some(mut reads) = store.backfills.as_ref().map(|feed| feed.control.subscribe()) else { return };
    let mut schedules: Vec<_> = backfills
        .into_iter()
        .map(|backfill| StepSchedule::new(Worker::new(store.clone(), backfill)))
        .collect();
    // The relay has read the runs before this task started.
    reads.mark_changed();
    loop {
        let next = schedules.iter().filter_map(|schedule| schedule.due).min();
        tokio::select! {
            biased;
            Ok(()) = reads.changed() => {
                let control = reads.borrow_and_update().clone();
                for schedule in &mut schedules { schedule.notice(&control); }
            }
            () = sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => {}
            else => return,
        }

        let control = reads.borrow().clone();
        for schedule in schedules.iter_mut().filter(|schedule| schedule.is_due()) {
            let _permit = pool.permits.take(pool.tables, None).await;
            // After an error, the relay's next read resumes the run. The relay also reports an outage of the database.
            let delay = Box::pin(schedule.step(&control)).await.unwrap_or_else(|error| {
                log!(debug, %error, "the run of a backfill can't be read or written");
                None
            });
            schedule.due = delay.map(|delay| Instant::now() + delay);
        }
    }
}

/// Decides when a worker takes its next step.
struct StepSchedule {
    worker: Worker,
    /// The run of the last step.
    run: Option<MessageId>,
    /// `None` while the backfill has no run that this process has to continue.
    due: Option<Instant>,
    waiting_since: Option<Instant>,
}

impl StepSchedule {
    fn new(worker: Worker) -> Self {
        Self { worker, run: None, due: None, waiting_since: None }
    }

    fn is_due(&self) -> bool {
        self.due.is_some_and(|due| due <= Instant::now())
    }

    /// Makes a step due if a run needs this process. A new run also ends the backoff of the previous one.
    fn notice(&mut self, control: &Control) {
        let run = control.backfills.iter().find(|run| run.name == self.worker.backfill.name());
        if let Some(run) = run.filter(|run| self.worker.may_continue(run, control, control.at))
            && (self.due.is_none() || self.run != Some(run.id))
        {
            self.due = Some(Instant::now());
        }
    }

    /// Takes a step, and returns the delay until the next one.
    async fn step(&mut self, control: &Control) -> Result<Option<Duration>, DbErr> {
        let began = Instant::now();
        let stored = backfills::read(&self.worker.store, self.worker.backfill.name()).await?;
        let Some(stored) =
            stored.filter(|stored| self.worker.may_continue(&stored.run, control, stored.read_at))
        else {
            self.waiting_since = None;
            return Ok(None);
        };
        if self.run.replace(stored.run.id) != Some(stored.run.id) {
            self.waiting_since = None;
        }

        let has_relay = |event: &EventName| control.is_read(event) == Some(true);
        let result = timeout(STEP_TIMEOUT, self.worker.step(&stored.run, control, &has_relay)).await;
        let too_slow = |_| Err(Obstacle::Problem(format!("a page took more than {STEP_TIMEOUT:?}")));
        match result.unwrap_or_else(too_slow) {
            Ok(StepResult::Overtaken) => Ok(Some(OVERTAKEN_DELAY)),
            Ok(StepResult::Advanced(keys)) => {
                self.waiting_since = None;
                Ok(Some(self.pause_after(keys, began.elapsed())))
            }
            Err(obstacle) => {
                let waited = self.waiting_since.get_or_insert(began).elapsed();
                if waited >= REPORTED_AFTER
                    || matches!(obstacle, Obstacle::Problem(_) | Obstacle::DeadLetters { .. })
                {
                    self.worker.record_wait(&stored, &obstacle).await?;
                }
                Ok(Some(backoff(&obstacle, waited)))
            }
        }
    }

    /// Returns the pause after a page with this many new keys.
    fn pause_after(&self, keys: usize, took: Duration) -> Duration {
        let allowed = |rate: u32| Duration::from_secs(keys as u64) / rate;
        let for_rate =
            self.worker.backfill.rows_per_second.map_or(Duration::ZERO, |rate| allowed(rate.get()));
        let is_sqlite = self.worker.store.dialect.backend == DbBackend::Sqlite;
        for_rate.saturating_sub(took).max(if is_sqlite { SQLITE_PAUSE } else { Duration::ZERO })
    }
}

/// Returns a delay that grows with the time that the run has already waited.
fn backoff(obstacle: &Obstacle, waited: Duration) -> Duration {
    let (shortest_ms, longest_ms) = match obstacle {
        Obstacle::Handlers(_) => (15, 1_000),
        Obstacle::Locked(_) => (20, 10_000),
        Obstacle::Problem(_)
        | Obstacle::DeadLetters { .. }
        | Obstacle::TableLocked(..)
        | Obstacle::Database(_) => (1_000, 20_000),
    };
    (waited / 4).clamp(Duration::from_millis(shortest_ms), Duration::from_millis(longest_ms))
}

/// Returns the steps with which a test's `drain` finishes the runs of these backfills, or `None` if there are none.
#[cfg(feature = "testing")]
pub(crate) fn for_tests(store: &SeaOrmStore, backfills: &[Backfill]) -> Option<outbox_core::spi::SideWork> {
    if backfills.is_empty() {
        return None;
    }
    let (store, backfills) = (store.clone(), backfills.to_vec());
    Some(std::sync::Arc::new(move |routes| Box::pin(step_in_test(store.clone(), backfills.clone(), routes))))
}

#[cfg(feature = "testing")]
async fn step_in_test(
    store: SeaOrmStore,
    backfills: Vec<Backfill>,
    routes: Vec<EventName>,
) -> outbox_core::spi::SideStep {
    let control = outbox_core::OutboxStore::control(&store).await;
    let control = control.unwrap_or_else(|error| panic!("the backfills can't be read: {error}"));
    let mut result = outbox_core::spi::SideStep::default();
    for backfill in backfills {
        let Some(run) = control.backfills.iter().find(|run| run.name == backfill.name()) else { continue };
        let name = &run.name;
        result
            .warnings
            .extend(run.describe_left_out().map(|rows| format!("the backfill {name} is incomplete: {rows}")));
        if !run.is_running() {
            continue;
        }
        let mut worker = Worker::new(store.clone(), backfill.rows_per_second(0));
        match worker.step(run, &control, &|event| routes.contains(event)).await {
            Ok(step) => result.has_advanced |= step != StepResult::Overtaken,
            Err(obstacle) => result.warnings.push(format!("the backfill {name} waits, because {obstacle}")),
        }
    }
    result
}
