//! Lists and shows rows. The server prefilters them, and `whole_rows::fits` applies the exact filter.

use crate::{
    db::{Db, Name, Result, Time, number},
    rows::{Fields, Stored, binary, by_ids, copies_of, date, live_queues, of_messages, queued_event, read},
    setup::index,
    store::{effects, history, leases::add_renewals},
};
use mongodb::bson::{Bson, Document, doc};
use outbox_core::{
    EventName, RowId, Status,
    operate::{ListFilter, ListPage, ListRequest, RowDetails, StateFilter},
    spi::{
        delivery::{Table, event_type_of, split_queue_name},
        whole_rows::{HistoryEntry, before, fits, is_replayed, listed},
    },
};
use std::time::Duration;

/// The minimum number of rows that one query of a listing requests, unless payloads are included.
const MIN_QUERY_ROWS: usize = 200;

pub(super) async fn page(db: &Db, table: Table, request: ListRequest<'_>, now: Time) -> Result<ListPage> {
    let limit = request.bounded_limit() as usize;
    let mut page = ListPage::default();
    let (index, mut conditions) = choose_index(db, table, request.filter, now).await?;
    conditions.extend(field_conditions(table, request.filter, now));
    let (beyond, until, order) = if request.newest_first { ("$lt", "$gte", -1) } else { ("$gt", "$lte", 1) };
    let follows =
        |row: Option<RowId>| row.map_or_else(Document::new, |row| doc! { "_id": { beyond: row.0 } });
    let mut last_read = None;
    if index == index::ID
        && let Some(rows) = request.max_read
    {
        let all =
            db.query(Name::Rows(table), follows(request.after)).index(index::ID).sort(doc! { "_id": order });
        let last = all.then(doc! { "$skip": i64::from(rows.saturating_sub(1)) }).limit(1).ids().await?;
        last_read = last.first().and_then(number).map(RowId);
        conditions.extend(last_read.map(|row| doc! { "_id": { until: row.0 } }));
    }
    let (fields, size) = if request.contents {
        (Fields::All, limit)
    } else {
        (Fields::WithoutPayload, limit.max(MIN_QUERY_ROWS))
    };
    let mut after = request.after;
    while page.rows.len() + page.unreadable.len() < limit {
        let filter = doc! { "$and": conditions.iter().cloned().chain([follows(after)]).collect::<Vec<_>>() };
        let mut rows = read(
            db.query(Name::Rows(table), filter).index(index).sort(doc! { "_id": order }).limit(size),
            fields,
        )
        .await?;
        add_renewals(db, table, &mut rows, None).await?;
        let is_last = rows.len() < size;
        let copies = copies_of(db, table, &rows).await?;
        for stored in rows {
            after = Some(stored.id());
            let copies = Stored::copies(&copies, &stored.row);
            if fits(&stored.row, is_replayed(&stored.row, &copies), request.filter, now) {
                match stored.readable() {
                    Ok(row) => page.rows.push(listed(&row, &copies, request.contents)),
                    Err(row) => page.unreadable.push(row),
                }
            }
            if page.rows.len() + page.unreadable.len() == limit {
                return Ok(ListPage { next: after, ..page });
            }
        }
        if is_last {
            break;
        }
    }
    Ok(ListPage { next: last_read, ..page })
}

/// Chooses the index for a list filter, and returns it with its query conditions. Unfinished rows and dead
/// letters are found without scanning dispatched rows.
async fn choose_index(
    db: &Db,
    table: Table,
    filter: &ListFilter,
    now: Time,
) -> Result<(&'static str, Vec<Document>)> {
    if let Some(id) = filter.message_id {
        return Ok((index::MESSAGE, vec![doc! { "message_id": binary(id.as_uuid()) }]));
    }
    let due = doc! { "$lte": date(now) };
    let later = doc! { "$gt": date(now) };
    let none = doc! { "$exists": false };
    let some = doc! { "$exists": true };
    let waits = match filter.effective_state() {
        StateFilter::Unresolved | StateFilter::Replayable => {
            return Ok((index::DEAD, vec![doc! { "unresolved": true }]));
        }
        StateFilter::Skipped => return Ok((index::RESOLVED, vec![doc! { "resolved_at": some }])),
        StateFilter::Status(status @ (Status::Dead | Status::Dispatched)) => {
            return Ok((index::ID, vec![doc! { "status": status.as_str() }]));
        }
        StateFilter::Any if filter.claimed_by.is_none() => return Ok((index::ID, Vec::new())),
        StateFilter::Status(status) => doc! { "status": status.as_str() },
        StateFilter::Ready => doc! { "lease": none, "turn_at": due },
        StateFilter::Blocked => doc! { "available_at": due, "turn_at": later },
        StateFilter::Retrying => doc! { "available_at": later, "error": some },
        StateFilter::Scheduled => doc! { "available_at": later, "error": none },
        StateFilter::Expired => doc! { "lease.until": due },
        StateFilter::Backlog => {
            doc! { "$or": [{ "available_at": due }, { "error": &some }, { "lease": &some }] }
        }
        _ => Document::new(),
    };
    let is_wanted = |event: EventName| {
        let handler = split_queue_name(&event.name).map(|(handler, _)| handler);
        filter.event_type.as_deref().is_none_or(|name| name == event_type_of(&event.name))
            && filter.handler.as_deref().is_none_or(|wanted| handler.is_none_or(|own| own == wanted))
    };
    let mut queues = live_queues(db, table).await?;
    queues.retain(|queue| queued_event(queue).is_some_and(is_wanted));
    // The server uses a partial index only if it can prove that no other document can match.
    Ok((index::QUEUE, vec![doc! { "queue": { "$exists": true, "$in": queues } }, waits]))
}

/// Returns the query conditions for the parts of a list filter that compare single fields.
fn field_conditions(table: Table, filter: &ListFilter, now: Time) -> Vec<Document> {
    let of_outbox =
        |text: &Option<String>| if table == Table::Outbox { text.clone().map(Bson::from) } else { None };
    let range =
        |operator: &str, time: Option<Time>| time.map(|time| Bson::from(doc! { operator: date(time) }));
    let ago = |age: Option<Duration>| age.map(|age| before(now, age));
    let header = filter
        .header
        .as_ref()
        .map(|header| doc! { "$elemMatch": { "name": header.name(), "value": header.value() } });
    let fields = [
        ("event_type", of_outbox(&filter.event_type)),
        ("ordering_key", of_outbox(&filter.ordering_key)),
        ("event_version", filter.event_version.map(|version| i32::from(version).into())),
        ("aggregate_type", filter.aggregate_type.clone().map(Bson::from)),
        ("aggregate_id", filter.aggregate_id.clone().map(Bson::from)),
        ("lease.relay", filter.claimed_by.clone().map(Bson::from)),
        ("error", (filter.failed || filter.error.is_some()).then(|| doc! { "$exists": true }.into())),
        ("status", of_outbox(&filter.handler).map(|_| doc! { "$ne": Status::Dispatched.as_str() }.into())),
        ("error.class", filter.class.map(|class| class.as_str().into())),
        ("headers", header.map(Bson::from)),
        ("created_at", range("$lte", ago(filter.older_than))),
        ("created_at", range("$gte", ago(filter.newer_than))),
        ("failing_since", range("$lte", ago(filter.failing_for))),
        ("finished_at", range("$lte", filter.dead_before)),
        ("finished_at", range("$gte", filter.dead_since)),
    ];
    let mut conditions: Vec<_> =
        fields.into_iter().filter_map(|(field, value)| Some(doc! { field: value? })).collect();
    conditions.extend(filter.correlation_id.as_ref().map(|id| {
        doc! { "$or": [{ "correlation_id": id }, { "message_id": { "$in": Vec::from_iter(id.parse().ok().map(binary)) } }] }
    }));
    conditions
}

pub(super) async fn show(db: &Db, table: Table, id: RowId, contents: bool) -> Result<Option<RowDetails>> {
    let fields = if contents { Fields::All } else { Fields::WithoutPayload };
    let mut rows = by_ids(db, table, vec![id], doc! {}, fields).await?;
    add_renewals(db, table, &mut rows, None).await?;
    let Some(row) = rows.pop().map(Stored::into_row).transpose()? else { return Ok(None) };
    let attempts = db.query(Name::Attempts(table), doc! { "row": id.0 }).index(index::ROW);
    let attempts = history::read(
        attempts.sort(doc! { "first_failed_at": -1, "place": -1 }).limit(RowDetails::MAX_ATTEMPTS),
    )
    .await?;
    let copies = of_messages(db, table, vec![row.envelope.message_id]).await?;
    let copies = Stored::copies(&copies, &row);
    let attempts = attempts.iter().rev().map(HistoryEntry::listed).collect();
    let details = RowDetails::new(
        listed(&row, &copies, contents),
        attempts,
        copies.iter().map(|copy| copy.id).collect(),
    );
    Ok(Some(details.with_effects(effects::of_message(db, row.envelope.message_id).await?)))
}
