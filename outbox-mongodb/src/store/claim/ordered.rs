//! Claims rows that have an ordering key, starting with the first row of each key.
//!
//! A multi-document update is atomic only per document, so two relays could split the rows of a key between
//! them. A claim therefore starts by leasing only the first row of each key. The winner owns the key, because
//! ids follow the commit order and no earlier row can appear. It then leases the following rows, keeps the
//! contiguous run of each key, and releases the rest.

use super::{Claim, after_reset};
use crate::{
    db::{Db, Name, Result},
    rows::{Fields, Stored, date, first_of_keys, first_replays, first_rows, read},
    setup::index,
    store::{
        holds::held_keys,
        leases::add_renewals,
        turns::{self, Stuck},
    },
};
use mongodb::bson::doc;
use outbox_core::{
    RowId,
    spi::{
        Claimed, LockedRow, MAX_LOOKS, MAX_RUN, MAX_WINDOW, Queue, QueuedRow, Recovery, Selection,
        key_order::rows_per_key,
        store_rules::{behind, is_expired, locked},
    },
};
use std::collections::{BTreeMap, BTreeSet};

type ByKey = BTreeMap<String, Vec<Stored>>;

/// The row limit of the single query that reads the rows of all ordering keys found by a scan, as a multiple of the
/// scan's size. If the limit is reached, each key is looked up separately.
const RANGE_LIMIT_FACTOR: usize = 4;

/// The result of one scan of the queue of ordered rows.
#[derive(Default)]
struct QueueScan {
    queue: Queue,
    /// The rows in the scan window that have no valid lease.
    rows: Vec<Stored>,
    /// The first unfinished rows of each scanned key. `has_all` is set if the keys have no further rows.
    firsts: ByKey,
    has_all: bool,
    /// Whether the scan reached its row limit, so that more rows may follow.
    is_full: bool,
    /// Whether other relays finished some of the scanned rows during the scan.
    is_stale: bool,
}

pub(in crate::store) async fn ordered(claim: &Claim<'_>, recovery: Recovery) -> Result<Claimed> {
    let mut result = Claimed::default();
    let mut won = Vec::new();
    let mut window = (claim.request.limit as usize * 2).min(MAX_WINDOW);
    // Skip keys that a catch-up holds. Claiming and releasing their rows would conflict with its transaction.
    let held = held_keys(claim.db, claim.table, claim.now).await?;
    for _ in 0..if window == 0 { 0 } else { MAX_LOOKS } {
        let scan = read_queue(claim, window, &held).await?;
        result.oldest = result.oldest.or(scan.queue.oldest);
        let needs_claim = scan.queue.needs_claim();
        let is_full = scan.is_full;
        let mut has_collided = scan.is_stale;
        if needs_claim {
            let wanted;
            (won, wanted) = claim_keys(claim, recovery, scan, &mut result).await?;
            has_collided |= wanted > 0;
        }
        if !won.is_empty() || !(is_full || has_collided) {
            break;
        }
        if is_full && !needs_claim && window == MAX_WINDOW {
            (won, _) = claim_keys(claim, recovery, scan_by_key(claim, &held).await?, &mut result).await?;
            break;
        }
        window = if has_collided { window } else { MAX_WINDOW };
    }
    claim.result(won, result).await
}

async fn read_queue(claim: &Claim<'_>, window: usize, held: &BTreeSet<String>) -> Result<QueueScan> {
    let now = claim.now;
    let free = doc! { "lease.until": { "$not": { "$gt": date(now) } }, "ordering_key": { "$nin": Vec::from_iter(held) } };
    let mut rows = claim.oldest(claim.request.routes, true, &free, window, Fields::State).await?;
    let is_full = rows.len() >= window;
    add_renewals(claim.db, claim.table, &mut rows, Some(now)).await?;
    rows.retain(|stored| stored.row.lease.is_none() || is_expired(&stored.row, now));
    let (firsts, has_all) = read_keys(claim, &rows, window, is_full).await?;
    let mut queue = Queue::default();
    let mut is_stale = false;
    for stored in &rows {
        let id = stored.id();
        let key = stored.key().unwrap_or_default().to_owned();
        let is_replay = stored.row.replay > 0;
        let first = firsts.get(&key).map(|rows| &rows[0].row);
        if is_replay || first.is_some_and(|first| first.id <= id) {
            let behind = behind(id, first, claim.request, now);
            queue.add(QueuedRow { id, key, turn_at: stored.row.turn_at, is_replay, behind });
        } else {
            is_stale = true;
        }
    }
    Ok(QueueScan { queue, rows, firsts, has_all, is_full, is_stale })
}

/// Reads the first unfinished rows of each ordering key in a window, the batch of rows that a claim has scanned. Also
/// returns whether the keys have no further rows.
///
/// A lookup per key costs the server ten times as much as reading a row. So the function first tries one
/// range query for all keys, up to the window's last id. That query overflows only if many rows are claimed
/// or postponed.
async fn read_keys(
    claim: &Claim<'_>,
    rows: &[Stored],
    window: usize,
    is_full: bool,
) -> Result<(ByKey, bool)> {
    let keys: BTreeSet<_> =
        rows.iter().filter(|stored| stored.row.replay == 0).filter_map(Stored::key).collect();
    let keys: Vec<_> = keys.into_iter().map(str::to_owned).collect();
    if keys.is_empty() {
        return Ok((ByKey::new(), true));
    }
    let last = match rows.iter().map(Stored::id).max() {
        Some(last) if is_full => last.0,
        _ => i64::MAX,
    };
    let range = claim
        .db
        .query(Name::Rows(claim.table), doc! { "live_key": { "$in": &keys }, "_id": { "$lte": last } });
    let range =
        range.index(index::KEY).sort(doc! { "live_key": 1, "_id": 1 }).limit(window * RANGE_LIMIT_FACTOR);
    let found = read(range, Fields::State).await?;
    if found.len() < window * RANGE_LIMIT_FACTOR {
        return Ok((by_key(claim, found).await?, !is_full));
    }
    Ok((read_firsts(claim, keys, 1).await?, false))
}

async fn read_firsts(claim: &Claim<'_>, keys: Vec<String>, depth: usize) -> Result<ByKey> {
    by_key(
        claim,
        first_rows(claim.db, claim.table, keys, doc! {}, depth).await?.into_values().flatten().collect(),
    )
    .await
}

/// Reads the first `depth` unfinished replays of each key from one snapshot.
async fn read_replays(claim: &Claim<'_>, keys: &[&String], depth: usize) -> Result<Vec<Stored>> {
    if keys.is_empty() {
        return Ok(Vec::new());
    }
    let read = |tx: Db| async move { first_replays(&tx, claim.table, keys, doc! {}, depth).await };
    let mut rows = claim.db.try_transaction(read).await?;
    add_renewals(claim.db, claim.table, &mut rows, Some(claim.now)).await?;
    Ok(rows)
}

async fn by_key(claim: &Claim<'_>, mut rows: Vec<Stored>) -> Result<ByKey> {
    add_renewals(claim.db, claim.table, &mut rows, Some(claim.now)).await?;
    let mut by_key: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for stored in rows {
        by_key.entry(stored.key().unwrap_or_default().to_owned()).or_default().push(stored);
    }
    Ok(by_key)
}

/// Searches for claimable rows one ordering key at a time. This finds keys that the oldest-first scan misses when a few
/// keys with many rows use up its row limit. Each search resumes where the previous search stopped.
async fn scan_by_key(claim: &Claim<'_>, held: &BTreeSet<String>) -> Result<QueueScan> {
    let searched = || claim.state.key_cursor.lock();
    let after = searched().clone();
    let mut firsts = first_of_keys(claim.db, claim.table, &after, MAX_WINDOW).await?;
    let last = if firsts.len() == MAX_WINDOW { firsts.last().and_then(Stored::key) } else { None };
    last.unwrap_or_default().clone_into(&mut searched());
    firsts.retain(|Stored { row, .. }| {
        row.lease.is_none()
            && row.turn_at <= claim.now
            && claim.request.routes.contains(&row.envelope.event_name())
    });
    firsts.sort_by_key(|first| (first.row.turn_at, first.id()));
    let keys = firsts
        .into_iter()
        .filter_map(|first| first.row.envelope.ordering_key)
        .filter(|key| !held.contains(key))
        .collect();
    Ok(QueueScan { queue: Queue::of_keys(keys), ..QueueScan::default() })
}

/// Claims rows of the scanned keys, and postpones the rows that can't run yet. Returns the leased rows, and
/// the number of rows that it tried to lease.
async fn claim_keys(
    claim: &Claim<'_>,
    recovery: Recovery,
    mut scan: QueueScan,
    result: &mut Claimed,
) -> Result<(Vec<Stored>, usize)> {
    let keys: Vec<String> = scan.queue.keys.iter().take(claim.request.limit as usize).cloned().collect();
    let replayed: Vec<&String> = scan.queue.replays.keys().collect();
    let run_length = rows_per_key(claim.request.limit, keys.len() + replayed.len()).min(MAX_RUN);
    let first_replays = read_replays(claim, &replayed, run_length + 1).await?;
    let known: usize =
        keys.iter().filter_map(|key| scan.firsts.get(key)).map(|rows| rows.len().min(run_length)).sum();
    if !scan.has_all && known * 2 <= (keys.len() * run_length).min(claim.request.limit as usize) {
        scan.firsts = read_firsts(claim, keys.clone(), run_length + 1).await?;
    }
    let blocked = turns::blocked(claim.db, claim.table, keys.clone(), claim.request.proceed).await?;
    let open = keys.iter().filter(|key| !blocked.contains(*key)).filter_map(|key| scan.firsts.get(key));
    let replays = scan.rows.iter().filter(|stored| stored.row.replay > 0).chain(&first_replays);
    let candidates: BTreeMap<_, _> = open
        .flat_map(|rows| rows.iter().take(run_length + 1))
        .chain(replays)
        .map(|stored| (stored.id(), stored))
        .collect();
    let states = candidates
        .values()
        .map(|stored| LockedRow { bytes: stored.bytes, ..locked(&stored.row, claim.now) })
        .collect();
    let mut selection = Selection::new(claim.request, recovery);
    let replay_runs = scan.queue.replay_runs(&replayed, &turns::replay_ids(&first_replays));
    selection.choose(&keys.iter().collect::<Vec<_>>(), &replay_runs, states, run_length);
    result.needs_idle_relay |= selection.needs_idle_relay;

    let waiting: Vec<&String> = keys.iter().chain(&scan.queue.behind).collect();
    let stuck: Vec<&String> =
        waiting.iter().copied().filter(|key| !selection.served.contains(*key)).collect();
    let mut known: BTreeMap<_, _> = scan.rows.iter().map(|stored| (stored.id(), stored)).collect();
    known.extend(candidates);
    // Rows that a crashed relay had claimed but not started.
    let is_left = |id: &RowId| is_expired(&known[id].row, claim.now) && !selection.crashed.contains(id);
    let unstarted: Vec<_> =
        scan.queue.rows_behind(&stuck).filter(is_left).chain(selection.reset.iter().copied()).collect();
    let expired: BTreeSet<_> = selection.crashed.iter().chain(&unstarted).collect();
    claim
        .reset_expired(&runs(expired.into_iter().map(|id| known[id])), &selection.crashed, &unstarted)
        .await?;

    let chosen: Vec<_> =
        selection.claimed.iter().map(|id| after_reset(known[id], &selection.crashed)).collect();
    let won = take_runs(claim, &runs(&chosen)).await?;
    let moving = waiting.iter().copied().filter(|key| !blocked.contains(*key)).cloned().collect();
    turns::restore(claim.db, claim.table, moving, claim.now).await?;
    let keys = stuck.iter().copied().cloned().collect();
    let rows = scan.queue.rows_of(&stuck).collect();
    let stuck = Stuck { keys, rows, blocked: &blocked, proceed: claim.request.proceed };
    turns::postpone(claim.db, claim.table, stuck, claim.now).await?;
    turns::pass_on_replays(claim.db, claim.table, &replayed, &scan.queue, claim.now).await?;
    Ok((won, chosen.len()))
}

/// Groups rows by ordering key, keeping their order. The replays of a key form their own group, because they
/// don't wait for its other rows.
fn runs<'a>(rows: impl IntoIterator<Item = &'a Stored>) -> Vec<Vec<&'a Stored>> {
    let mut runs: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for stored in rows {
        runs.entry((stored.key(), stored.row.replay > 0)).or_default().push(stored);
    }
    runs.into_values().collect()
}

/// Leases `runs`, each of which is the consecutive rows of one ordering key. Returns each run's rows up to the first
/// row that couldn't be leased, sorted by id. Later rows are released, as are the rows of keys that are reserved for
/// resending past events.
async fn take_runs(claim: &Claim<'_>, runs: &[Vec<&Stored>]) -> Result<Vec<Stored>> {
    let mut runs: Vec<_> = runs.iter().collect();
    let firsts: Vec<_> = runs.iter().map(|run| run[0]).collect();
    if claim.take(&firsts).await? < firsts.len() {
        let won: BTreeSet<_> = claim.won(&firsts, Fields::State).await?.iter().map(Stored::id).collect();
        runs.retain(|run| won.contains(&run[0].id()));
    }
    claim.take(&runs.iter().flat_map(|run| &run[1..]).copied().collect::<Vec<_>>()).await?;
    let wanted: Vec<_> = runs.iter().copied().flatten().copied().collect();
    let won = claim.won(&wanted, Fields::All).await?;
    if !won.is_empty() {
        let held = held_keys(claim.db, claim.table, claim.now).await?;
        runs.retain(|run| run[0].key().is_none_or(|key| !held.contains(key)));
    }
    let ids: BTreeSet<_> = won.iter().map(Stored::id).collect();
    let unbroken =
        runs.iter().flat_map(|run| run.iter().map(|stored| stored.id()).take_while(|id| ids.contains(id)));
    let unbroken: BTreeSet<_> = unbroken.collect();
    claim.release(ids.difference(&unbroken).copied().collect()).await?;
    Ok(won.into_iter().filter(|stored| unbroken.contains(&stored.id())).collect())
}
