//! Claims rows without a transaction. A transaction would fail as a whole when relays compete for a row, and
//! would stay open after a crash.
//!
//! A claim reads candidate rows, updates those that are still unclaimed, and reads back which rows it has
//! won.

mod avoided;
mod due_check;
mod handled_ahead;
mod ordered;
mod recover;
mod unordered;

pub(super) use due_check::may_have_due_rows;
pub(super) use handled_ahead::next_handled;
pub(super) use ordered::ordered;
pub(super) use recover::recover;
pub(super) use unordered::unordered;

use super::{Shared, control, history, leases::lock_expired};
use crate::{
    db::{Db, MAX_TIME_EXPIRED, Name, Result, Time, Update, code_of},
    rows::{Fields, Stored, binary, by_ids, date, ids, queue_of, read, touched},
    setup::index,
};
use avoided::{INITIAL_BACKOFF, LockBackoff, MAX_BACKOFF};
use mongodb::bson::{Document, doc, oid::ObjectId};
use outbox_core::{
    EventName, RowId, Status,
    spi::{
        ClaimRequest, Claimed,
        delivery::Table,
        store_rules::{after, claimed, is_expired, lose_attempt, reset},
    },
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Weak,
    time::Duration,
};

/// The maximum number of event types in one claim query, each of which is one index range. The server merges at most
/// 200 sorted index ranges; with more, it sorts all their rows.
const MAX_QUEUES_PER_QUERY: usize = 100;

/// The timeout of the update that leases rows. The update can wait for rows that a transaction has locked, and for
/// acknowledgement by a majority of the replica set.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// The in-memory state that all claims on one table share.
#[derive(Default)]
pub(super) struct ClaimState {
    avoided: LockBackoff,
    /// The rows that concurrent unordered claims have chosen and are still leasing. The lock makes the claims
    /// choose one at a time, so that each can exclude the rows of the others.
    reserved: tokio::sync::Mutex<Vec<Weak<[RowId]>>>,
    /// The ordering key at which the last scan by key stopped, and after which the next scan resumes.
    key_cursor: Mutex<String>,
}

/// The context of one request to claim rows from a table.
pub(super) struct Claim<'a> {
    db: &'a Db,
    table: Table,
    request: &'a ClaimRequest<'a>,
    now: Time,
    state: &'a ClaimState,
    /// A unique id that this claim writes into its leases, to find the rows that it has won. Other claims can
    /// have the same lease token.
    id: ObjectId,
    /// The rows that this claim has tried to lease, which are released if the claim fails.
    tried: Mutex<Vec<RowId>>,
}

impl<'a> Claim<'a> {
    pub(super) async fn new(db: &'a Db, shared: &'a Shared, request: &'a ClaimRequest<'a>) -> Result<Self> {
        let table = Table::of_events(request.routes);
        let now = shared.placement.clock(db, table).await?;
        Ok(Self {
            db,
            table,
            request,
            now,
            state: &shared.claims[table as usize],
            id: ObjectId::new(),
            tried: Mutex::default(),
        })
    }

    /// Awaits the future `claim`, and releases the rows that it has leased if it fails. Otherwise those rows would wait
    /// for their leases to expire, and be treated as if their relay had crashed.
    pub(super) async fn run(&self, claim: impl Future<Output = Result<Claimed>>) -> Result<Claimed> {
        let claimed = claim.await;
        if claimed.is_err() {
            let tried = std::mem::take(&mut *self.tried.lock());
            drop(self.release(tried).await);
        }
        claimed
    }

    /// Returns the query condition on `turn_at`, the time by which claims sort rows: from the claim request's `since`
    /// through `last`.
    fn turns_until(&self, last: Time) -> Document {
        doc! { "$gte": date(self.request.since.unwrap_or_default()), "$lte": date(last) }
    }

    /// Returns up to `limit` due rows of these event types that match `filter`, oldest first. A `turn_at` condition in
    /// `filter` replaces the default time range of the scan.
    async fn oldest(
        &self,
        events: &[EventName],
        is_ordered: bool,
        filter: &Document,
        limit: usize,
        fields: Fields,
    ) -> Result<Vec<Stored>> {
        let mut rows = Vec::new();
        for events in events.chunks(MAX_QUEUES_PER_QUERY) {
            let queues: Vec<_> = events.iter().map(|event| queue_of(event, is_ordered)).collect();
            let mut all = doc! { "queue": { "$in": queues }, "turn_at": self.turns_until(self.now) };
            all.extend(filter.clone());
            all.extend(self.state.avoided.filter());
            let query = self.db.query(Name::Rows(self.table), all).index(index::QUEUE);
            rows.extend(read(query.sort(doc! { "turn_at": 1, "_id": 1 }).limit(limit), fields).await?);
        }
        rows.sort_by_key(|stored| (stored.row.turn_at, stored.id()));
        rows.truncate(limit);
        Ok(rows)
    }

    /// Leases those of `rows` that are still due and unclaimed, and for which no relay crash was recorded since they
    /// were read. Returns the number of leased rows.
    async fn take(&self, rows: &[&Stored]) -> Result<usize> {
        self.tried.lock().extend(rows.iter().map(|stored| stored.id()));
        let mut by_crashes: BTreeMap<u32, Vec<RowId>> = BTreeMap::new();
        for stored in rows {
            by_crashes.entry(stored.row.crashes).or_default().push(stored.id());
        }
        let ClaimRequest { token, claimed_by, lease, .. } = *self.request;
        let lease = doc! { "token": binary(token.0), "relay": claimed_by, "until": date(after(self.now, lease)), "claim": self.id };
        let change = doc! {
            "$set": { "status": Status::Claimed.as_str(), "lease": lease }, "$inc": { "attempts": 1, "claims": 1 },
            "$min": { "turn_at": date(self.now) }, "$unset": { "behind": true },
        };
        let update = |(crashes, rows): (u32, Vec<RowId>)| {
            let filter = doc! {
                "_id": { "$in": ids(rows) }, "queue": { "$exists": true }, "lease": { "$exists": false },
                "available_at": { "$lte": date(self.now) }, "crashes": i64::from(crashes),
            };
            Update::many(filter, change.clone()).by_id()
        };
        let updates = by_crashes.into_iter().map(update).collect();
        match self.db.update_with_timeout(WRITE_TIMEOUT, Name::Rows(self.table), updates).await {
            // Rows leased before the timeout are still read back as won, if the write has reached a majority.
            Err(error)
                if code_of(&error) == Some(MAX_TIME_EXPIRED) && Box::pin(self.avoid_locked(rows)).await? =>
            {
                Ok(0)
            }
            won => Ok(usize::try_from(won?).unwrap_or(usize::MAX)),
        }
    }

    /// Finds the rows that a transaction has locked, and makes later claims skip them. Returns whether any
    /// row is locked.
    async fn avoid_locked(&self, rows: &[&Stored]) -> Result<bool> {
        let touch = |tx: Db, rows: &[&Stored]| {
            let update = touched(rows.iter().map(|stored| stored.id()));
            async move { tx.update(Name::Rows(self.table), vec![update]).await }
        };
        let (_, locked) = self.db.write_skipping_locked(rows, touch).await?;
        self.state.avoided.add(locked.iter().copied().copied(), MAX_BACKOFF);
        Ok(!locked.is_empty())
    }

    /// Reads back which of `rows` this claim has leased, sorted by id.
    async fn won(&self, rows: &[&Stored], fields: Fields) -> Result<Vec<Stored>> {
        let rows = rows.iter().map(|stored| stored.id()).collect();
        by_ids(self.db, self.table, rows, doc! { "lease.claim": self.id }, fields).await
    }

    /// Releases rows that this claim has leased but can't use, and refunds their attempt.
    async fn release(&self, rows: Vec<RowId>) -> Result<()> {
        if rows.is_empty() {
            return Ok(());
        }
        let filter = doc! { "_id": { "$in": ids(rows) }, "lease.claim": self.id };
        let change = doc! { "$set": { "status": Status::Pending.as_str() }, "$inc": { "attempts": -1 }, "$unset": { "lease": true } };
        self.db.update(Name::Rows(self.table), vec![Update::many(filter, change).by_id()]).await.map(drop)
    }

    /// Makes the rows of crashed relays pending again, if their leases are unchanged and still expired. Rows in
    /// `crashed` have their crash counter incremented; for rows in `unstarted`, the attempt doesn't count. Each group
    /// of rows in `parts` is written atomically.
    async fn reset_expired(
        &self,
        parts: &[Vec<&Stored>],
        crashed: &[RowId],
        unstarted: &[RowId],
    ) -> Result<()> {
        let crashed = &BTreeSet::from_iter(crashed);
        let unstarted = &BTreeSet::from_iter(unstarted);
        let write = |tx: Db, parts: &[Vec<&Stored>]| {
            let seen: BTreeMap<_, _> =
                parts.iter().flatten().map(|stored| (stored.id(), stored.row.claims)).collect();
            async move {
                let mut rows =
                    by_ids(&tx, self.table, seen.keys().copied().collect(), doc! {}, Fields::State).await?;
                lock_expired(&tx, self.table, &mut rows, self.now).await?;
                rows.retain(|stored| {
                    is_expired(&stored.row, self.now) && seen.get(&stored.id()) == Some(&stored.row.claims)
                });
                let mut updates = Vec::new();
                let mut entries = Vec::new();
                for stored in &rows {
                    let mut row = stored.row.clone();
                    if crashed.contains(&row.id) {
                        entries.push(lose_attempt(&mut row, self.now));
                        row.crashes += 1;
                    }
                    if unstarted.contains(&row.id) {
                        reset(&mut row);
                    }
                    updates.extend(stored.changed_to(&row));
                }
                tx.update(Name::Rows(self.table), updates).await?;
                history::record(&tx, self.table, entries).await
            }
        };
        let (_, locked) = self.db.write_skipping_locked(parts, write).await?;
        // Usually another relay is recovering these rows, but a killed relay may have left its transaction
        // open.
        self.state.avoided.add(locked.into_iter().flatten().copied(), INITIAL_BACKOFF);
        Ok(())
    }

    /// Adds the leased rows to `result`, with the version counter by which a relay detects changes to the registered
    /// relays and handlers.
    async fn result(&self, rows: Vec<Stored>, mut result: Claimed) -> Result<Claimed> {
        for stored in rows {
            match stored.readable() {
                Ok(row) => result.rows.push(claimed(row, self.now)),
                Err(row) => result.unreadable.push(row),
            }
        }
        if !result.rows.is_empty() {
            result.relays_version = Some(control::version(self.db).await?);
        }
        Ok(self.table.claimed(result))
    }
}

/// Returns a copy of the row with the crash count that it has after [`Claim::reset_expired`].
fn after_reset(stored: &Stored, crashed: &[RowId]) -> Stored {
    let mut stored = stored.clone();
    stored.row.crashes += u32::from(crashed.contains(&stored.id()));
    stored
}
