//! Helpers for tests of aggregates (feature `testing`). They extend [`outbox_core::testing`].

use crate::{save::Aggregate, store::SeaOrmStore};
pub use outbox_core::testing::*;
use outbox_core::{OutboxRow, StoreError, spi::delivery::Table};

/// Returns the unsaved events of an aggregate. Those of `raise_with` receive the given model.
///
/// # Panics
///
/// If an event can't be stored.
pub fn raised<A: Aggregate>(aggregate: &A, saved: &A::Model) -> Raised {
    Raised::of(A::parts(aggregate).1, saved)
}

/// Returns the unsaved events of an aggregate that uses only `raise`.
///
/// # Panics
///
/// If an event was raised with `raise_with`, or can't be stored.
pub fn raised_without_model<A: Aggregate>(aggregate: &A) -> Raised {
    Raised::without_model(A::parts(aggregate).1)
}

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
}
