//! Replays many dead letters in two steps: find, then execute.

use super::{ListFilter, ListRequest, ListedRow, OperateError, OutboxOperator, StateFilter, search::search};
use crate::row::{ErrorClass, RowId};
use chrono::{DateTime, Utc};

/// Dead letters to replay. Bulk replays need a plan, so that you can review the rows first:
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
/// meantime are refused.
#[derive(Clone, Debug, PartialEq)]
#[must_use = "nothing is replayed yet"]
pub struct ReplayPlan {
    rows: Vec<ListedRow>,
    is_complete: bool,
    uncertain: Vec<ListedRow>,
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
    ///
    /// # Errors
    ///
    /// The store's error.
    pub async fn find(
        store: &dyn OutboxOperator,
        filter: &ListFilter,
        limit: u32,
    ) -> Result<Self, OperateError> {
        Self::find_at(store, None, filter, limit, None).await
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
        Self::find_at(store, after, filter, limit, None).await
    }

    /// Like [`find_after`](Self::find_after), but `now` replaces the database's clock.
    ///
    /// # Errors
    ///
    /// The store's error.
    #[doc(hidden)]
    pub async fn find_at(
        store: &dyn OutboxOperator,
        mut after: Option<RowId>,
        filter: &ListFilter,
        limit: u32,
        now: Option<DateTime<Utc>>,
    ) -> Result<Self, OperateError> {
        let filter = ListFilter { state: StateFilter::Replayable, ..filter.clone() };
        let mut plan = Self { rows: Vec::new(), is_complete: false, uncertain: Vec::new() };
        loop {
            let missing = limit.saturating_sub(u32::try_from(plan.rows.len()).unwrap_or(u32::MAX));
            // One extra row shows whether there are more.
            let limit = missing.saturating_add(1);
            let mut page =
                search(store, &ListRequest { after, limit, now, ..ListRequest::new(&filter) }).await?;
            if filter.not_class == Some(ErrorClass::Uncertain) {
                let uncertain = page.rows.extract_if(.., |row| !row.uncertain_handlers.is_empty());
                plan.uncertain.extend(uncertain);
            }
            after = page.next;
            let found = page.rows.len();
            plan.rows.extend(page.rows.into_iter().take(missing as usize));
            if found > missing as usize {
                return Ok(plan);
            }
            if after.is_none() {
                return Ok(Self { is_complete: true, ..plan });
            }
        }
    }

    /// The dead letters, oldest first.
    pub fn rows(&self) -> &[ListedRow] {
        &self.rows
    }

    /// The dead letters that `not_class` has left out because a handler is uncertain, although they have another class.
    #[doc(hidden)]
    pub fn uncertain_in_history(&self) -> &[ListedRow] {
        &self.uncertain
    }

    /// Whether the plan has all matching dead letters; `false` if there are more than the limit.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Replays the dead letters one by one, as [`OutboxOperator::replay`] does, and returns a report for each.
    /// Continues if a replay is refused. Stops at a store error, which is then the last report; a new plan finds the
    /// rest.
    ///
    /// # Errors
    ///
    /// [`OperateError::Text`], before anything is written.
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
        OperateError::check_texts(by, reason)?;
        let mut reports = Vec::new();
        for row in self.rows {
            let result = store.replay(row.id, by, reason).await;
            let store_failed = matches!(result, Err(OperateError::Store(_)));
            reports.push(ReplayReport { dead_letter: row.id, result });
            if store_failed {
                break;
            }
        }
        Ok(reports)
    }
}
