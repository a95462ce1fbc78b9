//! Cancels and moves scheduled events, in the caller's transaction.

use super::{Outbox, SaveError, Transaction, savepoint::require_open, snapshot::despite_snapshot};
use crate::sql::{
    Dialect,
    template::{Param, Params, statement},
};
use chrono::{DateTime, Utc};
use outbox_core::{DueTime, ErrorClass, MessageId, spi::test_time};
use sea_orm::{DbErr, QueryResult};

const STATE: &str =
    "SELECT ordered = 1 AS is_ordered, claims > 0 AS is_begun, finished_at IS NOT NULL AS is_finished,
        available_at, give_up_at
      FROM {outbox} WHERE message_id = :message_id AND replay = 0";

/// The statement that cancels or moves an event that was never claimed. A claim increments `claims` in the
/// same row, so only one of the two succeeds in a race. The CASE keeps the planner off the partial indexes of
/// unfinished rows, which outdated statistics make look empty. `status` isn't used, because the producer's
/// role may lack the privilege to read it.
const CHANGE: &str = "UPDATE {outbox} SET :change
     WHERE message_id = :message_id AND replay = 0 AND ordered = 0 AND claims = 0
       AND CASE WHEN finished_at IS NULL THEN 1 END = 1";

/// The `last_error` text of a cancelled event. The purge recognises such rows by it, so it must never change.
pub(crate) const CANCELLED: &str = "cancelled before it was delivered";

/// The SET clause that cancels an event. The row is kept as long as if it had been delivered on time, because
/// later saves look it up and its message id must stay taken.
const CANCEL: &str = "status = 'dead', finished_at = :now, resolved_at = :now, error_class = :class,
    last_error = :cancelled, operated_by = 'the application'";

const MOVE: &str = "available_at = :due, turn_at = :due, give_up_at = :give_up_at";

/// The result of [`Outbox::cancel`] and [`Outbox::reschedule`].
#[must_use = "it may have been too late"]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ScheduleChange {
    /// The event is cancelled or moved, if the transaction commits.
    Done,
    /// A relay has already claimed the event, which is or will be delivered.
    TooLate,
    /// The event was cancelled or skipped before.
    AlreadyCancelled,
    /// No such message is stored. It may have been delivered and purged.
    NotFound,
}

impl Outbox {
    /// Cancels a [`Scheduled`](crate::Scheduled) event within the caller's transaction, unless a relay has
    /// claimed it. No relay claims it while that transaction is open.
    ///
    /// # Errors
    ///
    /// [`SaveError::Ordered`] for an event with an ordering key; the database's error.
    pub async fn cancel(&self, tx: &impl Transaction, id: MessageId) -> Result<ScheduleChange, SaveError> {
        let params = Dialect::of(tx.get_database_backend())?
            .at(test_time())
            .with("class", ErrorClass::Skipped.as_str())
            .with("cancelled", CANCELLED);
        self.change(tx, id, |_| Ok(Param::Each(CANCEL, vec![params]))).await
    }

    /// Gives a scheduled event another time, in the same way as [`cancel`](Self::cancel). Its `give_up_after` counts from then.
    ///
    /// # Errors
    ///
    /// As for [`cancel`](Self::cancel).
    pub async fn reschedule(
        &self,
        tx: &impl Transaction,
        id: MessageId,
        due: DueTime,
    ) -> Result<ScheduleChange, SaveError> {
        let dialect = Dialect::of(tx.get_database_backend())?;
        let due = dialect.due(test_time(), Some(due.storable()));
        let moved = |row: &QueryResult| {
            let old: DateTime<Utc> = row.try_get("", "available_at")?;
            let give_up_at = row.try_get::<Option<DateTime<Utc>>>("", "give_up_at")?;
            let limit = give_up_at.map(|at| (at - old).to_std().unwrap_or_default());
            let give_up_at = limit.map_or(Param::Sql("NULL"), |limit| dialect.after(due.clone(), limit));
            Ok(Param::Each(MOVE, vec![Params::default().with("due", due).with("give_up_at", give_up_at)]))
        };
        self.change(tx, id, moved).await
    }

    async fn change(
        &self,
        tx: &impl Transaction,
        id: MessageId,
        change: impl FnOnce(&QueryResult) -> Result<Param, DbErr>,
    ) -> Result<ScheduleChange, SaveError> {
        let dialect = Dialect::of(tx.get_database_backend())?;
        let names = self.tables.for_backend(dialect.backend);
        let params = Params::default().with("message_id", id.as_uuid());
        let state = async |ending: &str| {
            let select = statement(dialect.backend, &names, &[STATE, ending].concat(), &params);
            despite_snapshot(dialect, select, |select| tx.query_one_raw(select))
                .await
                .map_err(SaveError::of_outbox)
        };
        require_open(tx).await?;
        // Read without a lock first, because a lock would keep a relay from marking the row. A row newer than
        // the snapshot needs the locking read.
        let mut row = state("").await?;
        if row.is_none() {
            row = state("{latest}").await?;
        }
        let Some(row) = row else { return Ok(ScheduleChange::NotFound) };
        if row.try_get("", "is_ordered")? {
            return Err(SaveError::Ordered { message_id: id });
        }
        if let Some(refusal) = refusal(&row)? {
            return Ok(refusal);
        }
        let update =
            statement(dialect.backend, &names, CHANGE, &params.clone().with("change", change(&row)?));
        let updated = despite_snapshot(dialect, update, |update| tx.execute_raw(update)).await;
        if updated.map_err(SaveError::of_outbox)?.rows_affected() > 0 {
            return Ok(ScheduleChange::Done);
        }
        let newest = state("{latest}").await?.as_ref().map(refusal).transpose()?;
        Ok(newest.flatten().unwrap_or(ScheduleChange::TooLate))
    }
}

fn refusal(row: &QueryResult) -> Result<Option<ScheduleChange>, DbErr> {
    Ok(if row.try_get("", "is_begun")? {
        Some(ScheduleChange::TooLate)
    } else {
        row.try_get::<bool>("", "is_finished")?.then_some(ScheduleChange::AlreadyCancelled)
    })
}
