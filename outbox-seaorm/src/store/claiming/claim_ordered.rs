//! Claims due rows with an ordering key, oldest first, and in the order of each key.
//!
//! Rows wait in a queue, sorted by `turn_at`. The first row of each key has its turn there; a row behind another one
//! gives its turn back (`turn_at` moves a day ahead) once a claim has scanned it, and gets it again when it is the
//! first. A *lane* is one of 256 rows of `outbox_lanes`, which serves as the lock for all keys that hash to it.
//!
//! 1. Without locks, read the oldest rows of the queue.
//! 2. In a READ COMMITTED transaction, lock those of their keys' lanes that are free, so that no other relay claims these
//!    keys.
//! 3. In a **new statement**, which sees everything that was committed before the lanes were locked, read the first rows
//!    of each key, unless a dead letter blocks it.
//! 4. Lock these rows and read them again. If another transaction has locked one, leave its whole key alone.
//! 5. Claim the unbroken run at the beginning of each key.
//! 6. In new statements again, pass the turn of each key to its first waiting row, and take it from those behind. Usually
//!    step 4 has shown that the row after the run has its turn already.
//!
//! The replays of a key take the same steps as a sequence of their own, which a separate statement reads in steps 3 and 6.
//!
//! On PostgreSQL, step 1 is one statement, and so are steps 3 and 4. Usually, a function does all steps: `claim_function`.
//!
//! No step waits for a row, and step 2 waits at most a second for the function of another relay. Skipping only the locked row in
//! step 4 would break the order, and so would choosing the next row from what was read before the lanes
//! were locked. `docs/rows.md` explains how this is tested.

use super::{
    blocked::walk_keys,
    claim_function::{self, FunctionOutcome, failed, recent_lease_cutoff},
    claim_unordered::{claim_locked, due_events, event_params},
    first_rows::{FirstRows, first_rows},
    recover::record_crashes,
    turns::{first_replays, first_rows_of, ids_by_key_index, keys_params, pass_replay_turns, pass_turns},
};
use crate::{
    connection::{GuardedTransaction, TransactionTimeouts},
    sql::{
        is_lock_conflict,
        template::{Param, Params},
    },
    store::{SeaOrmStore, convert::add_claimed, id_order},
};
use outbox_core::{
    RowId, StoreError,
    spi::{
        Behind, ClaimRequest, Claimed, MAX_LOOKS, MAX_RUN, MAX_WINDOW, Queue, QueuedRow, Recovery, Selection,
        delivery::Table, key_order::rows_per_key, lane, log,
    },
};
use sea_orm::{ConnectionTrait, DbErr, QueryResult};
use std::{
    collections::{BTreeSet, HashMap},
    sync::atomic::Ordering,
    time::Duration,
};
use tokio::time::Instant;

/// How long ordered claims pause after a lock timeout on `outbox_lanes`, whose rows serve as locks for ordering keys.
/// The pause keeps that lock from delaying unordered rows.
const LANES_LOCK_BACKOFF: Duration = Duration::from_secs(4);

/// The claim size above which the first scan reads only half as many rows as it takes. It then takes more
/// consecutive rows from each of fewer ordering keys, and leaves the other keys for another claim while the handlers
/// run.
const LARGE_CLAIM_ROWS: usize = 200;

/// Maximum number of scans in a claim that fetches events to test whether a failing handler has recovered: one scan of
/// a few rows, and one of the most rows allowed.
const MAX_PROBE_SCANS: usize = 2;

/// Number of claims that lock only half of the lanes after contention with another relay. Claims with fewer than
/// [`MIN_LANES_TO_SHARE`] lanes still lock all of them.
const SHARED_CLAIMS: u8 = 20;
const MIN_LANES_TO_SHARE: usize = 16;

const FREE_OR_EXPIRED: &str = "ordered = 1 AND (lease_token IS NULL OR lease_expires_at <= :now)";

/// Selects the oldest due rows of one event type.
const OLDEST: &str = "SELECT part.* FROM (
        SELECT id, ordering_key, turn_at, replay > 0 AS is_replay FROM {outbox} {live_index}
         WHERE finished_at IS NULL AND event_type = :event_type AND event_version = :event_version
           AND turn_at >= :since AND turn_at <= :now AND :state
         ORDER BY turn_at, id LIMIT :limit) AS part";

/// Selects the id of the first unfinished row of each key: negated if the row is claimed, and 0 if it was claimed just
/// now. It is a separate statement, because MariaDB can't execute it twice as a part of [`OLDEST`].
const HEADS: &str = "SELECT {bigint r.n} AS n, (
        SELECT CASE WHEN lease_token IS NULL THEN id WHEN lease_expires_at > :recent THEN 0 ELSE -id END
          FROM {outbox} {live_key_index}
         WHERE finished_at IS NULL AND replay = 0 AND {same_key r.k}
         ORDER BY ordering_key, id LIMIT 1) AS id
      FROM {key_list}";

/// Selects the first unfinished row of each key, if that row is unclaimed and due.
const FREE_HEADS: &str = "SELECT {bigint r.n} AS n, (
        SELECT CASE WHEN lease_token IS NULL AND turn_at <= :now THEN id END
          FROM {outbox} {live_key_index}
         WHERE finished_at IS NULL AND replay = 0 AND {same_key r.k}
         ORDER BY ordering_key, id LIMIT 1) AS id
      FROM {key_list}";

const LOCK_FREE_LANES: &str = "SELECT lane FROM {lanes}{by_id} WHERE lane {ids} ORDER BY lane{skip_locked}";

pub(in crate::store) async fn claim(
    store: &SeaOrmStore,
    request: &ClaimRequest<'_>,
    recovery: Recovery,
) -> Result<Claimed, StoreError> {
    let mut claimed = Claimed::default();
    let mut window = (request.limit as usize * 2).min(MAX_WINDOW);
    if is_paused(store) || !id_order::may_claim(store).await.map_err(failed)? {
        return Ok(claimed);
    }

    // Usually the function claims the rows in one round trip.
    let limit = request.limit as usize;
    let first_window =
        if limit > LARGE_CLAIM_ROWS { (limit / 2).clamp(LARGE_CLAIM_ROWS, MAX_WINDOW) } else { window };
    match claim_function::claim(store, request, recovery, first_window).await? {
        FunctionOutcome::Claimed(claimed) => return Ok(claimed),
        FunctionOutcome::Unchecked if !id_order::may_claim_after_check(store).await.map_err(failed)? => {
            return Ok(claimed);
        }
        FunctionOutcome::Unchecked | FunctionOutcome::Declined => {}
    }

    // Otherwise scan the queue, and widen the window until a scan yields rows. On PostgreSQL, the function has tried the
    // first window.
    if store.dialect.claim_function.is_none() {
        window = first_window;
    }
    // The probe of a failed handler is repeated at each poll, and the relay claims nothing else meanwhile.
    let is_probe = store.names.table == Table::Deliveries && request.limit == 1;
    for _ in 0..if is_probe { MAX_PROBE_SCANS } else { MAX_LOOKS } {
        let queue = scan_queue(store, request, window).await.map_err(failed)?;
        claimed.oldest = claimed.oldest.or(queue.oldest);
        let is_full = queue.len >= window;
        let mut has_moved = false;
        if queue.needs_claim() {
            let (part, moved) = claim_keys(store, request, recovery, &queue).await?;
            has_moved = moved;
            claimed.extend(part);
        }

        if !is_full || !claimed.rows.is_empty() || !claimed.unreadable.is_empty() || is_paused(store) {
            break;
        }
        if !has_moved && window == MAX_WINDOW {
            claimed.extend(claim_by_key_scan(store, request, recovery).await?);
            break;
        }
        window = MAX_WINDOW;
    }
    Ok(claimed)
}

fn is_paused(store: &SeaOrmStore) -> bool {
    let locked_at = store.claims().lanes_locked_at.lock();
    locked_at.is_some_and(|at| at.elapsed() < LANES_LOCK_BACKOFF)
}

/// Claims ordered rows by paging through the ordering keys, from the cursor of the previous call. This is the fallback
/// when the oldest due rows all belong to keys that are locked, or that other relays have just claimed.
async fn claim_by_key_scan(
    store: &SeaOrmStore,
    request: &ClaimRequest<'_>,
    recovery: Recovery,
) -> Result<Claimed, StoreError> {
    for _ in 0..MAX_LOOKS {
        let after = store.claims().key_scan_cursor.lock().clone();
        let keys = walk_keys(store, after.as_deref()).await.map_err(failed)?;
        *store.claims().key_scan_cursor.lock() = keys.last().cloned();
        if keys.is_empty() || is_paused(store) {
            break;
        }

        let params = keys_params(store.now(), keys.iter(), &[]);
        let mut free = store
            .search(FREE_HEADS, &params)
            .await
            .and_then(|rows| ids_by_key_index(&rows))
            .map_err(failed)?;
        if free.is_empty() {
            continue;
        }

        free.sort_unstable_by_key(|(_, id)| *id);
        let keys = free.into_iter().map(|(index, _)| keys[index].clone()).collect();
        let (claimed, _) = claim_keys(store, request, recovery, &Queue::of_keys(keys)).await?;
        if !claimed.rows.is_empty() || !claimed.unreadable.is_empty() {
            return Ok(claimed);
        }
    }
    Ok(Claimed::default())
}

/// Reads the oldest `window` due rows that have an ordering key, without locks: step 1.
async fn scan_queue(store: &SeaOrmStore, request: &ClaimRequest<'_>, window: usize) -> Result<Queue, DbErr> {
    let Some(sql) = store.dialect.queue else { return scan_queue_in_steps(store, request, window).await };
    let params = store
        .claim_params(request)
        .with("recent", recent_lease_cutoff(store, request))
        .with("window", i64::try_from(window).unwrap_or(i64::MAX));
    let mut heads = HashMap::new();
    let mut rows = Vec::new();
    for row in store.search(sql, &params).await? {
        if row.try_get("", "is_head")? {
            // Without an id, the key was emptied meanwhile.
            let id: Option<i64> = row.try_get("", "id")?;
            let key: String = row.try_get("", "ordering_key")?;
            heads.extend(id.map(|id| (key, id)));
        } else {
            rows.push(row);
        }
    }
    queue_of(&rows, &heads)
}

/// Reads the oldest `window` due rows that have an ordering key, on databases that need several statements for it.
async fn scan_queue_in_steps(
    store: &SeaOrmStore,
    request: &ClaimRequest<'_>,
    window: usize,
) -> Result<Queue, DbErr> {
    let events = due_events(store, request, FREE_OR_EXPIRED).await?;
    if events.is_empty() {
        return Ok(Queue::default());
    }
    let parts = events
        .into_iter()
        .map(|event| event_params(store, request, event, FREE_OR_EXPIRED, window))
        .collect();
    let params = Params::default()
        .with("parts", Param::Union(OLDEST, parts))
        .with("limit", i64::try_from(window).unwrap_or(i64::MAX));
    let sql = "SELECT * FROM (:parts) AS queue ORDER BY turn_at, id LIMIT :limit";
    let rows = store.db.query_all_raw(store.statement(sql, &params)).await?;
    let keys =
        rows.iter().map(|row| row.try_get("", "ordering_key")).collect::<Result<BTreeSet<String>, _>>()?;
    let keys: Vec<_> = keys.iter().collect();
    let params = keys_params(store.now(), keys.iter().copied(), &[])
        .with("recent", recent_lease_cutoff(store, request));
    let heads = first_rows_of(&store.db, store, HEADS, &params, keys.len()).await?;
    queue_of(&rows, &heads.into_iter().map(|(index, id)| (keys[index].clone(), id)).collect())
}

/// Builds a [`Queue`] from scanned rows, oldest first. `heads` has the first unfinished row of each key, encoded as in
/// [`HEADS`].
fn queue_of(rows: &[QueryResult], heads: &HashMap<String, i64>) -> Result<Queue, DbErr> {
    let mut queued = Vec::with_capacity(rows.len());
    for row in rows {
        let id: i64 = row.try_get("", "id")?;
        let is_replay: bool = row.try_get("", "is_replay")?;
        let key: String = row.try_get("", "ordering_key")?;
        let turn_at = row.try_get("", "turn_at")?;
        let behind = match heads.get(&key) {
            None if is_replay => Behind::Nothing,
            None => continue, // It was finished meanwhile.
            Some(0) => Behind::JustClaimed,
            Some(head) if head.abs() == id => Behind::Nothing,
            Some(..0) => Behind::Claimed,
            Some(_) => Behind::Waiting,
        };
        queued.push(QueuedRow { id: RowId(id), key, turn_at, is_replay, behind });
    }
    queued.sort_unstable_by_key(|row| (row.turn_at, row.id));
    let mut queue = Queue::default();
    for row in queued {
        queue.add(row);
    }
    Ok(queue)
}

/// Claims the first unfinished rows of the ordering keys in `queue`, in one transaction: steps 2 to 6. Also returns
/// whether it postponed rows that can't be claimed yet, in which case another scan can find rows behind them.
async fn claim_keys(
    store: &SeaOrmStore,
    request: &ClaimRequest<'_>,
    recovery: Recovery,
    queue: &Queue,
) -> Result<(Claimed, bool), StoreError> {
    let mut claimed = Claimed::default();

    // Step 2: lock the lanes.
    let has_lock_timeout = store.dialect.claim_function.is_some();
    let timeouts =
        if has_lock_timeout { TransactionTimeouts::WITH_LOCK_TIMEOUT } else { TransactionTimeouts::DEFAULT };
    let tx = store.db.begin(timeouts, store.dialect.index_plans).await.map_err(failed)?;
    let lanes = match lock_lanes(&tx, store, queue).await {
        Err(error) if has_lock_timeout && is_lock_conflict(&error) => {
            log!(
                warn,
                "ordered events wait, because another session has locked the table `outbox_lanes`; if its relay hangs, end it \
                 with `pg_terminate_backend`"
            );
            *store.claims().lanes_locked_at.lock() = Some(Instant::now());
            return Ok((claimed, false));
        }
        lanes => lanes.map_err(failed)?,
    };

    // Steps 3 and 4: read and lock the first rows of each key.
    let is_locked = |key: &&String| lanes.contains(&i64::from(lane(key)));
    let mut keys: Vec<&String> = queue.keys.iter().filter(is_locked).take(request.limit as usize).collect();
    let replayed: Vec<&String> = queue.replays.keys().filter(is_locked).collect();
    let each = rows_per_key(request.limit, keys.len() + replayed.len()).min(MAX_RUN);
    let replays =
        first_replays(&tx, store, &replayed, "'pending', 'claimed'", each + 1).await.map_err(failed)?;
    let replays = queue.replay_runs(&replayed, &replays);
    let FirstRows { rows, held, mut with_turn } =
        first_rows(&tx, store, request, &keys, &replays.concat(), each).await.map_err(failed)?;
    keys.retain(|key| !held.contains(*key));
    let locked = rows.iter().map(|row| row.id.0).collect();

    // Step 5: choose the runs, and claim them.
    let mut selection = Selection::new(request, recovery);
    selection.choose(&keys, &replays, rows, each);
    if !selection.blocked.is_empty() {
        // Rows of these keys can also have been deleted since they were found.
        let params = keys_params(store.now(), selection.blocked.iter(), request.proceed);
        for row in tx.query_all_raw(store.statement(store.dialect.heads, &params)).await.map_err(failed)? {
            selection.blocked.remove(&row.try_get::<String>("", "k").map_err(failed)?);
        }
    }
    record_crashes(&tx, store, &selection, &mut claimed).await?;
    let ids = selection.claimed.iter().map(|id| id.0).collect();
    let mut found = claim_locked(&tx, store, request, ids).await.map_err(failed)?;
    found.sort_by_key(|row| row.try_get_by_index::<i64>(0).ok());
    add_claimed(&mut claimed, &found)?;

    // Step 6: pass the turns.
    let taken: BTreeSet<_> = selection.claimed.iter().collect();
    with_turn.retain(|key, ids| selection.served.contains(key) && ids.iter().any(|id| !taken.contains(id)));
    let is_settled =
        |key: &String| held.contains(key) || with_turn.contains_key(key) || selection.has_emptied(key, queue);
    let waiting = keys.into_iter().chain(queue.behind.iter().filter(is_locked));
    let waiting: Vec<&String> = waiting.filter(|key| !is_settled(key)).collect();
    let has_moved = pass_turns(&tx, store, &waiting, &selection, queue, locked).await.map_err(failed)?;
    let has_moved = pass_replay_turns(&tx, store, &replayed, queue).await.map_err(failed)? || has_moved;
    tx.commit().await.map_err(failed)?;
    Ok((claimed, has_moved))
}

/// Locks and returns the lanes of the keys in `queue`, skipping lanes that are already locked. After contention it
/// tries only a random half, so that relays can claim concurrently.
async fn lock_lanes(
    tx: &GuardedTransaction,
    store: &SeaOrmStore,
    queue: &Queue,
) -> Result<BTreeSet<i64>, DbErr> {
    let keys = queue.keys.iter().chain(&queue.behind).chain(queue.replays.keys());
    let mut lanes: BTreeSet<_> = keys.map(|key| lane(key)).collect();
    let shared = store.claims().shared_claims.load(Ordering::Relaxed);
    if shared > 0 && lanes.len() >= MIN_LANES_TO_SHARE {
        let start = fastrand::u8(..);
        lanes.retain(|lane| lane.wrapping_sub(start) < 128);
    }
    if lanes.is_empty() {
        return Ok(BTreeSet::new());
    }
    let wanted = lanes.len();
    let params = Params::default().with("ids", store.dialect.ids(lanes.into_iter().map(i64::from)));
    let locked = tx.query_all_raw(store.statement(LOCK_FREE_LANES, &params)).await?;
    let shared = if locked.len() < wanted { SHARED_CLAIMS } else { shared.saturating_sub(1) };
    store.claims().shared_claims.store(shared, Ordering::Relaxed);
    locked.iter().map(|row| row.try_get::<i16>("", "lane").map(i64::from)).collect()
}
