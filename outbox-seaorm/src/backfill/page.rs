//! One page of a backfill: locks the rows, builds their events and stores them.

use super::{
    audience::Audience,
    key::RowKey,
    locks::{BusyLock, try_ordering_keys},
    obstacle::{Obstacle, shortened},
    source::RowFailure,
    table::SourceTable,
};
use crate::{
    connection::GuardedTransaction,
    save::{
        insert::{KeyLocks, insert},
        scope::divert,
    },
    store::SeaOrmStore,
};
use outbox_core::{
    Envelope,
    operate::LeftOutRow,
    spi::{log, wake_relays_of},
};
use schemars::JsonSchema;
use sea_orm::QueryResult;
use serde::{Deserialize, Serialize};
use std::{collections::HashSet, time::Duration};
use tokio::{task::yield_now, time::Instant};

/// The most keys that one page adds to the pending ones.
pub(super) const PAGE_ROWS: usize = 500;

/// The most rows that are read with one statement, and are in memory together.
const MAX_CHUNK_ROWS: usize = 250;

/// The rows of a process's first read. The number doubles after each read that had no large or slow rows.
const FIRST_CHUNK_ROWS: usize = 16;

/// The most bytes that are read with one statement, unless it reads a single row.
const MAX_CHUNK_BYTES: usize = 8 * 1024 * 1024;

/// The size of the payloads after which a page takes no further row.
const MAX_PAGE_BYTES: usize = 4 * 1024 * 1024;

/// The time after which a page takes no further row, because requests wait for its locks.
const MAX_PAGE_TIME: Duration = Duration::from_secs(1);

/// The time for one row after which other tasks get the thread.
const YIELD_AFTER: Duration = Duration::from_millis(1);

/// The number of rows that must fail before a retry, or a page whose time is over, fails as a whole.
const SAMPLE_ROWS: usize = 3;

/// The number of pending keys from which no further ones are read.
const MAX_PENDING: usize = 100;

/// The fewest rows that count as a whole page if all of them fail. A last page of one bad row mustn't stop a run.
pub(super) const MIN_FAILED_PAGE: usize = 10;

/// How far a backfill has got.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "BackfillPosition")]
pub(super) struct Position {
    /// The last key that was read.
    after: Option<RowKey>,
    /// The keys up to `after` whose rows have no events yet, usually because they were locked.
    pending: Vec<RowKey>,
    /// Whether no key follows `after`.
    is_at_end: bool,
}

impl Position {
    pub(super) fn is_finished(&self) -> bool {
        self.is_at_end && !self.has_pending()
    }

    pub(super) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &RowKey> {
        self.after.iter().chain(&self.pending)
    }

    /// Adds up to `limit` further keys to the pending ones, unless there are many already. Returns their number.
    pub(super) async fn advance(
        &mut self,
        table: &SourceTable<'_>,
        store: &SeaOrmStore,
        tx: Option<&GuardedTransaction>,
        last: Option<&RowKey>,
        limit: usize,
    ) -> Result<usize, Obstacle> {
        if self.is_at_end || self.pending.len() >= MAX_PENDING {
            return Ok(0);
        }
        let keys = table.next_keys(store, tx, (self.after.as_ref(), last), limit).await?;
        let added = keys.len();
        self.is_at_end = added < limit;
        self.after = keys.last().cloned().or(self.after.take());
        self.pending.extend(keys);
        Ok(added)
    }
}

/// The rows that one transaction has locked, with their events.
#[derive(Debug, Default)]
pub(super) struct Page {
    pub(super) events: Vec<Envelope>,
    /// The number of rows that these events belong to.
    pub(super) rows: u64,
    pub(super) left_out: Vec<LeftOutRow>,
    /// The locks because of which rows stay pending.
    pub(super) busy: Vec<BusyLock>,
    /// Whether any key has stopped being pending, also because its row was deleted.
    pub(super) has_progress: bool,
    /// Whether the page has ended before it tried all pending rows.
    pub(super) is_cut: bool,
    /// Whether the events of any row were built, even if it stays pending for a named key.
    has_good_row: bool,
}

impl Page {
    /// Creates a page of the rows that have NULL in their key, which no other page has.
    pub(super) async fn of_keyless_rows(
        store: &SeaOrmStore,
        table: &SourceTable<'_>,
    ) -> Result<Self, Obstacle> {
        Ok(Self { left_out: table.keyless_rows(store).await?, ..Self::default() })
    }

    /// Locks the pending rows that are free, and builds their events. The other keys stay in `position`.
    pub(super) async fn read(
        store: &SeaOrmStore,
        table: &SourceTable<'_>,
        tx: &GuardedTransaction,
        position: &mut Position,
    ) -> Result<Self, Obstacle> {
        let (first, pending) = (position.pending.first().cloned(), position.pending.len());
        let mut untried = std::mem::take(&mut position.pending);
        let is_retry = first.is_some() && table.source.hints.lock().failed_page == first;
        if is_retry {
            // The obstacle names the first row, so that is the one which an operator corrects.
            fastrand::shuffle(&mut untried[1..]);
        }
        let (page, began) = (Self::default(), Instant::now());
        let mut reader = PageReader {
            store,
            table,
            tx,
            page,
            untried,
            skipped: Vec::new(),
            began,
            is_retry,
            size: (0, 0),
        };
        while !reader.untried.is_empty() && !reader.is_full() {
            reader.read_chunk().await?;
        }

        let PageReader { mut page, untried, skipped, .. } = reader;
        page.is_cut = !untried.is_empty();
        position.pending = [untried, skipped].concat();
        page.has_progress = position.pending.len() < pending;

        let may_fail = page.is_cut || page.left_out.len() >= MIN_FAILED_PAGE;
        let checked = if may_fail { page.require_a_row() } else { Ok(()) };
        table.source.hints.lock().failed_page = first.filter(|_| checked.is_err());
        checked.map(|()| page)
    }

    /// Rejects a page that has only rows which are left out. The cause is then probably the build, and not the rows.
    pub(super) fn require_a_row(&self) -> Result<(), Obstacle> {
        match self.left_out.first().filter(|_| !self.has_good_row && self.busy.len() < self.left_out.len()) {
            Some(LeftOutRow { key, reason, .. }) => Err(Obstacle::Problem(format!(
                "a whole page would be left out, beginning with the key {key}: {reason}"
            ))),
            None => Ok(()),
        }
    }

    /// Inserts the events, unless one wouldn't reach the right handlers.
    pub(super) async fn insert(
        &mut self,
        store: &SeaOrmStore,
        tx: &GuardedTransaction,
        audience: &Audience<'_>,
    ) -> Result<(), Obstacle> {
        audience.address(&mut self.events)?;
        if !self.events.is_empty() && !divert(&self.events)? {
            insert(tx, store.names.names(), &self.events, KeyLocks::ExceptAggregates).await?;
        }
        Ok(())
    }

    /// Wakes the relays, and logs the rows that were left out. Call it after the commit.
    pub(super) fn report(&self, store: &SeaOrmStore, backfill: &str) {
        if !self.events.is_empty() {
            wake_relays_of(Some(&store.names.names().outbox_name()));
        }
        for LeftOutRow { key, reason, .. } in &self.left_out {
            log!(warn, backfill, key, reason, "a backfill has left out a row, so it has no events");
        }
    }
}

/// A page while its rows are read.
struct PageReader<'a> {
    store: &'a SeaOrmStore,
    table: &'a SourceTable<'a>,
    tx: &'a GuardedTransaction,
    page: Page,
    untried: Vec<RowKey>,
    /// The keys that stay pending because of a lock.
    skipped: Vec<RowKey>,
    began: Instant,
    /// Whether the last attempt at this page has failed as a whole.
    is_retry: bool,
    /// The number of built events, and the bytes of their payloads.
    size: (usize, usize),
}

impl PageReader<'_> {
    fn is_full(&self) -> bool {
        let is_late = self.began.elapsed() >= MAX_PAGE_TIME;
        if self.page.has_good_row {
            is_late || self.size.0 >= 2 * PAGE_ROWS || self.size.1 >= MAX_PAGE_BYTES
        } else {
            (is_late || self.is_retry) && self.page.left_out.len() >= SAMPLE_ROWS
        }
    }

    /// Reads the next untried rows. Each may have an equal share of a read's bytes, and larger ones return to a shorter chunk.
    async fn read_chunk(&mut self) -> Result<(), Obstacle> {
        let Self { table, tx, .. } = *self;
        let limit = table.source.hints.lock().chunk_rows.unwrap_or(FIRST_CHUNK_ROWS);
        let is_sample = self.is_retry && !self.page.has_good_row;
        let count = self.untried.len().min(if is_sample { SAMPLE_ROWS.min(limit) } else { limit });
        let mut keys: Vec<_> = self.untried.drain(..count).collect();
        let share = (count > 1).then(|| MAX_CHUNK_BYTES / count);

        let rows = table.lock_free_rows(tx, &keys, share).await?;
        let rows: Vec<_> =
            rows.into_iter().map(|row| Ok((table.key_of(&row)?, row))).collect::<Result<_, Obstacle>>()?;
        let locked: HashSet<_> = rows.iter().map(|(key, _)| key.clone()).collect();
        let mut again = self.add_rows(rows).await?;
        let mut next_limit = match again.len() {
            0 if count == limit => 2 * limit,
            0 => limit,
            left => count.saturating_sub(left),
        };

        // A row that wasn't returned is locked, large or deleted, or its key has another spelling now.
        keys.retain(|key| !locked.contains(key));
        let existing = if keys.is_empty() { Vec::new() } else { table.existing(tx, &keys).await? };
        for (key, bytes) in existing.into_iter().filter(|(key, _)| !locked.contains(key)) {
            if share.is_some_and(|share| bytes > share) {
                next_limit = next_limit.min(MAX_CHUNK_BYTES / bytes);
                again.push(key);
            } else {
                self.page.busy.push(BusyLock::Row(key.clone()));
                self.skipped.push(key);
            }
        }
        self.untried.splice(..0, again);
        table.source.hints.lock().chunk_rows = Some(next_limit.clamp(1, MAX_CHUNK_ROWS));
        Ok(())
    }

    /// Builds the events of locked rows until the page is full. Returns the keys of the remaining rows.
    async fn add_rows(&mut self, rows: Vec<(RowKey, QueryResult)>) -> Result<Vec<RowKey>, Obstacle> {
        let source = self.table.source;
        let (mut built, mut undecodable, mut remaining) = (Vec::new(), Vec::new(), Vec::new());
        let mut tried = HashSet::new();
        for (key, row) in rows {
            // The first row ensures progress. The key of a view may have several rows, which must stay together.
            if !tried.is_empty() && self.is_full() && !tried.contains(&key) {
                remaining.push(key);
                continue;
            }
            tried.insert(key.clone());
            let called = Instant::now();
            match source.events_of(&row) {
                Ok(events) => {
                    self.page.has_good_row = true;
                    self.size = (self.size.0 + events.len(), self.size.1 + payload_bytes(&events));
                    built.push((key, events));
                }
                Err(failure) => {
                    let id = source.id_of(&row).unwrap_or_else(|| key.to_string());
                    let reason = match failure {
                        RowFailure::Other(reason) => shortened(&reason),
                        RowFailure::Undecodable => {
                            undecodable.push((key, self.page.left_out.len()));
                            "it can't be decoded".to_owned()
                        }
                    };
                    self.page.left_out.push(LeftOutRow::new(shortened(&id), reason));
                }
            }
            if called.elapsed() >= YIELD_AFTER {
                yield_now().await;
            }
        }
        self.name_columns(undecodable).await?;
        self.add_events(built).await?;
        Ok(remaining)
    }

    /// Names the column of each undecodable row. Each key comes with its index among the rows that are left out.
    async fn name_columns(&mut self, undecodable: Vec<(RowKey, usize)>) -> Result<(), Obstacle> {
        if undecodable.is_empty() {
            return Ok(());
        }
        let (keys, indexes): (Vec<_>, Vec<_>) = undecodable.into_iter().unzip();
        for row in self.table.columns_apart(self.tx, &keys).await? {
            let key = self.table.key_of(&row)?;
            let position = keys.iter().position(|listed| *listed == key);
            if let Some((position, column)) = position.zip(self.table.source.undecodable_column(&row)) {
                self.page.left_out[indexes[position]].reason =
                    format!("its column {column} can't be decoded");
            }
        }
        Ok(())
    }

    /// Adds the events of those rows whose ordering keys are free.
    async fn add_events(&mut self, built: Vec<(RowKey, Vec<Envelope>)>) -> Result<(), Obstacle> {
        // The lock of a row is also the lock of its own ordering key. Only named keys need one more.
        let named = built.iter().flat_map(|(_, events)| named_keys(events)).collect();
        let busy = try_ordering_keys(self.store, self.tx, named).await?;
        for (key, events) in built {
            if named_keys(&events).any(|named| busy.contains_key(named)) {
                self.size = (self.size.0 - events.len(), self.size.1 - payload_bytes(&events));
                self.skipped.push(key);
            } else {
                self.page.rows += 1;
                self.page.events.extend(events);
            }
        }
        self.page.busy.extend(busy.into_values());
        Ok(())
    }
}

fn payload_bytes(events: &[Envelope]) -> usize {
    events.iter().map(|event| event.payload.len()).sum()
}

fn named_keys(events: &[Envelope]) -> impl Iterator<Item = &str> {
    events
        .iter()
        .filter(|event| !event.is_ordered_by_aggregate())
        .filter_map(|event| event.ordering_key.as_deref())
}
