//! Replays, skips and retries any number of rows, in batches. A store carries out one batch in a transaction.

use super::{
    OperateError, OutboxOperator,
    allowed::{Refusal, RowState},
};
use crate::{
    row::RowId,
    store::{Repeat, StoreError, StoreErrorKind},
};
use std::collections::BTreeSet;

/// The number of parts into which a batch is split when it meets a lock. Two splits, and so two timeouts, lead to the locked row.
const SPLIT_PARTS: usize = 16;

/// An action that [`OutboxOperator::repair`] applies to many rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repair<'a> {
    /// Delivers dead letters again, as [`OutboxOperator::replay_repeating`] does.
    Replay {
        /// The calls of steps that are repeated.
        repeat: Repeat,
        /// The operator's name.
        by: &'a str,
        /// The operator's reason.
        reason: Option<&'a str>,
    },
    /// Gives rows up, as [`OutboxOperator::skip`] does.
    Skip {
        /// The operator's name.
        by: &'a str,
        /// The operator's reason.
        reason: Option<&'a str>,
    },
    /// Ends the backoff of rows, as [`OutboxOperator::retry_now`] does.
    RetryNow,
}

impl Repair<'_> {
    /// The most rows of one transaction. Claims skip the ordering keys of these rows until it has ended.
    pub const MAX_BATCH_ROWS: usize = 256;

    /// Returns the check of whether a row's state allows the action. For stores.
    pub fn rule(self) -> fn(RowState) -> Result<(), Refusal> {
        match self {
            Self::Replay { .. } => RowState::replay,
            Self::Skip { .. } => RowState::skip,
            Self::RetryNow => RowState::retry_now,
        }
    }

    /// Returns the first of `ids` whose copies fit into a transaction of about `max_bytes`, and at least one. For stores.
    pub fn fitting(self, ids: &[RowId], bytes_of: impl Fn(RowId) -> u64, max_bytes: u64) -> &[RowId] {
        if !matches!(self, Self::Replay { .. }) {
            return ids;
        }
        let bytes_before =
            ids.iter().scan(0, |bytes, id| Some(std::mem::replace(bytes, *bytes + bytes_of(*id))));
        &ids[..bytes_before.take_while(|bytes| *bytes < max_bytes).count()]
    }

    fn check_texts(self) -> Result<(), OperateError> {
        match self {
            Self::Replay { by, reason, .. } | Self::Skip { by, reason } => {
                OperateError::check_texts(by, reason)
            }
            Self::RetryNow => Ok(()),
        }
    }
}

/// The result of a [`Repair`] for one row.
#[derive(Debug)]
#[non_exhaustive]
pub struct RepairReport {
    /// The row.
    pub id: RowId,
    /// The new row of a replay, or `id` after another action. An error says why the row wasn't changed, unless it
    /// [is a failure](Self::is_failure).
    pub result: Result<RowId, OperateError>,
}

impl RepairReport {
    /// Whether the store has failed, so that no report follows. If it was the commit that failed, this row and the next
    /// ones may have been changed.
    pub fn is_failure(&self) -> bool {
        matches!(&self.result, Err(OperateError::Store(error)) if error.kind() != StoreErrorKind::UnreadableRow)
    }
}

/// Carries out [`OutboxOperator::repair`] one transaction at a time, so that a tool can report each commit.
#[derive(Debug)]
pub struct RepairSteps {
    ids: Vec<RowId>,
    /// The number of rows that have a report.
    reported: usize,
    /// The end of the last batch that has met a lock, and the size of the batches until then.
    contended: (usize, usize),
}

impl RepairSteps {
    /// Creates the steps for these rows, in this order.
    pub fn new(ids: &[RowId]) -> Self {
        Self { ids: ids.to_vec(), reported: 0, contended: (0, 0) }
    }

    /// Whether each row has a report, or the store has failed.
    pub fn is_finished(&self) -> bool {
        self.reported == self.ids.len()
    }

    /// Tries the next transaction, and returns its reports. There are none if it has met a lock, and is split.
    ///
    /// # Errors
    ///
    /// [`OperateError::Text`], before anything is written.
    pub async fn next(
        &mut self,
        store: &(impl OutboxOperator + ?Sized),
        repair: Repair<'_>,
    ) -> Result<Vec<RepairReport>, OperateError> {
        repair.check_texts()?;
        let (until, size) = self.contended;
        let size = if self.reported < until { size } else { Repair::MAX_BATCH_ROWS };
        let batch = next_batch(&self.ids[self.reported..], size);
        let Some(&first) = batch.first() else { return Ok(Vec::new()) };
        match store.repair_batch(repair, batch).await.and_then(with_results) {
            Ok(results) => {
                let report = |(id, result): (&RowId, _)| RepairReport { id: *id, result };
                let reports: Vec<_> = batch.iter().zip(results).map(report).collect();
                self.reported += reports.len();
                Ok(reports)
            }
            Err(error) if error.kind() == StoreErrorKind::Conflict && batch.len() > 1 => {
                self.contended = (self.reported + batch.len(), batch.len().div_ceil(SPLIT_PARTS));
                Ok(Vec::new())
            }
            Err(error) => {
                self.reported = self.ids.len();
                Ok(vec![RepairReport { id: first, result: Err(error.into()) }])
            }
        }
    }
}

/// Implements [`OutboxOperator::repair`].
pub(super) async fn repair_all(
    store: &(impl OutboxOperator + ?Sized),
    repair: Repair<'_>,
    ids: &[RowId],
) -> Result<Vec<RepairReport>, OperateError> {
    let mut steps = RepairSteps::new(ids);
    let mut reports = steps.next(store, repair).await?;
    while !steps.is_finished() {
        reports.extend(steps.next(store, repair).await?);
    }
    Ok(reports)
}

/// Applies an action to one row, as a batch of its own.
pub(super) async fn repair_one(
    store: &(impl OutboxOperator + ?Sized),
    repair: Repair<'_>,
    id: RowId,
) -> Result<RowId, OperateError> {
    repair.check_texts()?;
    store.repair_batch(repair, &[id]).await.and_then(with_results)?.swap_remove(0)
}

/// Returns up to `size` of the first ids. They are distinct, and belong to one table.
fn next_batch(ids: &[RowId], size: usize) -> &[RowId] {
    let mut seen = BTreeSet::new();
    let belongs = |id: &&RowId| id.is_delivery() == ids[0].is_delivery() && seen.insert(**id);
    &ids[..ids.iter().take(size).take_while(belongs).count()]
}

fn with_results<T>(results: Vec<T>) -> Result<Vec<T>, StoreError> {
    if results.is_empty() {
        let text = "the store's `repair_batch` has returned no result; it must handle at least the first row";
        return Err(StoreError::new(StoreErrorKind::Other, text));
    }
    Ok(results)
}
