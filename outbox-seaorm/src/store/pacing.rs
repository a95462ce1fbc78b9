//! Counts the events of a backfill's run that still wait for their handlers.
//!
//! Message ids are ordered by time, so the events of a page are a short range in the index of message ids, in both tables. The count
//! therefore reads neither the backlog of live events nor the events of earlier pages that have failed.

use super::{SeaOrmStore, control};
use crate::sql::template::Param;
use outbox_core::{
    Envelope, MessageId,
    spi::{Control, delivery::Table},
};
use sea_orm::{ConnectionTrait, DbBackend, DbErr};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// Counts the rows that are due, are claimed, or wait for a paused or unavailable handler. It omits those that are scheduled or
/// retried, and those behind a dead letter or a retried row. Claims move the turn of a row that is behind another one into the future, so
/// the subqueries run only for such rows.
const WAITING: &str = "SELECT:hint {bigint COUNT(DISTINCT o.message_id)} AS events, MAX(o.last_error) AS last_error
      FROM {outbox} AS o
     WHERE o.message_id >= :first AND o.message_id <= :last AND o.correlation_id = :run AND o.status IN ('pending', 'claimed')
       AND CASE WHEN o.error_class IS NOT NULL THEN o.error_class IN ('unavailable', 'paused')
                WHEN o.available_at > :now THEN FALSE
                WHEN o.ordered = 0 OR o.turn_at <= :now THEN TRUE
                WHEN {blocking_dead_letter o.ordering_key} IS NOT NULL THEN FALSE
                ELSE COALESCE((SELECT error_class FROM {outbox} {live_key_index}
                                WHERE finished_at IS NULL AND {same_key o.ordering_key}
                                ORDER BY ordering_key, id LIMIT 1), 'paused') IN ('unavailable', 'paused') END";

/// The lowest and the highest message id of a page's events.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct IdRange(MessageId, MessageId);

impl IdRange {
    /// Returns `None` if there are no events.
    pub(crate) fn of(events: &[Envelope]) -> Option<Self> {
        let ids = || events.iter().map(|event| event.message_id);
        Some(Self(ids().min()?, ids().max()?))
    }
}

/// The events of a run that wait for their handlers.
#[derive(Debug, Default)]
pub(crate) struct Unhandled {
    pub(crate) events: u64,
    /// The pages that have such events.
    pub(crate) pages: Vec<IdRange>,
    /// The error of a paused or unavailable handler.
    pub(crate) error: Option<String>,
}

/// Counts the waiting events of these pages.
pub(crate) async fn unhandled(
    store: &SeaOrmStore,
    control: &Control,
    run: MessageId,
    pages: &[IdRange],
) -> Result<Unhandled, DbErr> {
    if pages.is_empty() || store.dialect.backend != DbBackend::Postgres {
        return count(store, &store.db, control, run, pages).await;
    }
    // The transaction forces index scans.
    let tx = store.begin().await?;
    let unhandled = count(store, &tx, control, run, pages).await?;
    tx.commit().await.map(|()| unhandled)
}

async fn count(
    store: &SeaOrmStore,
    db: &impl ConnectionTrait,
    control: &Control,
    run: MessageId,
    pages: &[IdRange],
) -> Result<Unhandled, DbErr> {
    let mut unhandled = Unhandled::default();
    for page in pages {
        let before = unhandled.events;
        // The outbox comes first, so an event that is handed over meanwhile is counted twice instead of never.
        for table in control::tables(control) {
            let hint = if table == Table::Outbox { "{by_message o}" } else { "{deliveries_by_message o}" };
            let params = store
                .now()
                .with("hint", Param::Sql(hint))
                .with("first", page.0.as_uuid())
                .with("last", page.1.as_uuid())
                .with("run", run.to_string())
                .with("proceed", json!(control.proceed()).to_string());
            for row in db.query_all_raw(store.of(table).statement(WAITING, &params)).await? {
                unhandled.events += row.try_get::<i64>("", "events")?.unsigned_abs();
                unhandled.error = unhandled.error.take().or(row.try_get("", "last_error")?);
            }
        }
        unhandled.pages.extend((unhandled.events > before).then_some(*page));
    }
    Ok(unhandled)
}
