//! One page of a backfill: locks the rows, builds their events and stores them.

use super::{
    key::RowKey,
    locks::{BusyLock, try_ordering_keys},
    obstacle::{Obstacle, shortened},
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
    Envelope, EventName,
    operate::LeftOutRow,
    spi::{log, wake_relays_of},
};
use schemars::JsonSchema;
use sea_orm::{ConnectionTrait, DbErr};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeSet, HashSet},
    time::Duration,
};
use tokio::time::Instant;

/// The most keys that one page adds to the pending ones.
pub(super) const PAGE_ROWS: usize = 500;

/// The most rows that are read with one statement, and are in memory together.
const CHUNK_ROWS: usize = 100;

/// The size of the payloads after which a page reads no further chunk.
const MAX_PAGE_BYTES: usize = 4 * 1024 * 1024;

/// The time after which a page reads no further chunk, because requests wait for its locks.
const MAX_PAGE_TIME: Duration = Duration::from_secs(1);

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
        db: &impl ConnectionTrait,
        last: Option<&RowKey>,
        limit: usize,
    ) -> Result<usize, DbErr> {
        if self.is_at_end || self.pending.len() >= MAX_PENDING {
            return Ok(0);
        }
        let keys = table.next_keys(db, self.after.as_ref(), last, limit).await?;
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
    /// Whether the events of any row were built, even if it stays pending for a named key.
    has_good_row: bool,
}

impl Page {
    /// Locks the pending rows that are free, and builds their events. The other keys stay in `position`.
    pub(super) async fn read(
        store: &SeaOrmStore,
        table: &SourceTable<'_>,
        tx: &GuardedTransaction,
        position: &mut Position,
    ) -> Result<Self, Obstacle> {
        let (began, pending) = (Instant::now(), position.pending.len());
        let mut page = Self::default();
        let mut skipped = Vec::new();
        while position.has_pending() && !page.is_full(began) {
            let keys: Vec<_> = position.pending.drain(..CHUNK_ROWS.min(position.pending.len())).collect();
            skipped.extend(page.read_chunk(store, table, tx, keys).await?);
        }
        position.pending.extend(skipped);
        page.has_progress = position.pending.len() < pending;

        if page.left_out.len() >= MIN_FAILED_PAGE {
            page.require_a_row()?;
        }
        Ok(page)
    }

    fn is_full(&self, began: Instant) -> bool {
        let bytes: usize = self.events.iter().map(|event| event.payload.len()).sum();
        self.rows > 0
            && (self.events.len() >= 2 * PAGE_ROWS
                || bytes >= MAX_PAGE_BYTES
                || began.elapsed() >= MAX_PAGE_TIME)
    }

    /// Adds the rows with these keys. Returns the keys that stay pending.
    async fn read_chunk(
        &mut self,
        store: &SeaOrmStore,
        table: &SourceTable<'_>,
        tx: &GuardedTransaction,
        mut keys: Vec<RowKey>,
    ) -> Result<Vec<RowKey>, DbErr> {
        let mut locked = HashSet::new();
        let mut built = Vec::new();
        for row in table.lock_free_rows(tx, &keys).await? {
            let key = table.source.key_of(&row)?;
            locked.insert(key.clone());
            match table.source.events_of(&row) {
                Ok(events) => built.push((key, events)),
                Err(reason) => {
                    self.left_out.push(LeftOutRow::new(shortened(&key.to_string()), shortened(&reason)));
                }
            }
        }

        self.has_good_row |= !built.is_empty();

        // A row that wasn't returned is either locked or deleted.
        keys.retain(|key| !locked.contains(key));
        let mut skipped = if keys.is_empty() { keys } else { table.existing(tx, &keys).await? };
        self.busy.extend(skipped.iter().cloned().map(BusyLock::Row));

        // The lock of a row is also the lock of its own ordering key. Only named keys need one more.
        let named = built.iter().flat_map(|(_, events)| named_keys(events)).collect();
        let busy_keys: BTreeSet<String> =
            try_ordering_keys(store, tx, named).await?.into_iter().map(str::to_owned).collect();
        for (key, events) in built {
            if named_keys(&events).any(|named| busy_keys.contains(named)) {
                skipped.push(key);
            } else {
                self.rows += 1;
                self.events.extend(events);
            }
        }
        self.busy.extend(busy_keys.into_iter().map(BusyLock::OrderingKey));
        Ok(skipped)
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

    /// Inserts the events, unless one has no relay. It would block the later events of its row.
    pub(super) async fn insert(
        &self,
        store: &SeaOrmStore,
        tx: &GuardedTransaction,
        has_relay: impl Fn(&EventName) -> bool,
    ) -> Result<(), Obstacle> {
        let names: BTreeSet<_> = self.events.iter().map(Envelope::event_name).collect();
        if let Some(event) = names.iter().find(|event| !has_relay(event)) {
            return Err(Obstacle::Problem(format!(
                "no running relay handles or ignores {event}; deploy its handler or publication"
            )));
        }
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

fn named_keys(events: &[Envelope]) -> impl Iterator<Item = &str> {
    events
        .iter()
        .filter(|event| !event.is_ordered_by_aggregate())
        .filter_map(|event| event.ordering_key.as_deref())
}
