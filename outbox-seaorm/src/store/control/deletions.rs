//! Records watermarks: the times up to which finished rows may have been deleted. A save reads them before it treats a
//! missing row as a rollback, a catch-up before it repeats a dead letter, and `doctor` before it reports an event as
//! deleted manually.

use super::archive;
use crate::{
    sql::template::{Param, Params},
    store::SeaOrmStore,
};
use chrono::{DateTime, Utc};
use outbox_core::spi::{Mark, Transition};
use sea_orm::{ConnectionTrait, DbErr};
use std::{borrow::Cow, time::Duration};
use tokio::time::Instant;

/// How often a store advances the deletion watermark (the time up to which rows may have been deleted) while it deletes
/// rows immediately after their dispatch.
const WATERMARK_INTERVAL: Duration = Duration::from_mins(1);

const RECORD: &str = "INSERT INTO {control} (kind, name, updated_at) VALUES ({kind deleted}, :by, :until)
    {on_conflict kind, name} updated_at = CASE WHEN {new updated_at} > {control}.updated_at
        THEN {new updated_at} ELSE {control}.updated_at END";

const DISPATCHED_UNTIL: &str =
    "SELECT updated_at FROM {control} WHERE kind = {kind deleted} AND name IN ('purge', 'marks')
    ORDER BY updated_at DESC LIMIT 1";

/// Prepares `marks` for writing, and returns those to write. If a mark deletes its event, this advances the recorded
/// time up to which rows may have been deleted. If the outbox has an archive, such events are kept as dispatched
/// instead, so that a purge archives them.
pub(in crate::store) async fn before_marks<'a>(
    store: &SeaOrmStore,
    marks: &'a [Mark],
) -> Result<Cow<'a, [Mark]>, DbErr> {
    let mut marks = Cow::Borrowed(marks);
    let deletes_event =
        |mark: &Mark| *mark.transition.of_row() == Transition::Deleted && !mark.id.is_delivery();
    if marks.iter().any(deletes_event) && advance_marks_watermark(store).await? {
        for mark in marks.to_mut().iter_mut().filter(|mark| deletes_event(mark)) {
            *mark.transition.of_row_mut() = Transition::Dispatched;
        }
    }
    Ok(marks)
}

/// Advances the deletion watermark (the time up to which rows may have been deleted) at most once per
/// [`WATERMARK_INTERVAL`], and returns whether the outbox has an archive. The watermark lies in the future, so the next
/// deletions needn't update it.
async fn advance_marks_watermark(store: &SeaOrmStore) -> Result<bool, DbErr> {
    let recorded = || store.deletions_recorded.lock();
    let known = recorded().filter(|(at, _)| at.elapsed() < WATERMARK_INTERVAL);
    if let Some((_, is_archived)) = known {
        return Ok(is_archived || store.archive.is_some());
    }
    let started_at = Instant::now();
    let params = Params::default()
        .with("by", "marks")
        .with("until", store.dialect.later(None, WATERMARK_INTERVAL * 2));
    store.write(RECORD, &params, false).await?;
    let is_archived = store.archive.is_some() || archive::is_required(store, &store.db).await?;
    *recorded() = Some((started_at, is_archived));
    Ok(is_archived)
}

/// Records that rows which finished before `until` may be deleted. Call it in the deleting transaction. `by` names the
/// record that holds this time, such as `purge` for dispatched rows.
pub(in crate::store) async fn advance_watermark(
    store: &SeaOrmStore,
    tx: &impl ConnectionTrait,
    by: &str,
    until: Param,
) -> Result<(), DbErr> {
    store.execute(tx, RECORD, &Params::default().with("by", by).with("until", until)).await.map(drop)
}

/// Returns the time before which dispatched rows may have been deleted because of their retention.
pub(in crate::store) async fn dispatched_until(
    store: &SeaOrmStore,
    db: &impl ConnectionTrait,
) -> Result<Option<DateTime<Utc>>, DbErr> {
    let row = db.query_one_raw(store.statement(DISPATCHED_UNTIL, &Params::default())).await?;
    row.map(|row| row.try_get("", "updated_at")).transpose()
}
