//! Translates the filter of a listing into an index and query conditions. They may select more rows than the filter.

use crate::{
    db::{Db, Name, Result, Time},
    rows::{binary, date, live_queues, progress_entry, queued_event},
    setup::{has_aggregate_index, index},
};
use mongodb::bson::{Bson, Document, doc};
use outbox_core::{
    EventName, Status,
    operate::{HandlerState, HeaderFilter, ListFilter, ListRequest, StateFilter},
    spi::{
        ErrorScope, MAX_ERROR_CHARS,
        delivery::{Table, event_type_of, queue_name, split_queue_name},
        store_rules::before,
    },
};
use std::time::Duration;

/// The most matching failures whose rows a query lists.
const MAX_FAILURES: usize = 20_000;

/// Chooses the index for a list filter, and returns it with its query conditions. Unfinished rows and dead
/// letters are found without scanning dispatched rows.
pub(super) async fn choose_index(
    db: &Db,
    table: Table,
    filter: &ListFilter,
    now: Time,
) -> Result<(&'static str, Vec<Document>)> {
    if let Some(id) = filter.message_id {
        return Ok((index::MESSAGE, vec![doc! { "message_id": binary(id.as_uuid()) }]));
    }
    if let Some(time) = filter.finished_since {
        return Ok((index::FINISHED, vec![doc! { "finished_at": { "$gte": date(time) } }]));
    }
    let due = doc! { "$lte": date(now) };
    let later = doc! { "$gt": date(now) };
    let none = doc! { "$exists": false };
    let some = doc! { "$exists": true };
    let waits = match filter.state {
        StateFilter::Unresolved | StateFilter::Replayable => {
            return Ok((index::DEAD, vec![doc! { "unresolved": true }]));
        }
        StateFilter::Skipped => {
            return Ok((
                index::RESOLVED,
                vec![doc! { "resolved_at": &some, "operated": some, "status": Status::Dead.as_str() }],
            ));
        }
        StateFilter::Status(status @ (Status::Dead | Status::Dispatched)) => {
            return Ok((index_of_all(db, table, filter).await?, vec![doc! { "status": status.as_str() }]));
        }
        StateFilter::Any if filter.claimed_by.is_none() => {
            return Ok((index_of_all(db, table, filter).await?, Vec::new()));
        }
        StateFilter::Status(status) => doc! { "status": status.as_str() },
        StateFilter::Waiting => doc! { "lease": &none, "$or": [{ "available_at": due }, { "error": none }] },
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

/// Chooses the index for a filter that can match dispatched rows.
async fn index_of_all(db: &Db, table: Table, filter: &ListFilter) -> Result<&'static str> {
    let uses_index = table == Table::Outbox && filter.has_aggregate_id() && has_aggregate_index(db).await?;
    Ok(if uses_index { index::AGGREGATE } else { index::ID })
}

/// Returns the query conditions for the parts of a list filter that compare single fields.
pub(super) fn field_conditions(table: Table, filter: &ListFilter, now: Time) -> Vec<Document> {
    // The name and the key of a delivery begin with its handler.
    let after_handler = |text: &Option<String>| {
        text.as_deref()
            .map(|text| if table == Table::Outbox { text.into() } else { literal("^@[^:]*:", text, "$") })
    };
    let sharing = filter.handler.as_deref().filter(|_| table == Table::Outbox);
    let range =
        |operator: &str, time: Option<Time>| time.map(|time| Bson::from(doc! { operator: date(time) }));
    let ago = |age: Option<Duration>| age.map(|age| before(now, age));
    let header = filter
        .header
        .as_ref()
        .map(|header| doc! { "$elemMatch": { "name": header.name(), "value": header.value() } });
    let fields = [
        ("event_type", after_handler(&filter.event_type)),
        ("ordering_key", after_handler(&filter.ordering_key)),
        ("event_version", filter.event_version.map(|version| i32::from(version).into())),
        ("aggregate_type", filter.aggregate_type.clone().map(Bson::from)),
        ("aggregate_id", filter.aggregate_id.clone().map(Bson::from)),
        (
            "aggregate_id",
            (!filter.aggregate_ids.is_empty()).then(|| doc! { "$in": &filter.aggregate_ids }.into()),
        ),
        ("lease.relay", filter.claimed_by.clone().map(Bson::from)),
        ("error", filter.failed.then(|| doc! { "$exists": true }.into())),
        ("replay", filter.only_replays.then(|| doc! { "$gt": 0 }.into())),
        ("error.text", filter.error.as_deref().map(|text| literal("", text, ""))),
        ("error.class", filter.not_class.map(|class| doc! { "$ne": class.as_str() }.into())),
        ("progress", sharing.map(|id| doc! { "$ne": progress_entry(id, HandlerState::Done) }.into())),
        ("status", filter.dead_before.or(filter.dead_since).map(|_| Status::Dead.as_str().into())),
        ("status", sharing.map(|_| doc! { "$ne": Status::Dispatched.as_str() }.into())),
        ("error.class", filter.class.map(|class| class.as_str().into())),
        ("headers", header.map(Bson::from)),
        ("headers", filter.similar_header.as_ref().map(similar_header)),
        ("created_at", range("$lte", ago(filter.older_than))),
        ("created_at", range("$gte", ago(filter.newer_than))),
        ("failing_since", range("$lte", ago(filter.failing_for))),
        ("finished_at", range("$lte", filter.dead_before)),
        ("finished_at", range("$gte", filter.dead_since)),
    ];
    let mut conditions: Vec<_> =
        fields.into_iter().filter_map(|(field, value)| Some(doc! { field: value? })).collect();
    conditions.extend(filter.handler.as_ref().map(|id| of_handler(table, id, &filter.handler_events)));
    conditions.extend(filter.waits_for.as_ref().map(|wanted| match wanted.mark() {
        Some(mark) => doc! { "error.text": literal("", &mark, "") },
        None => of_handler(table, &wanted.handler, &wanted.events),
    }));
    conditions.extend(filter.correlation_id.as_ref().map(|id| {
        doc! { "$or": [{ "correlation_id": id }, { "message_id": { "$in": Vec::from_iter(id.parse().ok().map(binary)) } }] }
    }));
    conditions
}

/// Matches a header that has the same letters and digits in its value, and at the end of its name.
fn similar_header(header: &HeaderFilter) -> Bson {
    let similar = |start: &str, text: &str| {
        let letters = text.matches(char::is_alphanumeric).flat_map(|letter| [letter, r"[\W_]*"]);
        doc! { "$regex": format!("{start}{}$", letters.collect::<String>()), "$options": "i" }
    };
    doc! { "$elemMatch": { "name": similar("", header.name()), "value": similar(r"^[\W_]*", header.value()) } }.into()
}

/// Selects the deliveries of a handler, or in the outbox the rows of its `events`.
fn of_handler(table: Table, handler: &str, events: &[EventName]) -> Document {
    match table {
        Table::Deliveries => doc! { "event_type": literal("^", &queue_name(handler, ""), "") },
        Table::Outbox => doc! {
            "event_type": { "$in": events.iter().map(|event| &*event.name).collect::<Vec<_>>() },
            "event_version": { "$in": events.iter().map(|event| i32::from(event.version)).collect::<Vec<_>>() },
        },
    }
}

/// Matches a literal text between two patterns. The server limits the size of a pattern, and no compared field is longer
/// than an error.
fn literal(before: &str, text: &str, after: &str) -> Bson {
    let escaped = |c: char| {
        if c.is_ascii() && !c.is_ascii_alphanumeric() {
            format!("\\x{:02x}", u32::from(c))
        } else {
            c.to_string()
        }
    };
    let text: String = text.chars().take(MAX_ERROR_CHARS).map(escaped).collect();
    doc! { "$regex": format!("{before}{text}{after}") }.into()
}

/// Selects the rows that can match the filter's `errors`. It searches the history first, because a `$lookup` would be one
/// query for each row.
pub(super) async fn error_condition(db: &Db, table: Table, request: &ListRequest<'_>) -> Result<Document> {
    let filter = &request.filter.errors;
    if !filter.has_conditions() {
        return Ok(Document::new());
    }
    let matching = |class: &str, text: &str| {
        let mut all = vec![doc! { "error": { "$exists": true } }];
        all.extend(filter.class.map(|wanted| doc! { class: wanted.as_str() }));
        all.extend(filter.words().into_iter().map(|word| doc! { text: literal("", word, "") }));
        doc! { "$and": all }
    };
    let in_row = matching("error.class", "error.text");
    if table == Table::Deliveries || filter.scope == ErrorScope::Row {
        return Ok(in_row);
    }
    let (from, order) = if request.newest_first { ("$lte", -1) } else { ("$gte", 1) };
    let mut in_history = matching("class", "error");
    if let ErrorScope::Handler(handler) = &filter.scope {
        in_history.insert("handler", handler);
    }
    if let Some(after) = request.after {
        in_history.insert("row", doc! { from: after.0 });
    }
    let failures = db.query(Name::Attempts(table), in_history).index(index::ROW).sort(doc! { "row": order });
    let rows = failures.limit(MAX_FAILURES).then(doc! { "$project": { "_id": "$row" } }).ids().await?;
    let unsearched = rows.get(MAX_FAILURES - 1).map(|last| doc! { "_id": { from: last } });
    let any: Vec<_> = [in_row, doc! { "_id": { "$in": rows } }].into_iter().chain(unsearched).collect();
    Ok(doc! { "error": { "$exists": true }, "$or": any })
}
