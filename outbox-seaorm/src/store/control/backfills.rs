//! Stores the latest run of each backfill as a row of `outbox_control`.
//!
//! The row is also the run's lock. A page holds it from before it locks the application's rows until it commits, and writes the new
//! position in the same transaction.

use crate::{
    connection::GuardedTransaction,
    sql::control_kind::ControlKind,
    store::{SeaOrmStore, clock::clock, convert::store_error},
};
use chrono::{DateTime, Utc};
use outbox_core::{
    operate::{BackfillRun, BackfillState, OperateError},
    spi::{BackfillDefinition, Control, test_time},
};
use sea_orm::{ConnectionTrait, DbErr};
use serde_json::json;
use std::{collections::BTreeMap, sync::Arc};
use tokio::sync::watch;

const READ: &str = "SELECT {text value} AS value, updated_at, :now AS at FROM {control}
     WHERE kind = {kind backfill} AND name = :name";

const WRITE: &str =
    "INSERT INTO {control} (kind, name, value, updated_at) VALUES ({kind backfill}, :name, {json :run}, :now)
    {on_conflict kind, name} value = {new value}, updated_at = {new updated_at}";

/// Passes a relay's reads of `outbox_control` on to the task that runs backfills, so that the task needs no poll of its own.
#[derive(Debug)]
pub(crate) struct BackfillFeed {
    /// The backfills of this process, which its relay announces.
    pub(super) definitions: BTreeMap<String, BackfillDefinition>,
    /// The last read in which one of them was running.
    pub(crate) control: watch::Sender<Arc<Control>>,
}

impl BackfillFeed {
    /// Returns `None` if there are no backfills.
    pub(crate) fn of(backfills: impl Iterator<Item = (String, BackfillDefinition)>) -> Option<Arc<Self>> {
        let definitions: BTreeMap<_, _> = backfills.collect();
        (!definitions.is_empty()).then(|| Arc::new(Self { definitions, control: watch::Sender::default() }))
    }

    pub(super) fn offer(&self, control: &Control) {
        if control.backfills.iter().any(|run| run.is_running() && self.definitions.contains_key(&run.name)) {
            self.control.send_replace(Arc::new(control.clone()));
        }
    }
}

/// A run as it was read.
#[derive(Debug)]
pub(crate) struct StoredRun {
    pub(crate) run: BackfillRun,
    /// The database's clock at the read.
    pub(crate) read_at: DateTime<Utc>,
}

/// Returns `None` for a run that only a later release can read.
pub(super) fn parse(name: &str, value: &str, updated_at: DateTime<Utc>) -> Option<BackfillRun> {
    let mut run: BackfillRun = serde_json::from_str(value).ok()?;
    name.clone_into(&mut run.name);
    run.updated_at = updated_at;
    Some(run)
}

pub(crate) async fn read(store: &SeaOrmStore, name: &str) -> Result<Option<StoredRun>, DbErr> {
    select(store, &store.db, name, "").await
}

async fn select(
    store: &SeaOrmStore,
    db: &impl ConnectionTrait,
    name: &str,
    lock: &str,
) -> Result<Option<StoredRun>, DbErr> {
    let query = store.statement(&format!("{READ}{lock}"), &store.dialect.at(None).with("name", name));
    let Some(row) = db.query_one_raw(query).await? else { return Ok(None) };
    let value: Option<String> = row.try_get("", "value")?;
    let (updated_at, read_at) =
        (row.try_get("", "updated_at")?, test_time().unwrap_or(row.try_get("", "at")?));
    Ok(value.and_then(|value| parse(name, &value, updated_at)).map(|run| StoredRun { run, read_at }))
}

/// Locks a run without waiting. Returns `false` if another process has the lock, or has changed the run since it was read.
pub(crate) async fn try_lock(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    run: &BackfillRun,
) -> Result<bool, DbErr> {
    Ok(select(store, tx, &run.name, "{skip_locked}").await?.is_some_and(|locked| locked.run == *run))
}

pub(crate) async fn write(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    run: &BackfillRun,
) -> Result<(), DbErr> {
    let params = store.now().with("name", &*run.name).with("run", json!(run).to_string());
    store.execute(tx, WRITE, &params).await.map(drop)
}

/// Changes a run, after the page that is being stored. Returns `None` if there is no run, or if `change` returns `false`.
pub(crate) async fn update(
    store: &SeaOrmStore,
    name: &str,
    change: impl FnOnce(&mut BackfillRun) -> bool,
) -> Result<Option<BackfillRun>, DbErr> {
    let tx = store.begin().await?;
    let mut run = select(store, &tx, name, "{lock}").await?.map(|stored| stored.run);
    let changed = run.take_if(change);
    if let Some(run) = &changed {
        write(store, &tx, run).await?;
    }
    tx.commit().await.map(|()| changed)
}

/// Stores a new run, which replaces any earlier one.
pub(crate) async fn start(
    store: &SeaOrmStore,
    name: &str,
    definition: Option<BackfillDefinition>,
    by: &str,
) -> Result<BackfillRun, DbErr> {
    let run = BackfillRun::new(name, definition, by, clock(store).await?);
    let tx = store.begin().await?;
    write(store, &tx, &run).await?;
    tx.commit().await.map(|()| run)
}

/// Stores a new run unless the backfill has one. Returns whether this call has stored it.
pub(crate) async fn start_once(
    store: &SeaOrmStore,
    name: &str,
    definition: BackfillDefinition,
    by: &str,
) -> Result<bool, DbErr> {
    // The INSERT would wait for a page, and leave an error in the server's log at each start of a replica.
    if read(store, name).await?.is_some() {
        return Ok(false);
    }
    let run = json!(BackfillRun::new(name, Some(definition), by, clock(store).await?)).to_string();
    let tx = store.begin().await?;
    if super::compare_and_set(store, &tx, (ControlKind::Backfill, name), None, &run).await? {
        tx.commit().await.map(|()| true)
    } else {
        tx.rollback().await.map(|()| false)
    }
}

/// Starts a run for an operator, who has only typed its name. The run gets the definition of the live relays.
pub(crate) async fn start_announced(
    store: &SeaOrmStore,
    name: &str,
    by: &str,
) -> Result<BackfillRun, OperateError> {
    OperateError::check_texts(by, None)?;
    let control = super::read(store).await?;
    if !control.announced_backfills.contains(name) {
        let nearest = control.nearest_backfill(name).map(str::to_owned);
        return Err(OperateError::Backfill { name: name.to_owned(), nearest });
    }
    let definition = control.definitions_of(name).next();
    if definition.is_some_and(|first| {
        control.definitions_of(name).any(|other| !control.is_same_backfill(first, other))
    }) {
        return Err(OperateError::BackfillDiffers { name: name.to_owned() });
    }
    Ok(start(store, name, definition.cloned(), by)
        .await
        .map_err(|error| store_error("start a backfill", error))?)
}

pub(crate) async fn cancel(store: &SeaOrmStore, name: &str, by: &str) -> Result<BackfillRun, OperateError> {
    OperateError::check_texts(by, None)?;
    let cancel = |run: &mut BackfillRun| {
        let is_incomplete = run.left_out > 0 || run.unseen_rows().is_some();
        let is_open = run.is_running() || (run.state == BackfillState::Finished && is_incomplete);
        run.state = BackfillState::Cancelled;
        run.cancelled_by = Some(by.to_owned());
        run.wait = None;
        is_open
    };
    let run = update(store, name, cancel).await.map_err(|error| store_error("cancel a backfill", error))?;
    run.ok_or_else(|| OperateError::BackfillNotRunning { name: name.to_owned() })
}
