//! Helpers for tests of aggregates (feature `testing`). They extend [`outbox_core::testing`].

pub use crate::save::on_save::watch::{WriteWatch, watch_writes};
use crate::{
    save::{
        Aggregate,
        headers::add_headers,
        scope::{Captured, capturing},
    },
    store::SeaOrmStore,
};
use async_trait::async_trait;
use chrono::{DateTime, Utc};
pub use outbox_core::testing::*;
use outbox_core::{OutboxRow, StoreError, spi::delivery::Table};
use parking_lot::Mutex;
use sea_orm::ModelTrait;
use std::sync::Arc;

/// Returns the unsaved events of an aggregate. Closures passed to `raise_with` build their events from `saved`.
///
/// # Panics
///
/// If an event can't be stored.
pub fn raised<A: Aggregate>(aggregate: &A, saved: &A::Model) -> Raised {
    let buffer = A::parts(aggregate).1;
    let mut events = Raised::of(buffer, saved).envelopes().to_vec();
    if let Err(error) = add_headers(&mut events, A::HEADERS, saved, buffer.headers()) {
        panic!("a raised event cannot be stored: {error}");
    }
    Raised::from_envelopes(events)
}

/// Returns the unsaved events of an aggregate that uses only `raise`.
///
/// # Panics
///
/// If an event was raised with `raise_with`, or can't be stored.
pub fn raised_without_model<A: Aggregate>(aggregate: &A) -> Raised {
    Raised::without_model(A::parts(aggregate).1)
}

/// Collects the events of code that runs on SeaORM's `MockDatabase`.
///
/// Within [`run`](Self::run), no event is sent to the database, and [`on_save`](crate::on_save) reads no old row. So the mock needs
/// only the results that it needed without events.
#[derive(Debug, Default)]
pub struct Capture(Arc<Mutex<Captured>>);

impl Capture {
    /// Creates an empty capture.
    pub fn new() -> Self {
        Self::default()
    }

    /// Supplies the stored row as it is before an update or a delete. Without it, each column that the update sets, or
    /// that the deleted model lacks, is taken to have the default of its type, such as 0 or an empty text.
    pub fn with_stored(self, model: impl ModelTrait + 'static) -> Self {
        self.0.lock().stored.push(Box::new(model));
        self
    }

    /// Runs the code under test. The events of tasks that it spawns aren't captured.
    pub async fn run<F: Future>(&self, work: F) -> F::Output {
        capturing(self.0.clone(), work).await
    }

    /// Returns the events captured so far. A mock rolls nothing back, so those of a failed transaction are among them.
    pub fn raised(&self) -> Raised {
        Raised::from_envelopes(self.0.lock().events.clone())
    }
}

#[async_trait]
impl Inspect for SeaOrmStore {
    async fn all_rows(&self) -> Result<Vec<OutboxRow>, StoreError> {
        self.rows("ORDER BY id", &self.dialect.at(None)).await
    }

    async fn all_deliveries(&self) -> Result<Vec<OutboxRow>, StoreError> {
        let mut rows = self.of(Table::Deliveries).all_rows().await?;
        for row in &mut rows {
            row.id = Table::Deliveries.id(row.id);
        }
        Ok(rows)
    }

    async fn waiting_rows(
        &self,
        table: Table,
        after: DateTime<Utc>,
        limit: u32,
    ) -> Result<Vec<OutboxRow>, StoreError> {
        const WAITING: &str = "WHERE finished_at IS NULL AND COALESCE(lease_expires_at, available_at) > :now
             ORDER BY COALESCE(lease_expires_at, available_at) LIMIT :limit";
        let params = self.dialect.at(Some(after)).with("limit", i64::from(limit));
        self.of(table).rows(WAITING, &params).await
    }
}
