//! Takes the steps of a stored run: finds its last key, stores its pages, and records what it waits for.
//!
//! Any process can take any step, because a step locks the run's row and checks that it is unchanged. Processes leave a run to the one
//! that wrote it last only to save statements, and to keep its rate.

use super::{
    Backfill,
    audience::Audience,
    key::RowKey,
    locks::Contention,
    obstacle::Obstacle,
    pace::{Lead, OpenPages},
    page::{MIN_FAILED_PAGE, PAGE_ROWS, Page, Position},
    table::SourceTable,
};
use crate::{
    connection::GuardedTransaction,
    store::{
        SeaOrmStore,
        control::backfills::{self, StoredRun},
    },
};
use chrono::{DateTime, TimeDelta, Utc};
use outbox_core::{
    EventName, MessageId,
    operate::{BackfillRun, BackfillState, BackfillWait},
    spi::{Control, STORE_TIMEOUT, log},
};
use sea_orm::{Condition, DbErr};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::timeout;

/// The time without a write after which another process continues a run.
const TAKEOVER_AFTER: TimeDelta = TimeDelta::seconds(2);

/// The shortest interval between two writes of a run that waits for the same kind of obstacle.
const HEARTBEAT_INTERVAL: TimeDelta = TimeDelta::seconds(5);

/// The most left-out rows that a run names.
const MAX_NAMED_ROWS: usize = 10;

/// The stored form of [`BackfillRun::cursor`].
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct RunCursor {
    /// The process that wrote the run last.
    worker: Option<MessageId>,
    /// The highest key at the start. `None` until the first step.
    last: Option<RowKey>,
    position: Position,
    /// What decided the order of each key column at the last page.
    order: Vec<String>,
    #[serde(flatten)]
    open: OpenPages,
}

impl RunCursor {
    fn of(run: &BackfillRun) -> Result<Self, Obstacle> {
        let cursor = Option::<Self>::deserialize(&run.cursor).map(Option::unwrap_or_default);
        cursor.map_err(|error| {
            Obstacle::Problem(format!("its position can't be read ({error}); start it again"))
        })
    }
}

/// The result of a step that met no obstacle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StepResult {
    /// The step has made progress, and has read this many new keys.
    Advanced(usize),
    /// Another process has changed or locked the run.
    Overtaken,
}

/// The state that one process has for the runs of one backfill.
pub(super) struct Worker {
    pub(super) store: SeaOrmStore,
    pub(super) backfill: Backfill,
    id: MessageId,
    contention: Contention,
    lead: Lead,
}

impl Worker {
    pub(super) fn new(store: SeaOrmStore, backfill: Backfill) -> Self {
        Self {
            store,
            backfill,
            id: MessageId::new(),
            contention: Contention::default(),
            lead: Lead::default(),
        }
    }

    /// Whether the run is unfinished, and no other process works on it. A build that doesn't fit the run only records that, and only if
    /// no live relay fits.
    pub(super) fn may_continue(&self, run: &BackfillRun, control: &Control, now: DateTime<Utc>) -> bool {
        if !control.fits_run(&self.backfill.definition, run)
            && control.definitions_of(&run.name).any(|other| control.fits_run(other, run))
        {
            return false;
        }
        let is_other = Option::<MessageId>::deserialize(&run.cursor["worker"])
            .is_ok_and(|worker| worker.is_some_and(|worker| worker != self.id));
        // The time of the last write is in the future after the clock was set back.
        run.is_running() && !(is_other && (now - run.updated_at).abs() < TAKEOVER_AFTER)
    }

    /// Takes the next step of a run. `has_relay` returns whether an event would be delivered.
    pub(super) async fn step(
        &mut self,
        run: &BackfillRun,
        control: &Control,
        has_relay: &(dyn Fn(&EventName) -> bool + Sync),
    ) -> Result<StepResult, Obstacle> {
        let definition = self.backfill.definition.clone();
        if !control.fits_run(&definition, run) {
            let wanted = run.definition.as_ref().map_or_else(|| "revision 0".to_owned(), ToString::to_string);
            return Err(Obstacle::Problem(format!(
                "it was started with {wanted}, but this build has {definition}; deploy that build, or start the run again"
            )));
        }
        let audience = Audience { control, receivers: definition.receivers.as_ref(), has_relay };
        let mut cursor = RunCursor::of(run)?;
        cursor.open.check(&self.store, control, run.id, &mut self.lead).await?;

        let source = self.backfill.source.clone();
        let table = SourceTable::open(&self.store, &source, Condition::all()).await?;
        table.check_keys(cursor.position.keys().chain(&cursor.last))?;
        table.check_order(&mut cursor.order)?;
        if cursor.last.is_none() {
            return self.begin_run(run, &table, cursor).await;
        }
        self.store_page(run, &table, cursor, &audience).await
    }

    /// Stores the key at which the run ends, and then the number of rows.
    async fn begin_run(
        &self,
        run: &BackfillRun,
        table: &SourceTable<'_>,
        mut cursor: RunCursor,
    ) -> Result<StepResult, Obstacle> {
        cursor.last = table.last_key(&self.store).await?;
        let keyless = Page::of_keyless_rows(&self.store, table).await?;
        let tx = self.store.begin_with_table_lock_timeout().await?;
        if !backfills::try_lock(&self.store, &tx, run).await? {
            return Ok(tx.rollback().await.map(|()| StepResult::Overtaken)?);
        }
        log!(info, backfill = run.name, started_by = run.started_by, "a backfill has begun");
        self.commit(tx, with_counts(run, &keyless), cursor).await?;
        keyless.report(&self.store, &run.name);

        // The number only serves to show and check the progress, so the run doesn't depend on it.
        if let Ok(Ok(rows)) = timeout(STORE_TIMEOUT, table.count(&self.store)).await {
            let set_total = |stored: &mut BackfillRun| {
                stored.total_rows = Some(rows);
                stored.id == run.id
            };
            backfills::update(&self.store, &run.name, set_total).await?;
        }
        Ok(StepResult::Advanced(0))
    }

    async fn store_page(
        &mut self,
        run: &BackfillRun,
        table: &SourceTable<'_>,
        mut cursor: RunCursor,
        audience: &Audience<'_>,
    ) -> Result<StepResult, Obstacle> {
        let store = &self.store;
        let tx = self.contention.begin(store, table).await?;
        if !backfills::try_lock(store, &tx, run).await? {
            return Ok(tx.rollback().await.map(|()| StepResult::Overtaken)?);
        }

        let (page, keys) = match self.write_events(run, table, &tx, &mut cursor, audience).await {
            Ok(written) => written,
            Err(obstacle) => {
                // A dropped transaction would still hold the run's row when the wait is recorded.
                drop(tx.rollback().await);
                return Err(obstacle);
            }
        };

        let has_progress = keys > 0 || page.has_progress || cursor.position.is_finished();
        if has_progress {
            self.commit(tx, with_counts(run, &page), cursor).await?;
            page.report(store, &run.name);
        } else {
            tx.rollback().await?;
        }
        let has_new_keys = self.contention.record(store, page.busy, has_progress).await?;
        // A slow function can use all of a page's time on rows whose ordering keys didn't exist yet.
        let is_prepared = has_new_keys && page.is_cut && self.contention.stalls == 1;
        if has_progress || is_prepared {
            Ok(StepResult::Advanced(keys))
        } else {
            Err(self.contention.obstacle(table))
        }
    }

    /// Inserts the events of the next page, and moves the cursor behind it. Also returns the number of new keys.
    async fn write_events(
        &self,
        run: &BackfillRun,
        table: &SourceTable<'_>,
        tx: &GuardedTransaction,
        cursor: &mut RunCursor,
        audience: &Audience<'_>,
    ) -> Result<(Page, usize), Obstacle> {
        let limit =
            self.backfill.rows_per_second.map_or(PAGE_ROWS, |rate| PAGE_ROWS.min(rate.get() as usize));
        let keys = cursor.position.advance(table, &self.store, Some(tx), cursor.last.as_ref(), limit).await?;
        let mut page = Page::read(&self.store, table, tx, &mut cursor.position).await?;
        // A small table, or a low rate, has no page that is large enough to fail as a whole.
        if run.rows == 0 && (cursor.position.is_finished() || run.left_out >= MIN_FAILED_PAGE as u64) {
            page.require_a_row()?;
        }

        // The pacing recognises the run's events by it.
        let correlation_id = run.id.to_string();
        page.events.iter_mut().for_each(|event| event.correlation_id = Some(correlation_id.clone()));
        page.insert(&self.store, tx, audience).await?;
        cursor.open.add(&page.events);
        Ok((page, keys))
    }

    /// Writes the run with its new cursor, and commits.
    async fn commit(
        &self,
        tx: GuardedTransaction,
        mut run: BackfillRun,
        mut cursor: RunCursor,
    ) -> Result<(), DbErr> {
        cursor.worker = Some(self.id);
        run.wait = None;
        run.definition = Some(self.backfill.definition.clone());
        if cursor.last.is_none() || cursor.position.is_finished() {
            run.state = BackfillState::Finished;
            run.cursor = json!(null);
        } else {
            run.cursor = json!(cursor);
        }
        backfills::write(&self.store, &tx, &run).await?;
        tx.commit().await?;
        if !run.is_running() {
            let BackfillRun { name, rows, events, left_out, .. } = &run;
            log!(info, backfill = name, rows, events, left_out, "a backfill has stored its last page");
        }
        Ok(())
    }

    /// Stores what the run waits for. The write also shows that a process continues the run.
    pub(super) async fn record_wait(&self, stored: &StoredRun, obstacle: &Obstacle) -> Result<(), DbErr> {
        let StoredRun { run, read_at } = stored;
        let is_for_handlers = matches!(obstacle, Obstacle::Handlers(_));
        let known = run.wait.as_ref().filter(|wait| wait.is_for_handlers == is_for_handlers);
        if known.is_some() && (*read_at - run.updated_at).abs() < HEARTBEAT_INTERVAL {
            return Ok(());
        }
        let reason = obstacle.to_string();
        if !is_for_handlers && known.is_none_or(|wait| wait.reason != reason) {
            log!(warn, backfill = run.name, "a backfill waits, because {reason}");
        }

        let mut waiting = run.clone();
        let since = known.map_or(*read_at, |wait| wait.since);
        let mut wait = BackfillWait::new(reason, since, is_for_handlers);
        wait.is_for_dead_letters = matches!(obstacle, Obstacle::DeadLetters { .. });
        waiting.wait = Some(wait);
        let tx = self.store.begin_with_table_lock_timeout().await?;
        if backfills::try_lock(&self.store, &tx, run).await? {
            backfills::write(&self.store, &tx, &waiting).await?;
        }
        tx.commit().await
    }
}

fn with_counts(run: &BackfillRun, page: &Page) -> BackfillRun {
    let mut run = run.clone();
    run.rows += page.rows;
    run.events += page.events.len() as u64;
    run.left_out += page.left_out.len() as u64;
    run.left_out_rows.extend(page.left_out.iter().cloned());
    run.left_out_rows.truncate(MAX_NAMED_ROWS);
    run
}
