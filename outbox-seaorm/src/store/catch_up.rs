//! One step of a catch-up. `outbox_core::operate::CatchUpStep` chooses the events.

use super::{
    SeaOrmStore,
    conflict::retried,
    convert::{event_name, progress, store_error},
    deliveries::{hand_over, open_queues},
    turns::{keys_params, places},
};
use crate::{connection::GuardedTransaction, sql::template::Params};
use outbox_core::{
    RowId, StoreError,
    operate::{CatchUpStep, PastDelivery, PastRow},
    spi::{
        StoreErrorKind,
        delivery::{Table, queue_name},
    },
};
use sea_orm::{ConnectionTrait, DbBackend, DbErr, QueryResult};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// How long the lanes stay locked, at most, so that the rows of keys that are never idle can end.
const MAX_WAIT: Duration = Duration::from_secs(1);

/// The first row that can be selected. With `id + 0`, the indexes of the times are used, and not the primary key.
const FIRST: &str = "SELECT MIN(id) AS id FROM (
        SELECT MIN(id + 0) AS id FROM {outbox} {live_index} WHERE finished_at >= :since
         UNION ALL SELECT MIN(id + 0) FROM {outbox} WHERE resolved_at >= :since
         UNION ALL SELECT MIN(id + 0) FROM {outbox} {live_index}
                    WHERE finished_at IS NULL AND (claims > 0 OR handler_progress IS NOT NULL)) AS firsts";

/// The first rows of the next messages, each with the state of its newest row.
const ROWS: &str = "SELECT o.id, o.event_type, o.event_version, o.ordering_key, o.lease_token IS NOT NULL AS leased,
        CASE WHEN o.status = 'dead' THEN o.resolved_at ELSE o.finished_at END AS finished,
        n.status, {text n.handler_progress} AS handler_progress
      FROM (SELECT id, message_id, event_type, event_version, ordering_key, lease_token, status, resolved_at, finished_at
              FROM {outbox} WHERE id > :after AND replay = 0 ORDER BY id LIMIT :limit) AS o
      JOIN {outbox} AS n ON n.id = CASE WHEN o.status = 'dead'
           THEN (SELECT r.id FROM {outbox} AS r WHERE r.message_id = o.message_id ORDER BY r.replay DESC LIMIT 1) ELSE o.id END
     ORDER BY o.id";

/// A row of each key that a relay has.
const LEASED: &str = "SELECT {bigint r.n} AS n, (
        SELECT id FROM {outbox} {live_key_index}
         WHERE finished_at IS NULL AND {same_key r.k} AND lease_token IS NOT NULL ORDER BY ordering_key, id LIMIT 1) AS id
      FROM {key_list}";

/// The deliveries that the handler has of some events.
const DELIVERIES: &str = "SELECT o.id, d.id AS delivery, d.lease_token IS NOT NULL AS leased, d.error_class,
        d.resolved_at IS NOT NULL AS resolved, d.operated_by IS NOT NULL AS operated
      FROM {outbox} AS o JOIN {deliveries} AS d ON d.message_id = o.message_id AND d.event_type = {queue_name o.event_type}
     WHERE o.id {ids} ORDER BY d.replay";

const DELETE: &str = "{delete outbox} FROM {with_ids outbox} AND lease_token IS NULL";

const KEPT: &str = "SELECT id FROM {outbox} WHERE id {ids}";

pub(super) async fn step(store: &SeaOrmStore, step: &mut CatchUpStep<'_>) -> Result<bool, StoreError> {
    let Some(after) = (match step.after {
        None => before_first(store, step).await.map_err(failed)?,
        after => after,
    }) else {
        return Ok(false);
    };
    let params = Params::default().with("after", after.0).with("limit", i64::from(CatchUpStep::ROWS));
    let mut rows = past_rows(&store.search(ROWS, &params).await.map_err(failed)?)?;
    if rows.iter().any(|row| step.wants(row)) {
        let started = Instant::now();
        (*step, rows) = retried(|| add_deliveries(store, step.clone(), &params, &rows)).await?;
        if !step.request.dry_run {
            // Claims of ordered rows get half of the time.
            sleep(started.elapsed()).await;
        }
    }
    step.after = rows.last().map(|row| row.id).or(Some(after));
    Ok(rows.len() == CatchUpStep::ROWS as usize)
}

async fn before_first(store: &SeaOrmStore, step: &CatchUpStep<'_>) -> Result<Option<RowId>, DbErr> {
    let rows =
        store.search(FIRST, &Params::default().with("since", store.dialect.time(step.request.since))).await?;
    let first = rows.first().map(|row| row.try_get::<Option<i64>>("", "id")).transpose()?;
    Ok(first.flatten().map(|id| RowId(id - 1)))
}

/// Returns the next state of the catch-up, and the rows that it has read. `seen` are the same rows before the lanes were locked.
async fn add_deliveries<'a>(
    store: &SeaOrmStore,
    mut step: CatchUpStep<'a>,
    params: &Params,
    seen: &[PastRow],
) -> Result<(CatchUpStep<'a>, Vec<PastRow>), StoreError> {
    let (handler, is_dry) = (step.request.handler.to_owned(), step.request.dry_run);
    let tx = store.begin_search().await.map_err(failed)?;
    let (mut rows, started) = (seen.to_vec(), Instant::now());
    if !is_dry {
        if open_queues(store, &tx, &[&handler].into()).await.map_err(failed)?.is_empty() {
            return Err(failed(DbErr::Custom(format!(
                "the queue of {handler} was closed meanwhile; try again"
            ))));
        }
        store.lock_lanes(&tx, (0..=u8::MAX).collect()).await.map_err(failed)?;
    }
    let (busy, known) = loop {
        if !is_dry {
            rows = past_rows(&tx.query_all_raw(store.statement(ROWS, params)).await.map_err(failed)?)?;
        }
        let wanted: Vec<_> = rows.iter().filter(|row| step.wants(row)).collect();
        let known = deliveries_of(store, &tx, &handler, &wanted).await.map_err(failed)?;
        let busy =
            if is_dry { BTreeSet::new() } else { leased_keys(store, &tx, &wanted).await.map_err(failed)? };
        let is_idle = busy.is_empty() && known.values().all(|(state, _)| *state != PastDelivery::Leased);
        // On SQLite, this transaction would keep the relays from marking their rows.
        let may_wait =
            step.is_repeated() && store.dialect.backend != DbBackend::Sqlite && started.elapsed() < MAX_WAIT;
        if is_idle || !may_wait {
            break (busy, known);
        }
        sleep(MAX_WAIT / 50).await;
    };
    let chosen = step.choose(&rows, &busy, |id| known.get(&id).map(|(state, _)| *state));
    if !is_dry && !replace(store, &tx, &step, &chosen, &known).await.map_err(failed)? {
        tx.rollback().await.map_err(failed)?;
        let text = "cannot catch up, because a purge keeps deleting the events; choose a later start";
        return Err(StoreError::new(StoreErrorKind::Conflict, text));
    }
    tx.commit().await.map_err(failed)?;
    Ok((step, rows))
}

/// Gives the chosen events new deliveries in place of those that they have. Returns `false` if such an event was purged
/// meanwhile, which leaves it without any.
async fn replace(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    step: &CatchUpStep<'_>,
    chosen: &[RowId],
    known: &BTreeMap<RowId, (PastDelivery, Vec<i64>)>,
) -> Result<bool, DbErr> {
    let events: Vec<_> = chosen.iter().filter(|id| known.contains_key(id)).collect();
    if !events.is_empty() {
        let rows = events.iter().flat_map(|id| &known[id].1).copied();
        let params = Params::default().with("ids", store.dialect.ids(rows));
        store.of(Table::Deliveries).execute(tx, DELETE, &params).await?;
    }
    hand_over(store, tx, step.request.handler, chosen, Some((step.by, step.reason))).await?;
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
    let leased = places(&tx.query_all_raw(store.statement(LEASED, &params)).await?)?;
    Ok(leased.into_iter().map(|(place, _)| keys[place].clone()).collect())
}

/// For each event that has a delivery: the state of its newest row, and all its rows.
async fn deliveries_of(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    handler: &str,
    rows: &[&PastRow],
) -> Result<BTreeMap<RowId, (PastDelivery, Vec<i64>)>, DbErr> {
    let mut known = BTreeMap::new();
    if rows.is_empty() {
        return Ok(known);
    }
    let ids = store.dialect.ids(rows.iter().map(|row| row.id.0));
    let params = Params::default().with("ids", ids).with("queue", queue_name(handler, ""));
    for row in tx.query_all_raw(store.statement(DELIVERIES, &params)).await? {
        let class = row.try_get::<Option<String>>("", "error_class")?.and_then(|class| class.parse().ok());
        let is = |column| row.try_get("", column);
        let newest = PastDelivery::of(is("leased")?, is("resolved")?, is("operated")?, class);
        let (state, rows) = known.entry(RowId(row.try_get("", "id")?)).or_insert((newest, Vec::new()));
        *state = newest;
        rows.push(row.try_get("", "delivery")?);
    }
    Ok(known)
}

fn past_rows(rows: &[QueryResult]) -> Result<Vec<PastRow>, StoreError> {
    let past = |row: &QueryResult| {
        let id = RowId(row.try_get("", "id")?);
        Ok(PastRow {
            id,
            event: event_name(row)?,
            key: row.try_get("", "ordering_key")?,
            finished_at: row.try_get("", "finished")?,
            is_dispatched: row.try_get::<String>("", "status")? == "dispatched",
            // A row whose progress can't be read isn't dispatched, so its handlers are still owed it.
            progress: progress(row, id).unwrap_or_default(),
            is_leased: row.try_get("", "leased")?,
        })
    };
    rows.iter().map(past).collect::<Result<_, DbErr>>().map_err(failed)
}

fn failed(error: DbErr) -> StoreError {
    store_error("catch up", error)
}
