//! Lists and shows rows.

use super::{
    aggregate_index,
    filter::{Condition, UNRESOLVED, of_filter, waiting_condition},
};
use crate::{
    sql::template::{Param, Params},
    store::{
        SeaOrmStore,
        clock::time_of,
        convert::{RowReader, receivers, store_error},
    },
};
use chrono::{DateTime, Utc};
use outbox_core::{
    MessageId, RowId, Status, StoreError,
    operate::{
        ListFilter, ListPage, ListRequest, ListedAttempt, ListedRow, OperateError, RowContents, RowDetails,
        StateFilter, UnreadableRow,
    },
    spi::delivery::Table,
};
use sea_orm::{DbErr, QueryResult, Statement};
use uuid::Uuid;

/// Maximum number of rows that a listing sorts. If a [`Section`] has more, the listing scans the table by id instead.
const MAX_SORTED_ROWS: i64 = 100_000;

/// The most rows that a listing counts to find the end of its scan. Further rows are estimated from their ids, because counting
/// them would read the table twice.
const MAX_COUNTED_ROWS: u32 = 20_000;

pub(super) const LIST: &str = "SELECT o.id, o.message_id, o.event_type, o.event_version, o.aggregate_type, o.aggregate_id, o.aggregate_version,
        o.ordering_key, o.correlation_id, o.causation_id, o.status, o.attempts, o.claims, o.available_at, o.claimed_by,
        o.lease_expires_at, o.occurred_at, o.created_at, o.finished_at, o.resolved_at, o.give_up_at,
        {text o.handler_progress} AS handler_progress, o.error_class, o.last_error, o.failing_since,
        o.replay, o.operated_by, o.operator_reason,
        CASE WHEN o.replay > 0
             THEN (SELECT{by_message r} r.id FROM {outbox} AS r WHERE r.message_id = o.message_id AND r.event_type = o.event_type
                      AND r.replay = o.replay - 1) END AS replay_of,
        (SELECT{by_message r} r.id FROM {outbox} AS r WHERE r.message_id = o.message_id AND r.event_type = o.event_type
                      AND r.replay = o.replay + 1) AS replayed_as:contents
      FROM {outbox} AS o :index
     WHERE :conditions
     ORDER BY :order
     LIMIT :limit";

const CONTENTS: &str = ", {text o.payload} AS payload, {text o.headers} AS headers";

const HEADERS: &str = ", '' AS payload, {text o.headers} AS headers";

/// A subset of the outbox's rows that has its own index. A search reads as few sections as possible, so that it doesn't
/// read all dispatched rows to find unfinished rows or dead letters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Section {
    /// The whole table, by id.
    All,
    /// The rows of one message, found by its message id.
    Message,
    /// The rows of some aggregates, if the table has the optional index.
    Aggregate,
    /// The rows that were finished since the time in the filter.
    Finished,
    Live,
    Unresolved,
    Resolved,
}

impl Section {
    /// The hint that makes a statement read this section from its index.
    pub(super) fn index(self) -> Param {
        Param::Sql(if self == Self::Unresolved { "{unresolved_index}" } else { "" })
    }
}

fn sections(filter: &ListFilter, table: Table) -> &'static [Section] {
    match filter.state {
        _ if filter.message_id.is_some() => &[Section::Message],
        _ if filter.finished_since.is_some() => &[Section::Finished],
        StateFilter::Live | StateFilter::Status(Status::Pending | Status::Claimed) => &[Section::Live],
        state if waiting_condition(state).is_some() => &[Section::Live],
        StateFilter::Unresolved | StateFilter::Replayable => &[Section::Unresolved],
        StateFilter::Skipped => &[Section::Resolved],
        StateFilter::Status(Status::Dead) => &[Section::Unresolved, Section::Resolved],
        _ if filter.dead_before.is_some() || filter.dead_since.is_some() => {
            &[Section::Unresolved, Section::Resolved]
        }
        // Only live rows are claimed, and dispatched rows keep no error.
        _ if filter.claimed_by.is_some() => &[Section::Live],
        _ if filter.failed
            || filter.class.is_some()
            || filter.error.is_some()
            || filter.errors.has_conditions()
            || (filter.handler.is_some() && table == Table::Outbox) =>
        {
            &[Section::Live, Section::Unresolved, Section::Resolved]
        }
        _ => &[Section::All],
    }
}

pub(in crate::store) async fn list(
    store: &SeaOrmStore,
    request: &ListRequest<'_>,
) -> Result<ListPage, StoreError> {
    let failed = |error| store_error("list rows", error);
    let limit = request.bounded_limit() as usize;
    if limit == 0 {
        return Ok(ListPage::default());
    }
    let at = time_of(store, request).await.map_err(failed)?;
    let contents = match request {
        ListRequest { contents: true, .. } => CONTENTS,
        ListRequest { headers: true, .. } => HEADERS,
        _ => "",
    };
    let mut found = Vec::new();
    let mut last_read = None;
    for section in cheapest_sections(store, request, at).await.map_err(failed)? {
        let mut conditions = conditions(store, request, *section, at);
        if *section == Section::All {
            last_read = self::last_read(store, request).await.map_err(failed)?;
            let condition = if request.newest_first { "o.id >= :v" } else { "o.id <= :v" };
            conditions.extend(last_read.map(|id| (condition, Params::default().with("v", id.0))));
        }
        let params = Params::default()
            .with("contents", Param::Sql(contents))
            .with("index", section.index())
            .with("conditions", Param::All(conditions))
            .with("order", Param::Sql(order(*section == Section::All, request.newest_first)))
            .with("limit", i64::from(request.bounded_limit()));
        let rows = store.search(LIST, &params).await;
        for row in rows.map_err(failed)? {
            let reader = RowReader::of(&row)?;
            found.push((reader.id(), read(&reader, !contents.is_empty())));
        }
    }
    found.sort_by_key(|(id, _)| *id);
    if request.newest_first {
        found.reverse();
    }
    let is_full = found.len() >= limit;
    found.truncate(limit);
    let next = if is_full { found.last().map(|(id, _)| *id) } else { last_read };
    Ok(ListPage { next, ..page_of(found) })
}

/// Separates the rows that this version can read from the others.
pub(super) fn page_of(found: Vec<(RowId, Result<ListedRow, StoreError>)>) -> ListPage {
    let mut page = ListPage::default();
    for (id, row) in found {
        match row {
            Ok(row) => page.rows.push(row),
            Err(error) => {
                let error = error.to_string();
                page.unreadable.push(UnreadableRow { id, ordering_key: None, attempts: 0, error });
            }
        }
    }
    page
}

/// Returns the sections that hold the rows of a request, or the whole table if one of them is too large to sort.
pub(super) async fn cheapest_sections(
    store: &SeaOrmStore,
    request: &ListRequest<'_>,
    at: DateTime<Utc>,
) -> Result<&'static [Section], DbErr> {
    let indexed = sections(request.filter, store.names.table);
    let mut are_small = indexed != [Section::All];
    for section in indexed {
        are_small = are_small && !is_large(store, request, *section, at).await?;
    }
    if are_small {
        return Ok(indexed);
    }
    let uses_index = request.filter.has_aggregate_id()
        && aggregate_index::exists(store).await?
        && !is_large(store, request, Section::Aggregate, at).await?;
    Ok(if uses_index { &[Section::Aggregate] } else { &[Section::All] })
}

/// Returns the id at which a table scan has read at most `request.max_read` rows, or `None` if there is no limit or the table
/// ends first.
async fn last_read(store: &SeaOrmStore, request: &ListRequest<'_>) -> Result<Option<RowId>, DbErr> {
    let Some(rows) = request.max_read else { return Ok(None) };
    let counted = nth_id(store, request, rows.min(MAX_COUNTED_ROWS)).await?;
    let Some(RowId(id)) = counted.filter(|_| rows > MAX_COUNTED_ROWS) else { return Ok(counted) };
    let span = i64::from(rows - MAX_COUNTED_ROWS - 1);
    let passed = id.saturating_add(if request.newest_first { -span } else { span });
    nth_id(store, &ListRequest { after: Some(RowId(passed)), ..*request }, 1).await
}

/// Returns the id of a row after the request's cursor, whatever the filter is. The first one has the number 1.
async fn nth_id(store: &SeaOrmStore, request: &ListRequest<'_>, number: u32) -> Result<Option<RowId>, DbErr> {
    let params = Params::default()
        .with("conditions", Param::All(vec![after(request)]))
        .with("order", Param::Sql(order(true, request.newest_first)))
        .with("rows", i64::from(number.saturating_sub(1)));
    let sql =
        "SELECT o.id AS last_read FROM {outbox} AS o WHERE :conditions ORDER BY :order LIMIT 1 OFFSET :rows";
    let rows = store.search(sql, &params).await?;
    rows.first().map(|row| row.try_get("", "last_read").map(RowId)).transpose()
}

/// Returns the SQL condition that selects the rows after the request's pagination cursor.
fn after(request: &ListRequest<'_>) -> (&'static str, Params) {
    match request.after {
        Some(after) => {
            let condition = if request.newest_first { "o.id < :v" } else { "o.id > :v" };
            (condition, Params::default().with("v", after.0))
        }
        None => ("1 = 1", Params::default()),
    }
}

/// Whether `section`, an indexed subset of the table, has so many rows that reading the table by id is faster than
/// sorting them.
async fn is_large(
    store: &SeaOrmStore,
    request: &ListRequest<'_>,
    section: Section,
    at: DateTime<Utc>,
) -> Result<bool, DbErr> {
    let sql = match section {
        // Indexes find the rows of a key.
        _ if request.filter.ordering_key.is_some() && store.names.table == Table::Outbox => return Ok(false),
        Section::Live => {
            "SELECT 1 AS one FROM {outbox} {live_index} WHERE finished_at IS NULL{live_order} LIMIT 1 OFFSET :rows"
        }
        Section::Unresolved => {
            "SELECT 1 AS one FROM {outbox} AS o {unresolved_index} WHERE {unresolved o} LIMIT 1 OFFSET :rows"
        }
        Section::Resolved => {
            "SELECT 1 AS one FROM {outbox} WHERE resolved_at IS NOT NULL LIMIT 1 OFFSET :rows"
        }
        Section::Aggregate => "SELECT 1 AS one FROM {outbox} AS o WHERE :aggregates LIMIT 1 OFFSET :rows",
        Section::All | Section::Message | Section::Finished => return Ok(false),
    };
    let mut aggregates = ListFilter::default();
    aggregates.aggregate_id.clone_from(&request.filter.aggregate_id);
    aggregates.aggregate_ids.clone_from(&request.filter.aggregate_ids);
    let params = Params::default()
        .with("rows", MAX_SORTED_ROWS)
        .with("aggregates", Param::All(of_filter(store, &aggregates, at)));
    Ok(!store.search(sql, &params).await?.is_empty())
}

/// Returns the ORDER BY expression that sorts by id. Without `by_primary_key` it uses `id + 0`, which is in no index, which
/// keeps the planner from using the primary key and reading all finished rows.
pub(super) fn order(by_primary_key: bool, newest_first: bool) -> &'static str {
    match (by_primary_key, newest_first) {
        (true, false) => "o.id",
        (true, true) => "o.id DESC",
        (false, false) => "o.id + 0",
        (false, true) => "o.id + 0 DESC",
    }
}

pub(super) fn conditions(
    store: &SeaOrmStore,
    request: &ListRequest<'_>,
    section: Section,
    at: DateTime<Utc>,
) -> Vec<Condition> {
    let of_section = match section {
        Section::All | Section::Message | Section::Aggregate | Section::Finished => "1 = 1",
        Section::Live => "o.finished_at IS NULL",
        Section::Unresolved => UNRESOLVED,
        Section::Resolved => "o.resolved_at IS NOT NULL",
    };
    let mut all = vec![(of_section, Params::default())];
    all.extend(of_filter(store, request.filter, at));
    all.push(after(request));
    all
}

pub(super) fn read(reader: &RowReader<'_>, contents: bool) -> Result<ListedRow, StoreError> {
    let message_id = MessageId::from(reader.get::<Uuid>("message_id")?);
    let event = (reader.get("event_type")?, reader.get("event_version")?);
    let mut row = ListedRow::pending(reader.id(), message_id, event, reader.get("created_at")?);
    row.aggregate_type = reader.get("aggregate_type")?;
    row.aggregate_id = reader.get("aggregate_id")?;
    row.aggregate_version = reader.get("aggregate_version")?;
    row.ordering_key = reader.get("ordering_key")?;
    row.correlation_id = reader.get("correlation_id")?;
    row.causation_id = reader.get::<Option<Uuid>>("causation_id")?.map(MessageId::from);
    row.status = reader.get("status")?;
    row.attempts = reader.get("attempts")?;
    row.claims = reader.get("claims")?;
    row.available_at = reader.get("available_at")?;
    row.claimed_by = reader.get("claimed_by")?;
    row.lease_expires_at = reader.get("lease_expires_at")?;
    row.occurred_at = reader.get("occurred_at")?;
    row.finished_at = reader.get("finished_at")?;
    row.resolved_at = reader.get("resolved_at")?;
    row.give_up_at = reader.get("give_up_at")?;
    row.handler_progress = reader.get("handler_progress")?;
    row.error_class = reader.get("error_class")?;
    row.last_error = reader.get("last_error")?;
    row.failing_since = reader.get("failing_since")?;
    row.replay = reader.get("replay")?;
    row.replay_of = reader.get::<Option<i64>>("replay_of")?.map(RowId);
    row.replayed_as = reader.get::<Option<i64>>("replayed_as")?.map(RowId);
    row.operated_by = reader.get("operated_by")?;
    row.operator_reason = reader.get("operator_reason")?;
    if contents {
        row.contents = Some(RowContents { payload: reader.get("payload")?, headers: reader.get("headers")? });
    }
    Ok(row)
}

pub(super) async fn show(store: &SeaOrmStore, id: RowId, contents: bool) -> Result<RowDetails, OperateError> {
    let failed = |error| store_error("show a row", error);
    let params = Params::default()
        .with("contents", Param::Sql(if contents { CONTENTS } else { HEADERS }))
        .with("index", Section::All.index())
        .with("conditions", Param::All(vec![("o.id = :v", Params::default().with("v", id.0))]))
        .with("order", Param::Sql("o.id"))
        .with("limit", 1_i64);
    let rows = store.search(LIST, &params).await.map_err(failed)?;
    let row = rows.first().ok_or(OperateError::NotFound(id))?;
    let receivers = receivers(row);
    let row = read(&RowReader::of(row)?, contents)?;
    let attempts = attempts(store, id).await.map_err(failed)?;
    let chain = chain(store, &row).await.map_err(failed)?;
    let effects =
        crate::store::finishing::effects::of_message(store, row.message_id).await.map_err(failed)?;
    Ok(RowDetails::new(row, attempts, chain).with_effects(effects).with_receivers(receivers))
}

/// Reads the listed rows with their payloads and headers, in the form that operators and archives get.
pub(in crate::store) async fn rows_with_contents(
    store: &SeaOrmStore,
    ids: &[i64],
) -> Result<Vec<ListedRow>, StoreError> {
    let only = Params::default().with("ids", store.dialect.ids(ids.iter().copied()));
    let params = all_where(CONTENTS, "o.id {ids}", only);
    let listed = |row: &QueryResult| {
        let mut row = read(&RowReader::of(row)?, true)?;
        store.names.table.listed(&mut row);
        Ok(row)
    };
    store
        .search(LIST, &params)
        .await
        .map_err(|error| store_error("read rows", error))?
        .iter()
        .map(listed)
        .collect()
}

/// Builds the query for all rows of these messages, with their headers.
pub(super) fn of_messages(store: &SeaOrmStore, messages: &Params) -> Statement {
    store.statement(LIST, &all_where(HEADERS, "o.message_id IN (:messages)", messages.clone()))
}

/// Returns the parameters of [`LIST`] for all rows that meet a condition, oldest first.
pub(super) fn all_where(contents: &'static str, condition: &'static str, params: Params) -> Params {
    Params::default()
        .with("contents", Param::Sql(contents))
        .with("index", Section::All.index())
        .with("conditions", Param::All(vec![(condition, params)]))
        .with("order", Param::Sql(order(false, false)))
        .with("limit", i64::from(i32::MAX))
}

async fn attempts(store: &SeaOrmStore, id: RowId) -> Result<Vec<ListedAttempt>, DbErr> {
    let sql = "SELECT attempt, relay, handler_id, error_class, error, times, first_failed_at, failed_at
          FROM {attempts} WHERE outbox_id = :id ORDER BY id + 0 DESC LIMIT :limit";
    let params = Params::default().with("id", id.0).with("limit", i64::from(RowDetails::MAX_ATTEMPTS));
    let attempt = |row: &QueryResult| {
        Ok::<_, DbErr>(ListedAttempt {
            attempt: row.try_get("", "attempt")?,
            relay: row.try_get("", "relay")?,
            handler: row.try_get("", "handler_id")?,
            class: row.try_get("", "error_class")?,
            error: row.try_get("", "error")?,
            times: row.try_get("", "times")?,
            first_failed_at: row.try_get("", "first_failed_at")?,
            failed_at: row.try_get("", "failed_at")?,
        })
    };
    store.search(sql, &params).await?.iter().rev().map(attempt).collect()
}

/// Returns the rows of a message: the original one, then its replays.
async fn chain(store: &SeaOrmStore, row: &ListedRow) -> Result<Vec<RowId>, DbErr> {
    let sql =
        "SELECT id FROM {outbox} WHERE message_id = :message_id AND event_type = :event_type ORDER BY replay";
    let params =
        Params::default().with("message_id", row.message_id.as_uuid()).with("event_type", &*row.event_type);
    let rows = store.search(sql, &params).await?;
    rows.iter().map(|row| row.try_get("", "id").map(RowId)).collect()
}
