//! Replays many dead letters in two steps: find, then execute.

use super::{
    ListFilter, ListedRow, Matches, OperateError, OutboxOperator, Repair, RepairReport, StateFilter,
    replay_order::ReplayOrder,
};
use crate::{
    row::{ErrorClass, RowId},
    store::Repeat,
};

/// Dead letters to replay, which you can review first:
///
/// ```
/// # use outbox_core as outbox_seaorm;
/// use outbox_seaorm::{ErrorClass, OutboxOperator, operate::{ListFilter, OperateError, ReplayPlan}};
///
/// async fn replay_timeouts(store: &impl OutboxOperator) -> Result<(), OperateError> {
///     let mut filter = ListFilter::default();
///     filter.class = Some(ErrorClass::Timeout);
///     let plan = ReplayPlan::find(store, &filter, 500).await?;
///     println!("{} dead letters", plan.rows().len());                  // the dry run
///     for report in plan.execute(store, "ann", Some("the shop is back")).await? {
///         println!("{}: {:?}", report.dead_letter, report.result);
///     }
///     Ok(())
/// }
/// ```
///
/// The plan is a fixed list of rows: later dead letters are not included, and rows that were replayed or skipped in the
/// meantime are refused. It holds its rows in memory; [`Matches`] reads any number.
#[derive(Clone, Debug, PartialEq)]
#[must_use = "nothing is replayed yet"]
pub struct ReplayPlan {
    rows: Vec<ListedRow>,
    is_complete: bool,
}

/// The result for one dead letter of a plan.
#[derive(Debug)]
#[non_exhaustive]
pub struct ReplayReport {
    /// The dead letter.
    pub dead_letter: RowId,
    /// The new row, or why it was not replayed.
    pub result: Result<RowId, OperateError>,
}

impl ReplayPlan {
    /// Finds the `limit` oldest dead letters that match the filter and can be replayed. Ignores [`ListFilter::state`].
    /// **It takes `uncertain` rows only if the filter has that class,** because their replay can call again.
    ///
    /// # Errors
    ///
    /// The store's error.
    pub async fn find(
        store: &dyn OutboxOperator,
        filter: &ListFilter,
        limit: u32,
    ) -> Result<Self, OperateError> {
        Self::find_after(store, None, filter, limit).await
    }

    /// Like [`find`](Self::find), but starts after the row `after`. Pass the last row of the previous plan, so that a
    /// long replay doesn't scan replayed rows again.
    ///
    /// # Errors
    ///
    /// The store's error.
    pub async fn find_after(
        store: &dyn OutboxOperator,
        after: Option<RowId>,
        filter: &ListFilter,
        limit: u32,
    ) -> Result<Self, OperateError> {
        let filter = ListFilter { state: StateFilter::Replayable, ..filter.clone() };
        let mut matches = Matches::new(&filter).after(after).expecting(limit);
        let takes_uncertain = filter.class.or(filter.errors.class) == Some(ErrorClass::Uncertain);
        let is_wanted = |row: &ListedRow| takes_uncertain || !row.is_uncertain();
        let mut rows = Vec::new();
        while let Some(batch) = matches.next(store).await? {
            rows.extend(batch.rows.into_iter().filter(is_wanted));
            if rows.len() > limit as usize {
                rows.truncate(limit as usize);
                return Ok(Self { rows, is_complete: false });
            }
        }
        Ok(Self { rows, is_complete: true })
    }

    /// The dead letters, oldest first.
    pub fn rows(&self) -> &[ListedRow] {
        &self.rows
    }

    /// Whether the plan has all matching dead letters; `false` if there are more than the limit.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Replays the dead letters in the order of their events, as [`OutboxOperator::repair`] does, and returns a report for each.
    /// Continues if a replay is refused. Stops at a store error, which is then the last report; a new plan finds the
    /// rest.
    ///
    /// # Errors
    ///
    /// [`OperateError::Text`] or the store's error, before anything is written.
    ///
    /// # Cancel safety
    ///
    /// Replays that were made before the future is dropped stay; a new plan finds the rest.
    pub async fn execute(
        self,
        store: &dyn OutboxOperator,
        by: &str,
        reason: Option<&str>,
    ) -> Result<Vec<ReplayReport>, OperateError> {
        let mut order = ReplayOrder::default();
        order.add(store, &self.rows).await?;
        let ids = order.arrange(self.rows.iter().map(|row| row.id).collect());
        let reports =
            store.repair(Repair::Replay { repeat: Repeat::UncertainCalls, by, reason }, &ids).await?;
        let renamed = |RepairReport { id, result }| ReplayReport { dead_letter: id, result };
        Ok(reports.into_iter().map(renamed).collect())
    }
}
