//! The queries for rows that several operations need.

use super::{
    document::Stored,
    values::{Reader, binary, ids},
};
use crate::{
    db::{Db, Name, Query, Result},
    setup::index,
};
use mongodb::bson::{Document, doc};
use outbox_core::{MessageId, RowId, Status, spi::delivery::Table};
use std::collections::BTreeMap;

/// The projection of a query: which fields of a row are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fields {
    /// Reads only the fields that decide which unordered rows a relay claims next: the event type, the payload size and
    /// the sort time `turn_at`.
    Turn,
    /// The fields that describe a row's state, such as its status, counters, due times and lease.
    State,
    /// The fields needed to estimate the cost of copying a row: its ordering key and the size of its whole document.
    Size,
    WithoutPayload,
    All,
}

impl Fields {
    pub(crate) fn stage(self) -> Option<Document> {
        let fields = match self {
            Self::Turn => doc! { "event_type": 1, "event_version": 1, "turn_at": 1, "bytes": 1 },
            Self::State => doc! {
                "event_type": 1, "event_version": 1, "ordering_key": 1, "status": 1, "attempts": 1, "claims": 1, "crashes": 1,
                "replay": 1, "available_at": 1, "turn_at": 1, "lease": 1, "finished_at": 1, "bytes": 1,
            },
            Self::Size => doc! { "ordering_key": 1, "bytes": { "$bsonSize": "$$ROOT" } },
            Self::WithoutPayload => doc! { "payload": 0 },
            Self::All => return None,
        };
        Some(doc! { "$project": fields })
    }
}

pub(crate) async fn read(query: Query<'_>, fields: Fields) -> Result<Vec<Stored>> {
    let query = fields.stage().into_iter().fold(query, Query::then);
    Ok(query.all().await?.iter().map(Stored::read).collect())
}

/// Returns the rows with these ids that also match a filter, in the order of their ids.
pub(crate) async fn by_ids(
    db: &Db,
    table: Table,
    rows: Vec<RowId>,
    mut filter: Document,
    fields: Fields,
) -> Result<Vec<Stored>> {
    if rows.is_empty() {
        return Ok(Vec::new());
    }
    filter.insert("_id", doc! { "$in": ids(rows) });
    read(db.query(Name::Rows(table), filter).index(index::ID).sort(doc! { "_id": 1 }), fields).await
}

/// Returns all rows with these message ids, without payloads and sorted by row id.
pub(crate) async fn of_messages(db: &Db, table: Table, messages: Vec<MessageId>) -> Result<Vec<Stored>> {
    if messages.is_empty() {
        return Ok(Vec::new());
    }
    let messages: Vec<_> = messages.into_iter().map(|id| binary(id.as_uuid())).collect();
    let query = db.query(Name::Rows(table), doc! { "message_id": { "$in": messages } }).index(index::MESSAGE);
    let mut rows = read(query, Fields::WithoutPayload).await?;
    rows.sort_by_key(Stored::id);
    Ok(rows)
}

/// Returns all rows that share a message id with a replay or dead letter in `rows`.
pub(crate) async fn copies_of(db: &Db, table: Table, rows: &[Stored]) -> Result<Vec<Stored>> {
    let replayed = rows.iter().filter(|Stored { row, .. }| row.replay > 0 || row.status == Status::Dead);
    of_messages(db, table, replayed.map(|stored| stored.row.envelope.message_id).collect()).await
}

/// Returns the first unfinished rows that match `filter`, up to `rows` for each ordering key. Replays of dead letters,
/// and keys without a matching row, are omitted.
pub(crate) async fn first_rows(
    db: &Db,
    table: Table,
    keys: Vec<String>,
    filter: Document,
    rows: usize,
) -> Result<BTreeMap<String, Vec<Stored>>> {
    let mut by_key: BTreeMap<_, Vec<_>> = BTreeMap::new();
    if keys.is_empty() {
        return Ok(by_key);
    }
    let limit = i64::try_from(rows).unwrap_or(i64::MAX);
    let mut stages = vec![
        doc! { "$match": filter },
        doc! { "$sort": { "live_key": 1, "_id": 1 } },
        doc! { "$limit": limit },
    ];
    stages.extend(Fields::State.stage());
    for row in read(db.for_each(Name::Rows(table), "live_key", keys, stages), Fields::All).await? {
        by_key.entry(row.key().unwrap_or_default().to_owned()).or_default().push(row);
    }
    Ok(by_key)
}

/// Returns the first unfinished replays that match `filter`, up to `rows` for each ordering key and in the order of their dead
/// letters. Outside a transaction, it can miss a new replay and find a later one.
pub(crate) async fn first_replays(
    db: &Db,
    table: Table,
    keys: &[&String],
    mut filter: Document,
    rows: usize,
) -> Result<Vec<Stored>> {
    filter.extend(doc! { "queue": { "$exists": true }, "$expr": { "$eq": ["$event_type", "$$name"] } });
    let replay = doc! {
        "from": db.name(Name::Rows(table)), "localField": "message_id", "foreignField": "message_id", "as": "copy",
        "let": { "name": "$event_type" }, "pipeline": [{ "$match": filter }, Fields::State.stage()],
    };
    let stages = vec![
        doc! { "$match": { "unresolved": true, "replay": 0 } },
        doc! { "$sort": { "ordering_key": 1, "_id": 1 } },
        doc! { "$lookup": replay },
        doc! { "$unwind": "$copy" },
        doc! { "$limit": i64::try_from(rows).unwrap_or(i64::MAX) },
        doc! { "$replaceWith": "$copy" },
    ];
    let keys = keys.iter().copied().cloned().collect();
    read(db.for_each(Name::Rows(table), "ordering_key", keys, stages), Fields::All).await
}

/// Returns the first unfinished row of up to `keys` ordering keys after the cursor `after`, sorted by key. An
/// empty cursor starts at the first key.
pub(crate) async fn first_of_keys(db: &Db, table: Table, after: &str, keys: usize) -> Result<Vec<Stored>> {
    let query = db.query(Name::Rows(table), doc! { "live_key": { "$gt": after } }).index(index::KEY);
    let firsts = query
        .sort(doc! { "live_key": 1, "_id": 1 })
        .then(doc! { "$group": { "_id": "$live_key", "first": { "$first": "$_id" } } })
        .limit(keys);
    let firsts =
        firsts.all().await?.iter().filter_map(|key| Reader::new(key).number("first").map(RowId)).collect();
    let mut rows =
        by_ids(db, table, firsts, doc! { "queue": { "$exists": true } }, Fields::WithoutPayload).await?;
    rows.sort_by(|a, b| a.key().cmp(&b.key()));
    Ok(rows)
}

/// Returns the distinct `queue` values of unfinished rows. Each value names an event type, and whether its rows have an
/// ordering key.
pub(crate) async fn live_queues(db: &Db, table: Table) -> Result<Vec<String>> {
    let query = db.query(Name::Rows(table), doc! { "queue": { "$gt": "" } }).index(index::QUEUE);
    let queues = query.sort(doc! { "queue": 1 }).then(doc! { "$group": { "_id": "$queue" } }).all().await?;
    Ok(queues.iter().filter_map(|queue| Reader::new(queue).text("_id")).collect())
}

/// Builds a query for the matching dead letters that still need an operator's attention, sorted by ordering key and id.
pub(crate) fn unresolved(db: &Db, table: Table, mut filter: Document) -> Query<'_> {
    filter.insert("unresolved", true);
    db.query(Name::Rows(table), filter).index(index::DEAD).sort(doc! { "ordering_key": 1, "_id": 1 })
}
