//! The rows of an outbox.

use super::{
    MemoryStore,
    raised::{decode, is_event},
};
use crate::{
    event::OutboxEvent,
    row::{OutboxRow, Status},
    store::{OutboxStore, StoreError, delivery::Table},
};
use async_trait::async_trait;
use chrono::{DateTime, Utc};
use std::fmt;

/// A store whose rows tests can read: [`MemoryStore`], and `SeaOrmStore` with the feature `testing` of `outbox-seaorm`.
#[async_trait]
pub trait Inspect: OutboxStore {
    /// All rows of the outbox, sorted by id.
    ///
    /// # Errors
    ///
    /// The database's error, or a row that this version cannot read.
    async fn all_rows(&self) -> Result<Vec<OutboxRow>, StoreError>;

    /// Returns all deliveries, oldest first. Their event names include the handler id, and their ordering keys include
    /// a hash of that id.
    ///
    /// # Errors
    ///
    /// As [`all_rows`](Self::all_rows).
    async fn all_deliveries(&self) -> Result<Vec<OutboxRow>, StoreError>;

    /// Returns the first `limit` unfinished rows of a table that wait beyond `after`, earliest first. A claimed row waits for the
    /// end of its lease, and any other for its `available_at`. The ids are those of that table.
    ///
    /// # Errors
    ///
    /// As [`all_rows`](Self::all_rows).
    async fn waiting_rows(
        &self,
        table: Table,
        after: DateTime<Utc>,
        limit: u32,
    ) -> Result<Vec<OutboxRow>, StoreError>;
}

#[async_trait]
impl Inspect for MemoryStore {
    async fn all_rows(&self) -> Result<Vec<OutboxRow>, StoreError> {
        Ok(self.rows())
    }

    async fn all_deliveries(&self) -> Result<Vec<OutboxRow>, StoreError> {
        Ok(self.deliveries())
    }

    async fn waiting_rows(
        &self,
        table: Table,
        after: DateTime<Utc>,
        limit: u32,
    ) -> Result<Vec<OutboxRow>, StoreError> {
        Ok(self.waiting(table, after, limit as usize))
    }
}

/// A snapshot of an outbox's rows, in the order in which they were stored.
#[derive(Clone, PartialEq)]
pub struct Stored(Vec<OutboxRow>);

/// A row with its event.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct StoredEvent<E> {
    /// The stored outbox row.
    pub row: OutboxRow,
    /// The event, decoded from the row's payload.
    pub event: E,
}

impl Stored {
    /// Reads the rows of a store.
    ///
    /// # Panics
    ///
    /// If they cannot be read.
    pub async fn of(store: &impl Inspect) -> Self {
        Self(store.all_rows().await.unwrap_or_else(|error| panic!("the stored rows cannot be read: {error}")))
    }

    pub(super) fn new(rows: Vec<OutboxRow>) -> Self {
        Self(rows)
    }

    /// Returns the rows of the snapshot, in the order in which they were stored.
    pub fn rows(&self) -> &[OutboxRow] {
        &self.0
    }

    /// The number of rows with this status.
    pub fn count(&self, status: Status) -> usize {
        self.0.iter().filter(|row| row.status == status).count()
    }

    /// All rows with an event of type `E`.
    ///
    /// # Panics
    ///
    /// If one of the events cannot be read.
    pub fn all<E: OutboxEvent>(&self) -> Vec<StoredEvent<E>> {
        let of_type = self.0.iter().filter(|row| is_event::<E>(&row.envelope));
        of_type.map(|row| StoredEvent { row: row.clone(), event: decode(&row.envelope) }).collect()
    }

    /// The only row with an event of type `E`. Events of other types are allowed.
    ///
    /// # Panics
    ///
    /// If there isn't exactly one.
    #[track_caller]
    pub fn one<E: OutboxEvent>(&self) -> StoredEvent<E> {
        let mut all = self.all::<E>();
        let count = all.len();
        let name = E::NAME;
        assert!(count == 1, "expected one stored event {name}, but found {count}, among {self}");
        all.remove(0)
    }

    /// Asserts that the outbox is empty.
    ///
    /// # Panics
    ///
    /// If there are rows.
    #[track_caller]
    pub fn assert_none(&self) {
        assert!(self.0.is_empty(), "expected no stored rows, but found {self}");
    }

    /// Asserts that every row has this status.
    ///
    /// # Panics
    ///
    /// If a row has another status.
    #[track_caller]
    pub fn assert_all(&self, status: Status) {
        assert!(self.count(status) == self.0.len(), "expected every row to be {status}, but found {self}");
    }
}

/// Prints one row per line, with its status and errors.
impl fmt::Display for Stored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("no rows");
        }
        write!(f, "{} rows", self.0.len())?;
        for OutboxRow { id, envelope, status, attempts, progress, last_error, .. } in &self.0 {
            let name = envelope.event_name();
            let payload = &envelope.payload;
            write!(f, "\n  {id} {name} {status}, {attempts} attempts, {payload}")?;
            for (handler, state) in progress {
                write!(f, "\n      {handler}: {state:?}")?;
            }
            if let Some((class, error)) = last_error {
                write!(f, "\n      {class}: {error}")?;
            }
        }
        Ok(())
    }
}

impl fmt::Debug for Stored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
