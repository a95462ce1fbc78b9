//! Runs one step of a catch-up, which adds deliveries of past events for a handler. `outbox_core::spi::catch_up`
//! chooses the events.

use super::filter::has_header;
use crate::{
    connection::GuardedTransaction,
    sql::template::{Param, Params},
    store::{
        SeaOrmStore,
        claiming::turns::{ids_by_key_index, keys_params},
        conflict::retried,
        control::{deletions, jobs},
        convert::{event_name, progress, store_error},
        finishing::deliveries::{hand_over, open_queues, reassign_reused_ids},
    },
};
use outbox_core::{
    ErrorClass, RowId, StoreError, StoreErrorKind,
    spi::{
        catch_up::{Past, PastRow, Reached, Step},
        delivery::{Table, queue_key, queue_name},
    },
};
use sea_orm::{ConnectionTrait, DbBackend, DbErr, QueryResult};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// How long a catch-up blocks claims of ordered rows while it waits for claimed rows to finish. Without this wait, it
/// could never get past an ordering key that always has a claimed row.
const BUSY_KEYS_TIMEOUT: Duration = Duration::from_secs(1);

/// Selects the lowest outbox id that a catch-up from the time `:since` can cover. `id + 0` makes the planner use the
/// indexes of the timestamps instead of the primary key.
const FIRST: &str = "SELECT MIN(id) AS id FROM (
        SELECT MIN(id + 0) AS id FROM {outbox} {live_index} WHERE finished_at >= :since
         UNION ALL SELECT MIN(id + 0) FROM {outbox} WHERE resolved_at >= :since
         UNION ALL SELECT MIN(id + 0) FROM {outbox} {live_index}
                    WHERE finished_at IS NULL AND (claims > 0 OR handler_progress IS NOT NULL)) AS firsts";

/// Selects the next page of outbox rows that aren't replays, each with the state of its latest replay, if any.
const ROWS: &str = "SELECT o.id, o.event_type, o.event_version, o.ordering_key, o.status = 'dead' AS is_dead, o.finished_at,
        o.resolved_at, n.lease_token IS NOT NULL AS leased, n.status = 'dispatched' OR n.resolved_at IS NOT NULL AS ended,
        n.status = 'dead' AND n.resolved_at IS NULL AS is_dead_letter, n.error_class, n.operated_by,
        {text n.handler_progress} AS handler_progress, o.has_header
      FROM (SELECT id, message_id, event_type, event_version, ordering_key, status, resolved_at, finished_at,
                   :has_header AS has_header
              FROM {outbox} WHERE id > :after AND replay = 0 ORDER BY id LIMIT :limit) AS o
      JOIN {outbox} AS n ON n.id = CASE WHEN o.status = 'dead'
           THEN (SELECT{by_message r} r.id FROM {outbox} AS r WHERE r.message_id = o.message_id ORDER BY r.replay DESC LIMIT 1) ELSE o.id END
     ORDER BY o.id";

/// Selects a claimed row of each listed ordering key.
const LEASED: &str = "SELECT {bigint r.n} AS n, (
        SELECT id FROM {outbox} {live_key_index}
         WHERE finished_at IS NULL AND {same_key r.k} AND lease_token IS NOT NULL ORDER BY ordering_key, id LIMIT 1) AS id
      FROM {key_list}";

/// Selects, for each listed ordering key, an unfinished delivery that lacks the header by which a catch-up filters.
const MIXED: &str = "SELECT {bigint r.n} AS n, (
        SELECT id FROM {outbox} {live_key_index}
         WHERE finished_at IS NULL AND {same_key r.k} AND NOT (:has_header) ORDER BY ordering_key, id LIMIT 1) AS id
      FROM {key_list}";

/// Selects a handler's existing deliveries of the listed outbox rows.
const DELIVERIES: &str = "SELECT{deliveries_by_message d} o.id, d.id AS delivery, d.lease_token IS NOT NULL AS leased, d.error_class,
        d.resolved_at IS NOT NULL AS ended, d.operated_by
      FROM {outbox} AS o{by_id}
      {join_deliveries_of o} AS d ON d.message_id = o.message_id AND d.event_type = {queue_name o.event_type}
     WHERE o.id {ids} AND d.occurred_at = o.occurred_at ORDER BY d.replay";

const DELETE: &str = "{delete outbox} FROM {with_ids outbox} AND lease_token IS NULL";

const KEPT: &str = "SELECT id FROM {outbox} WHERE id {ids}";

/// A handler's deliveries by outbox row: the state of the latest delivery, and the ids of the delivery and its replays.
type Deliveries = BTreeMap<RowId, (Past, Vec<i64>)>;

pub(in crate::store) async fn step(store: &SeaOrmStore, step: &mut Step) -> Result<(), StoreError> {
    let after = match step.job.after {
        None => before_first(store, step).await.map_err(failed)?,
        after => after,
    };
    let params =
        Params::default().with("after", after.unwrap_or(i64::MAX)).with("limit", i64::from(step.rows));
    let params = params.with("has_header", header_condition(step));
    let seen = past_rows(&store.search(ROWS, &params).await.map_err(failed)?).map_err(failed)?;
    let started = Instant::now();
    let locks_lanes = !step.dry_run && seen.iter().any(|row| step.wants(row));
    *step = retried(|| run_step(store, step.clone(), &params, &seen)).await?;
    if locks_lanes {
        // Leave the lanes unlocked for half of the time, so that ordered claims make progress.
        sleep(started.elapsed()).await;
    }
    Ok(())
}

fn header_condition(step: &Step) -> Param {
    Param::All(vec![step.job.header.as_ref().map_or_else(|| ("1 = 1", Params::default()), has_header)])
}

async fn before_first(store: &SeaOrmStore, step: &Step) -> Result<Option<i64>, DbErr> {
    let rows =
        store.search(FIRST, &Params::default().with("since", store.dialect.time(step.job.since))).await?;
    let first = rows.first().map(|row| row.try_get::<Option<i64>>("", "id")).transpose()?;
    Ok(first.flatten().map(|id| id - 1))
}

/// Runs one step of a catch-up in a transaction, and returns the next step. `seen` holds the step's rows as read
/// without locks.
async fn run_step(
    store: &SeaOrmStore,
    mut step: Step,
    params: &Params,
    seen: &[PastRow],
) -> Result<Step, StoreError> {
    let tx = store.begin().await.map_err(failed)?;
    if !step.dry_run && !jobs::lock(store, &tx, &step).await.map_err(failed)? {
        tx.rollback().await.map_err(failed)?;
        step.reached = Reached::TakenOver;
        return Ok(step);
    }
    let was_stored = step.is_stored;
    let mut rows = seen.to_vec();
    if rows.iter().any(|row| step.wants(row)) {
        let (busy, known) = lock_and_reload(store, &tx, &step, params, &mut rows).await.map_err(failed)?;
        let deleted_until = deletions::dispatched_until(store, &tx).await.map_err(failed)?;
        let mixed = mixed_keys(store, &tx, &step, &rows, &known).await.map_err(failed)?;
        let chosen =
            step.choose(&rows, &busy, &mixed, deleted_until, |id| known.get(&id).map(|(state, _)| *state));
        if !step.dry_run && !replace(store, &tx, &step, &chosen, &known).await.map_err(failed)? {
            tx.rollback().await.map_err(failed)?;
            let text = "cannot catch up, because a purge keeps deleting the events; choose a later start";
            return Err(StoreError::new(StoreErrorKind::Conflict, text));
        }
        if !step.dry_run {
            // A delivery of an earlier step can have lost its turn behind one that is now replaced.
            let replaced = rows.iter().filter(|row| known.contains_key(&row.id) && chosen.contains(&row.id));
            let keys: BTreeSet<_> =
                replaced.filter_map(|row| Some(queue_key(&step.job.handler, row.key.as_ref()?))).collect();
            if !keys.is_empty() {
                store.of(Table::Deliveries).give_turns(&tx, &Vec::from_iter(keys)).await.map_err(failed)?;
            }
        }
    }
    step.advance(&rows);
    if was_stored || step.is_stored {
        jobs::write(store, &tx, &step).await.map_err(failed)?;
    }
    tx.commit().await.map_err(failed)?;
    Ok(step)
}

/// Blocks all claims of ordered rows and reloads `rows`. Returns the ordering keys that have a claimed row, and the
/// handler's existing deliveries. A dry run only reads the deliveries.
async fn lock_and_reload(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    step: &Step,
    params: &Params,
    rows: &mut Vec<PastRow>,
) -> Result<(BTreeSet<String>, Deliveries), DbErr> {
    let handler = &step.job.handler;
    let started = Instant::now();
    if step.dry_run {
        let wanted: Vec<_> = rows.iter().filter(|row| step.wants(row)).collect();
        return Ok((BTreeSet::new(), deliveries_of(store, tx, handler, &wanted).await?));
    }
    if open_queues(store, tx, &[handler].into()).await?.is_empty() {
        return Err(DbErr::Custom(format!("the queue of {handler} was closed meanwhile; try again")));
    }
    store.lock_lanes(tx, (0..=u8::MAX).collect()).await?;
    loop {
        *rows = past_rows(&tx.query_all_raw(store.statement(ROWS, params)).await?)?;
        let wanted: Vec<_> = rows.iter().filter(|row| step.wants(row)).collect();
        let known = deliveries_of(store, tx, handler, &wanted).await?;
        let busy = leased_keys(store, tx, &wanted).await?;
        let is_idle = busy.is_empty() && known.values().all(|(state, _)| *state != Past::Leased);
        // On SQLite, this transaction would keep the relays from marking their rows.
        let may_wait = step.is_repeated()
            && store.dialect.backend != DbBackend::Sqlite
            && started.elapsed() < BUSY_KEYS_TIMEOUT;
        if is_idle || !may_wait {
            return Ok((busy, known));
        }
        sleep(BUSY_KEYS_TIMEOUT / 50).await;
    }
}

/// Adds deliveries for the events that a catch-up has chosen, replacing existing ones. Returns `false` if an event
/// whose delivery was replaced has been deleted meanwhile, which leaves it without a delivery. Purges of earlier
/// releases can cause that, because they ignore catch-ups.
async fn replace(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    step: &Step,
    chosen: &[RowId],
    known: &Deliveries,
) -> Result<bool, DbErr> {
    let events: Vec<_> = chosen.iter().filter(|id| known.contains_key(id)).collect();
    if !events.is_empty() {
        let rows = events.iter().flat_map(|id| &known[id].1).copied();
        let params = Params::default().with("ids", store.dialect.ids(rows));
        store.of(Table::Deliveries).execute(tx, DELETE, &params).await?;
    }
    reassign_reused_ids(store, tx, chosen).await?;
    hand_over(store, tx, &[&step.job.handler], chosen, Some((&step.job.by, step.job.reason.as_deref())))
        .await?;
    if events.is_empty() {
        return Ok(true);
    }
    let params = Params::default().with("ids", store.dialect.ids(events.iter().map(|id| id.0)));
    Ok(tx.query_all_raw(store.statement(KEPT, &params)).await?.len() == events.len())
}

async fn leased_keys(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    rows: &[&PastRow],
) -> Result<BTreeSet<String>, DbErr> {
    let keys = Vec::from_iter(rows.iter().flat_map(|row| &row.key).collect::<BTreeSet<_>>());
    let params = keys_params(store, keys.iter().copied(), &[]);
    let leased = ids_by_key_index(&tx.query_all_raw(store.statement(LEASED, &params)).await?)?;
    Ok(leased.into_iter().map(|(index, _)| keys[index].clone()).collect())
}

/// Returns the ordering keys that have both a delivery that this step of a catch-up could replace, and an unfinished
/// delivery without the header by which the catch-up filters.
async fn mixed_keys(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    step: &Step,
    rows: &[PastRow],
    known: &Deliveries,
) -> Result<BTreeSet<String>, DbErr> {
    let delivered = rows.iter().filter(|row| step.job.header.is_some() && known.contains_key(&row.id));
    let keys = Vec::from_iter(delivered.flat_map(|row| &row.key).collect::<BTreeSet<_>>());
    if keys.is_empty() {
        return Ok(BTreeSet::new());
    }
    let store = store.of(Table::Deliveries);
    let stored = keys.iter().map(|key| queue_key(&step.job.handler, key));
    let params = keys_params(&store, stored.collect::<Vec<_>>().iter(), &[])
        .with("has_header", header_condition(step));
    let mixed = ids_by_key_index(&tx.query_all_raw(store.statement(MIXED, &params)).await?)?;
    Ok(mixed.into_iter().map(|(index, _)| keys[index].clone()).collect())
}

async fn deliveries_of(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    handler: &str,
    rows: &[&PastRow],
) -> Result<Deliveries, DbErr> {
    let mut known = BTreeMap::new();
    if rows.is_empty() {
        return Ok(known);
    }
    let ids = store.dialect.ids(rows.iter().map(|row| row.id.0));
    let params = Params::default().with("ids", ids).with("queue", queue_name(handler, ""));
    for row in tx.query_all_raw(store.statement(DELIVERIES, &params)).await? {
        let newest = state(&row)?;
        let (state, rows) = known.entry(RowId(row.try_get("", "id")?)).or_insert((newest, Vec::new()));
        *state = newest;
        rows.push(row.try_get("", "delivery")?);
    }
    Ok(known)
}

fn state(row: &QueryResult) -> Result<Past, DbErr> {
    let text = |column| row.try_get::<Option<String>>("", column);
    // A class that this version doesn't know still shows that the row is a dead letter.
    let class = text("error_class")?.map(|class| class.parse().unwrap_or(ErrorClass::Unreadable));
    Ok(Past::of(
        row.try_get("", "leased")?,
        row.try_get("", "ended")?,
        class,
        text("operated_by")?.as_deref(),
    ))
}

fn past_rows(rows: &[QueryResult]) -> Result<Vec<PastRow>, DbErr> {
    let past = |row: &QueryResult| {
        let id = RowId(row.try_get("", "id")?);
        let is_dead = row.try_get("", "is_dead")?;
        let finished_at: Option<_> = row.try_get("", "finished_at")?;
        Ok(PastRow {
            id,
            event: event_name(row)?,
            key: row.try_get("", "ordering_key")?,
            ended_at: if is_dead { row.try_get("", "resolved_at")? } else { finished_at },
            died_at: if is_dead { finished_at } else { None },
            state: state(row)?,
            is_dead_letter: row.try_get("", "is_dead_letter")?,
            has_header: row.try_get("", "has_header")?,
            // A row whose progress can't be read isn't dispatched, so its handlers are still owed it.
            progress: progress(row, id).unwrap_or_default(),
        })
    };
    rows.iter().map(past).collect()
}

fn failed(error: DbErr) -> StoreError {
    store_error("catch up", error)
}
