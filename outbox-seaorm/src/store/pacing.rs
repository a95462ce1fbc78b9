//! Counts the events of a backfill's run that their handlers haven't finished.
//!
//! Message ids are ordered by time, so the events of a page are a short range in the index of message ids, in both tables. The count
//! of a page therefore reads neither the backlog of live events nor the events of other pages.

use super::{SeaOrmStore, control};
use crate::sql::{
    template::{Param, Params},
    with_variable,
};
use outbox_core::{
    Envelope, MessageId,
    operate::BackfillBacklog,
    spi::{Control, delivery::Table},
};
use sea_orm::{ConnectionTrait, DbBackend, DbErr};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// Counts a run's events among `:rows` for each field of [`BackfillBacklog`]. Events that its handlers raise have its correlation id
/// too, but also a cause. Claims move the turn of a row that is behind another one into the future, so the subqueries run only for
/// such rows.
const BACKLOG: &str = "SELECT r.state, {bigint COUNT(DISTINCT r.message_id)} AS events, MAX(r.last_error) AS last_error FROM (
    SELECT:hint o.message_id, SUBSTR(o.last_error, 1, 300) AS last_error,
           CASE WHEN o.status = 'dead' THEN 'dead'
                WHEN o.error_class IN ('unavailable', 'paused') THEN 'waiting'
                WHEN o.error_class IS NOT NULL THEN 'retried'
                WHEN o.available_at > :now THEN 'scheduled'
                WHEN o.ordered = 0 OR o.turn_at <= :now THEN 'waiting'
                WHEN {blocking_dead_letter o.ordering_key} IS NOT NULL THEN 'blocked'
                WHEN COALESCE((SELECT error_class FROM {outbox} {live_key_index}
                                WHERE finished_at IS NULL AND {same_key o.ordering_key}
                                ORDER BY ordering_key, id LIMIT 1), 'paused') IN ('unavailable', 'paused') THEN 'waiting'
                ELSE 'retried' END AS state
      FROM {outbox} AS o :index WHERE :rows AND o.correlation_id = :run AND o.causation_id IS NULL) AS r
     GROUP BY r.state";

const OF_PAGE: &str = "o.message_id >= :first AND o.message_id <= :last AND o.status <> 'dispatched'
    AND (o.status <> 'dead' OR o.resolved_at IS NULL)";

/// The lowest and the highest message id of a page's events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IdRange(MessageId, MessageId);

impl IdRange {
    /// Returns `None` if there are no events.
    pub(crate) fn of(events: &[Envelope]) -> Option<Self> {
        let ids = || events.iter().map(|event| event.message_id);
        Some(Self(ids().min()?, ids().max()?))
    }
}

/// The rows that a count reads.
#[derive(Clone, Copy)]
enum CountedRows {
    Page(IdRange),
    Unfinished,
    Dead,
}

/// Counts the events of each of these pages.
pub(crate) async fn of_pages(
    store: &SeaOrmStore,
    control: &Control,
    run: MessageId,
    pages: &[IdRange],
) -> Result<Vec<BackfillBacklog>, DbErr> {
    let pages: Vec<_> = pages.iter().copied().map(CountedRows::Page).collect();
    count(store, control, run, &pages).await
}

/// Counts the events of all pages.
pub(crate) async fn of_run(store: &SeaOrmStore, run: MessageId) -> Result<BackfillBacklog, DbErr> {
    let control = control::select(store).await?;
    // Dead letters come last, so that an event that dies meanwhile is counted.
    let mut counts = count(store, &control, run, &[CountedRows::Unfinished, CountedRows::Dead]).await?;
    let (dead, mut backlog) = (counts.remove(1), counts.remove(0));
    (backlog.dead, backlog.dead_error) = (dead.dead, dead.dead_error);
    Ok(backlog)
}

async fn count(
    store: &SeaOrmStore,
    control: &Control,
    run: MessageId,
    sets: &[CountedRows],
) -> Result<Vec<BackfillBacklog>, DbErr> {
    if sets.is_empty() || store.dialect.backend != DbBackend::Postgres {
        return count_on(store, &store.db, control, run, sets).await;
    }
    // The transaction forces index scans.
    let tx = store.begin_with_table_lock_timeout().await?;
    let counts = count_on(store, &tx, control, run, sets).await?;
    tx.commit().await.map(|()| counts)
}

async fn count_on(
    store: &SeaOrmStore,
    db: &impl ConnectionTrait,
    control: &Control,
    run: MessageId,
    sets: &[CountedRows],
) -> Result<Vec<BackfillBacklog>, DbErr> {
    let mut counts = Vec::new();
    for rows in sets {
        let mut backlog = BackfillBacklog::default();
        // The outbox comes first, so an event that is handed over meanwhile is counted twice instead of never.
        for table in control::tables(control) {
            let params = rows
                .params(store, table)
                .with("run", run.to_string())
                .with("proceed", json!(control.proceed()).to_string());
            let query = with_variable(store.of(table).statement(BACKLOG, &params), "lock_wait_timeout = 1");
            for row in db.query_all_raw(query).await? {
                let events = row.try_get::<i64>("", "events")?.unsigned_abs();
                add(
                    &mut backlog,
                    &row.try_get::<String>("", "state")?,
                    events,
                    row.try_get("", "last_error")?,
                );
            }
        }
        counts.push(backlog);
    }
    Ok(counts)
}

impl CountedRows {
    fn params(self, store: &SeaOrmStore, table: Table) -> Params {
        let none = Params::default();
        let (hint, condition) = match self {
            Self::Page(IdRange(first, last)) => (
                if table == Table::Outbox { "{by_message o}" } else { "{deliveries_by_message o}" },
                (OF_PAGE, none.with("first", first.as_uuid()).with("last", last.as_uuid())),
            ),
            Self::Unfinished => ("", ("o.finished_at IS NULL", none)),
            Self::Dead => ("", ("{unresolved o}", none)),
        };
        let index = if matches!(self, Self::Dead) { "{unresolved_index}" } else { "" };
        store
            .now()
            .with("hint", Param::Sql(hint))
            .with("index", Param::Sql(index))
            .with("rows", Param::All(vec![condition]))
    }
}

fn add(backlog: &mut BackfillBacklog, state: &str, events: u64, error: Option<String>) {
    match state {
        "dead" => {
            backlog.dead += events;
            backlog.dead_error = backlog.dead_error.take().or(error);
        }
        "waiting" => {
            backlog.waiting += events;
            backlog.waiting_error = backlog.waiting_error.take().or(error);
        }
        "scheduled" => backlog.scheduled += events,
        "blocked" => backlog.blocked += events,
        _ => backlog.retried += events,
    }
}
