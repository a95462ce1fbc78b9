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
        convert::{event_name, progress, receivers, store_error},
        finishing::deliveries::{OPEN, Purpose, hand_over, open_queues, reassign_reused_ids, set_uncertain},
        unhandled,
    },
};
use outbox_core::{
    ErrorClass, RowId, StoreError, StoreErrorKind,
    spi::{
        ReceiverIds,
        catch_up::{Past, PastRow, Reached, STILL_UNCERTAIN, Step},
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
                    WHERE finished_at IS NULL AND (claims > 0 OR handler_progress IS NOT NULL OR ordering_key IS NOT NULL)) AS firsts";

/// Selects the next page of outbox rows that aren't replays, each with the state of its latest replay, if any.
const ROWS: &str = "SELECT o.id, o.event_type, o.event_version, o.ordering_key, o.status = 'dead' AS is_dead, o.finished_at,
        o.resolved_at, n.lease_token IS NOT NULL AS leased, n.status = 'dispatched' OR n.resolved_at IS NOT NULL AS ended,
        n.status = 'dead' AND n.resolved_at IS NULL AS is_dead_letter, n.error_class, n.operated_by, n.available_at, n.claims,
        {text n.handler_progress} AS handler_progress, o.has_header,
        CASE WHEN {text n.headers} LIKE :receivers THEN {text n.headers} END AS headers
      FROM (SELECT id, message_id, event_type, event_version, ordering_key, status, resolved_at, finished_at,
                   :has_header AS has_header
              FROM :source ORDER BY id LIMIT :limit) AS o
      JOIN {outbox} AS n ON n.id = CASE WHEN o.status = 'dead'
           THEN (SELECT{by_message r} r.id FROM {outbox} AS r WHERE r.message_id = o.message_id ORDER BY r.replay DESC LIMIT 1) ELSE o.id END
     ORDER BY o.id";

/// The `:source` of [`ROWS`] that reads the outbox by id.
const BY_ID: &str = "{outbox} WHERE id > :after AND replay = 0";

/// Selects the rows that can matter to a catch-up from the time `:since`; see `Step::candidates`.
const CANDIDATES: &str = "SELECT id, replay FROM {outbox} {live_index} WHERE finished_at >= :since
     UNION SELECT id, replay FROM {outbox} WHERE resolved_at >= :since
     UNION SELECT id, replay FROM {outbox} {live_index} WHERE finished_at IS NULL
     UNION SELECT d.id, d.replay FROM {outbox} AS d {unresolved_index} WHERE {unresolved d}";

/// Selects the next page of them. With `+ 0`, the planner can't use the primary key instead of their indexes.
const NEXT_CANDIDATES: &str = "SELECT id AS wanted FROM (:candidates) AS candidates
     WHERE id + 0 > :after AND replay + 0 = 0 ORDER BY id + 0 LIMIT :limit";

/// Selects a claimed row of each listed ordering key.
const LEASED: &str = "SELECT {bigint r.n} AS n, (
        SELECT id FROM {outbox} {live_key_index}
         WHERE finished_at IS NULL AND {same_key r.k} AND lease_token IS NOT NULL ORDER BY ordering_key, id LIMIT 1) AS id
      FROM {key_list}";

/// Selects a handler's existing deliveries of the listed outbox rows.
const DELIVERIES: &str = "SELECT{deliveries_by_message d} o.id, d.id AS delivery, d.lease_token IS NOT NULL AS leased, d.error_class, d.claims,
        d.resolved_at IS NOT NULL AS ended, d.operated_by, {text d.handler_progress} AS handler_progress
      FROM {outbox} AS o{by_id}
      {join_deliveries_of o} AS d ON d.message_id = o.message_id AND d.event_type = {queue_name o.event_type}
     WHERE o.id {ids} AND d.occurred_at = o.occurred_at ORDER BY d.replay";

const DELETE: &str = "{delete outbox} FROM {with_ids outbox} AND lease_token IS NULL";

/// Gives the failures of replaced deliveries to the new ones. Several replays can have the same fingerprint, so it is replaced too.
const MOVE_HISTORY: &str = "UPDATE {attempts} SET fingerprint = id, outbox_id = (
        SELECT{deliveries_by_message d} MAX(d.id + 0) FROM {deliveries} AS d
         WHERE d.message_id = {attempts}.message_id AND {until_colon d.event_type} = :queue)
     WHERE outbox_id {ids}";

const KEPT: &str = "SELECT id FROM {outbox} WHERE id {ids}";

/// A handler's deliveries by outbox row: the state and the fencing token of the latest delivery, and the ids of the delivery and
/// its replays.
type Deliveries = BTreeMap<RowId, (Past, i64, Vec<i64>)>;

pub(in crate::store) async fn step(store: &SeaOrmStore, step: &mut Step) -> Result<(), StoreError> {
    if step.only_stores {
        let params = Params::default();
        *step = retried(|| run_step(store, step.clone(), &params, &[])).await?;
        return Ok(());
    }
    let after = match step.job.after {
        None => before_first(store, step).await.map_err(failed)?,
        after => after,
    };
    let (params, seen) = read_page(store, step, after.unwrap_or(i64::MAX)).await.map_err(failed)?;
    let started = Instant::now();
    let locks_lanes = !step.dry_run && seen.iter().any(|row| step.wants(row));
    *step = retried(|| run_step(store, step.clone(), &params, &seen)).await?;
    if locks_lanes {
        // Leave the lanes unlocked for half of the time, so that ordered claims make progress.
        sleep(started.elapsed()).await;
    }
    Ok(())
}

/// Reads the rows of a step without locks. Returns them with the parameters of [`ROWS`] that read them again.
async fn read_page(
    store: &SeaOrmStore,
    step: &mut Step,
    after: i64,
) -> Result<(Params, Vec<PastRow>), DbErr> {
    let range = Params::default().with("after", after).with("limit", i64::from(step.rows));
    let common = range
        .clone()
        .with("has_header", header_condition(step))
        .with("receivers", format!("%{}%", ReceiverIds::HEADER));
    let by_id = common.clone().with("source", Param::Each(BY_ID, vec![range.clone()]));
    let page = past_rows(&store.search(ROWS, &by_id).await?)?;
    let since = Params::default().with("since", store.dialect.time(step.job.since));
    let range = range.with("candidates", Param::Each(CANDIDATES, vec![since]));
    if step.needs_count(&page) {
        let counted = store.search("SELECT COUNT(*) AS n FROM (:candidates) AS candidates", &range).await?;
        step.candidates =
            counted.first().map(|row| row.try_get("", "n").map(i64::unsigned_abs)).transpose()?;
    }
    if !step.prefers_candidates(&page) {
        return Ok((by_id, page));
    }
    let query = Params::default().with("query", Param::Each(NEXT_CANDIDATES, vec![range]));
    let by_indexes = common.with("source", Param::Each("{with_ids_of_query outbox}", vec![query]));
    let page = past_rows(&store.search(ROWS, &by_indexes).await?)?;
    Ok((by_indexes, page))
}

fn header_condition(step: &Step) -> Param {
    Param::All(vec![step.job.header.as_ref().map_or_else(|| ("1 = 1", Params::default()), has_header)])
}

/// Returns the SQL condition that a catch-up selects a delivery, whenever its event was dispatched.
fn selection_condition(step: &Step) -> Param {
    let job = &step.job;
    let event = job.event.as_ref().map(|event| {
        ("event_type = :event_type", Params::default().with("event_type", queue_name(&job.handler, event)))
    });
    let limit = job.is_limited().then(|| ("1 = 0", Params::default()));
    Param::All(job.header.as_ref().map(has_header).into_iter().chain(event).chain(limit).collect())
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
            step.choose(&rows, &busy, &mixed, deleted_until, |id| known.get(&id).map(|(state, ..)| *state));
        if !step.dry_run && !replace(store, &tx, &step, &rows, &chosen, &known).await.map_err(failed)? {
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
        let is_idle = busy.is_empty() && known.values().all(|(state, ..)| *state != Past::Leased);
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
/// releases can cause that, because they ignore catch-ups. So can a received copy of an event without a handler.
async fn replace(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    step: &Step,
    rows: &[PastRow],
    chosen: &[RowId],
    known: &Deliveries,
) -> Result<bool, DbErr> {
    let rows: Vec<_> = rows.iter().filter(|row| chosen.binary_search(&row.id).is_ok()).collect();
    let mut raised = BTreeMap::<_, Vec<_>>::new();
    for row in rows.iter().filter(|row| row.died_at.is_some() || known.contains_key(&row.id)) {
        let replaced = known.get(&row.id).map_or(0, |(_, claims, _)| *claims);
        raised.entry(replaced.max(row.claims)).or_default().push(row.id.0);
    }
    if !unhandled::record_delivery(store, tx, &step.job.handler, rows).await? {
        return Ok(false);
    }
    let events: Vec<_> = chosen.iter().filter(|id| known.contains_key(id)).collect();
    let replaced =
        Params::default().with("ids", store.dialect.ids(events.iter().flat_map(|id| &known[id].2).copied()));
    if !events.is_empty() {
        store.of(Table::Deliveries).execute(tx, DELETE, &replaced).await?;
    }
    reassign_reused_ids(store, tx, chosen).await?;
    let purpose = Purpose::CatchUp { by: &step.job.by, reason: step.job.reason.as_deref(), raised };
    hand_over(store, tx, &[&step.job.handler], chosen, purpose).await?;
    if events.is_empty() {
        return Ok(true);
    }
    let params = Params::default().with("ids", store.dialect.ids(events.iter().map(|id| id.0)));
    if tx.query_all_raw(store.statement(KEPT, &params)).await?.len() < events.len() {
        return Ok(false);
    }
    for id in events.into_iter().filter(|id| step.uncertain.contains(id)) {
        set_uncertain(store, tx, &step.job.handler, *id, STILL_UNCERTAIN).await?;
    }
    let params = replaced.with("queue", queue_name(&step.job.handler, ""));
    store.of(Table::Deliveries).execute(tx, MOVE_HISTORY, &params).await.map(|_| true)
}

async fn leased_keys(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    rows: &[&PastRow],
) -> Result<BTreeSet<String>, DbErr> {
    let keys = Vec::from_iter(rows.iter().flat_map(|row| &row.key).collect::<BTreeSet<_>>());
    let params = keys_params(store.now(), keys.iter().copied(), &[]);
    let leased = ids_by_key_index(&tx.query_all_raw(store.statement(LEASED, &params)).await?)?;
    Ok(leased.into_iter().map(|(index, _)| keys[index].clone()).collect())
}

/// Returns the ordering keys that have an open delivery which a catch-up doesn't select. Unless this is a dry run, it checks only
/// the keys with a delivery that the step could replace, because the query reads past all deliveries of earlier steps.
async fn mixed_keys(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    step: &Step,
    rows: &[PastRow],
    known: &Deliveries,
) -> Result<BTreeSet<String>, DbErr> {
    let matters = |row: &&PastRow| if step.dry_run { step.wants(row) } else { known.contains_key(&row.id) };
    let keys = Vec::from_iter(rows.iter().filter(matters).flat_map(|row| &row.key).collect::<BTreeSet<_>>());
    if keys.is_empty() || !step.job.is_partial() {
        return Ok(BTreeSet::new());
    }
    let store = store.of(Table::Deliveries);
    let stored = keys.iter().map(|key| queue_key(&step.job.handler, key));
    let params = keys_params(store.now(), stored.collect::<Vec<_>>().iter(), &[])
        .with("is_selected", selection_condition(step));
    let mixed = ids_by_key_index(&tx.query_all_raw(store.statement(OPEN, &params)).await?)?;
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
        let id = RowId(row.try_get("", "id")?);
        let newest = state(&row)?.of_delivery(&progress(&row, id).unwrap_or_default(), class(&row)?);
        let (state, claims, rows) = known.entry(id).or_insert((newest, 0, Vec::new()));
        (*state, *claims) = (newest, row.try_get("", "claims")?);
        rows.push(row.try_get("", "delivery")?);
    }
    Ok(known)
}

fn class(row: &QueryResult) -> Result<Option<ErrorClass>, DbErr> {
    // A class that this version doesn't know still shows that the row is a dead letter.
    Ok(row
        .try_get::<Option<String>>("", "error_class")?
        .map(|class| class.parse().unwrap_or(ErrorClass::Unreadable)))
}

fn state(row: &QueryResult) -> Result<Past, DbErr> {
    let operator: Option<String> = row.try_get("", "operated_by")?;
    Ok(Past::of(row.try_get("", "leased")?, row.try_get("", "ended")?, class(row)?, operator.as_deref()))
}

fn past_rows(rows: &[QueryResult]) -> Result<Vec<PastRow>, DbErr> {
    let past = |row: &QueryResult| {
        let id = RowId(row.try_get("", "id")?);
        let is_dead = row.try_get("", "is_dead")?;
        let finished_at: Option<_> = row.try_get("", "finished_at")?;
        let resolved_at: Option<_> = row.try_get("", "resolved_at")?;
        Ok(PastRow {
            id,
            event: event_name(row)?,
            key: row.try_get("", "ordering_key")?,
            ended_at: if is_dead { resolved_at } else { finished_at },
            died_at: if is_dead { finished_at } else { None },
            due_at: row.try_get("", "available_at")?,
            claims: row.try_get("", "claims")?,
            state: state(row)?,
            is_dead_letter: row.try_get("", "is_dead_letter")?,
            is_unhandled: !is_dead && resolved_at.is_some(),
            has_header: row.try_get("", "has_header")?,
            receivers: receivers(row),
            // A row whose progress can't be read isn't dispatched, so its handlers are still owed it.
            progress: progress(row, id).unwrap_or_default(),
        })
    };
    rows.iter().map(past).collect()
}

fn failed(error: DbErr) -> StoreError {
    store_error("catch up", error)
}
