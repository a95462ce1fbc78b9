//! Records up to when delivered rows may be deleted. A save reads that before it takes a missing row for a rollback, a
//! catch-up before it repeats a dead letter, and `doctor` before it takes an event for one that was deleted by hand.

use super::{SeaOrmStore, archive};
use crate::sql::template::{Param, Params};
use chrono::{DateTime, Utc};
use outbox_core::spi::{Mark, Transition};
use sea_orm::{ConnectionTrait, DbErr};
use std::{borrow::Cow, sync::PoisonError, time::Duration};
use tokio::time::Instant;

/// How often a store records it while its marks delete rows.
const INTERVAL: Duration = Duration::from_mins(1);

const RECORD: &str = "INSERT INTO {control} (kind, name, updated_at) VALUES ('deleted', :by, :until)
    {on_conflict kind, name} updated_at = CASE WHEN {new updated_at} > {control}.updated_at
        THEN {new updated_at} ELSE {control}.updated_at END";

const DISPATCHED_UNTIL: &str =
    "SELECT updated_at FROM {control} WHERE kind = 'deleted' AND name IN ('purge', 'marks')
    ORDER BY updated_at DESC LIMIT 1";

/// Records that marks delete events, if they do. Returns them without the deletions of events that have to be archived first.
pub(super) async fn before_marks<'a>(
    store: &SeaOrmStore,
    marks: &'a [Mark],
) -> Result<Cow<'a, [Mark]>, DbErr> {
    let mut marks = Cow::Borrowed(marks);
    let deletes_event =
        |mark: &Mark| *mark.transition.of_row() == Transition::Deleted && !mark.id.is_delivery();
    if marks.iter().any(deletes_event) && record(store).await? {
        for mark in marks.to_mut().iter_mut().filter(|mark| deletes_event(mark)) {
            *mark.transition.of_row_mut() = Transition::Dispatched;
        }
    }
    Ok(marks)
}

/// It covers the next marks too, so that they need no statement for it. Returns whether the outbox has an archive.
async fn record(store: &SeaOrmStore) -> Result<bool, DbErr> {
    let recorded = || store.deletions_recorded.lock().unwrap_or_else(PoisonError::into_inner);
    let known = recorded().filter(|(at, _)| at.elapsed() < INTERVAL);
    if let Some((_, is_archived)) = known {
        return Ok(is_archived || store.archive.is_some());
    }
    let asked = Instant::now();
    let params = Params::default().with("by", "marks").with("until", store.dialect.later(None, INTERVAL * 2));
    store.write(RECORD, &params, false).await?;
    let is_archived = store.archive.is_some() || archive::is_required(store, &store.db).await?;
    *recorded() = Some((asked, is_archived));
    Ok(is_archived)
}

/// Call it in the transaction that deletes rows which had ended before `until`. `by` is `purge` for dispatched rows.
pub(super) async fn note(
    store: &SeaOrmStore,
    tx: &impl ConnectionTrait,
    by: &str,
    until: Param,
) -> Result<(), DbErr> {
    store.execute(tx, RECORD, &Params::default().with("by", by).with("until", until)).await.map(drop)
}

/// Rows that were dispatched before this time may be deleted because of their age.
pub(super) async fn dispatched_until(
    store: &SeaOrmStore,
    db: &impl ConnectionTrait,
) -> Result<Option<DateTime<Utc>>, DbErr> {
    let row = db.query_one_raw(store.statement(DISPATCHED_UNTIL, &Params::default())).await?;
    row.map(|row| row.try_get("", "updated_at")).transpose()
}
