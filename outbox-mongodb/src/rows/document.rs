//! Converts between rows and their BSON documents.
//!
//! User-supplied strings are always values, never field names, so `$` and dots need no escaping. The payload
//! is one string. Empty fields are omitted. Four fields exist only for the indexes:
//!
//! * `queue`: the event of an unfinished row, and whether it is ordered;
//! * `live_key`: the ordering key of an unfinished row that isn't a replay;
//! * `unresolved`: an unresolved dead letter;
//! * `behind`: a row whose `turn_at` is postponed because it waits for an earlier row of its key.
//!
//! The field `touched` is written only to cause write conflicts; see [`touched`].

use super::values::{Reader, binary, date, ids};
use crate::db::{Time, Update};
use chrono::DateTime;
use mongodb::bson::{Bson, Document, doc, oid::ObjectId};
use outbox_core::{
    Envelope, EventName, OutboxRow, RowId, Status, StoreError, StoreErrorKind,
    operate::{HandlerState, Lease, OperatorAction, UnreadableRow},
    spi::{LeaseToken, store_rules::is_unresolved},
};

const HANDLER_STATES: [(HandlerState, &str); 3] =
    [(HandlerState::Done, "done"), (HandlerState::Refused, "refused"), (HandlerState::Again, "again")];

/// A row as it was read from the database. Fields outside the query's projection are empty.
#[derive(Clone, Debug)]
pub(crate) struct Stored {
    pub(crate) row: OutboxRow,
    /// The size of the row's payload, or of the whole document if it was read with `Fields::Size`.
    pub(crate) bytes: u64,
    /// The first field that is missing or has a value that this version can't parse.
    unreadable: Option<&'static str>,
}

impl Stored {
    pub(super) fn read(document: &Document) -> Self {
        let reader = Reader::new(document);
        let time = |field| reader.required(field, reader.time(field)).unwrap_or_default();
        let id = RowId(reader.number("_id").unwrap_or_default());
        let mut row = OutboxRow::pending(id, envelope(&reader), time("available_at"));
        row.turn_at = time("turn_at");
        row.created_at = time("created_at");
        row.lease = reader.inner("lease", |lease| {
            let token = LeaseToken(lease.uuid("token")?);
            Some(Lease { token, claimed_by: lease.text("relay")?, expires_at: lease.time("until")? })
        });
        row.status = reader.get("status", |status| status.as_str()?.parse().ok()).unwrap_or(Status::Pending);
        row.attempts = reader.number("attempts").unwrap_or_default();
        row.claims = reader.number("claims").unwrap_or_default();
        row.crashes = reader.number("crashes").unwrap_or_default();
        row.replay = reader.number("replay").unwrap_or_default();
        row.finished_at = reader.time("finished_at");
        row.resolved_at = reader.time("resolved_at");
        row.failing_since = reader.time("failing_since");
        row.give_up_at = reader.time("give_up_at");
        row.progress = reader.each("progress", |entry| {
            let state = entry.text("state")?;
            Some((entry.text("handler")?, HANDLER_STATES.into_iter().find(|(_, text)| *text == state)?.0))
        });
        row.last_error =
            reader.inner("error", |error| Some((error.text("class")?.parse().ok()?, error.text("text")?)));
        row.operated = reader.inner("operated", |action| {
            Some(OperatorAction { by: action.text("by")?, reason: action.text("reason") })
        });
        Self { row, bytes: reader.number("bytes").unwrap_or_default(), unreadable: reader.unreadable() }
    }

    pub(crate) fn id(&self) -> RowId {
        self.row.id
    }

    pub(crate) fn key(&self) -> Option<&str> {
        self.row.envelope.ordering_key.as_deref()
    }

    /// Returns the rows in `all` with the same message id and event name as `row`: the original and its replays. The
    /// name is compared because the deliveries of an event share its message id.
    pub(crate) fn copies<'a>(all: &'a [Self], row: &OutboxRow) -> Vec<&'a OutboxRow> {
        let is_copy = |copy: &&OutboxRow| {
            copy.envelope.message_id == row.envelope.message_id
                && copy.envelope.event_type == row.envelope.event_type
        };
        all.iter().map(|stored| &stored.row).filter(is_copy).collect()
    }

    /// Returns the row, or an error if one of its fields couldn't be parsed.
    pub(crate) fn readable(self) -> Result<OutboxRow, UnreadableRow> {
        let Some(field) = self.unreadable else { return Ok(self.row) };
        let OutboxRow { id, envelope, attempts, .. } = self.row;
        let error = format!("its field `{field}` is missing, or has a value that this version doesn't know");
        Err(UnreadableRow { id, ordering_key: envelope.ordering_key, attempts, error })
    }

    /// Returns the row, or a [`StoreError`] if one of its fields couldn't be parsed.
    pub(crate) fn into_row(self) -> Result<OutboxRow, StoreError> {
        self.readable().map_err(|row| {
            StoreError::new(
                StoreErrorKind::UnreadableRow,
                format!("cannot read outbox row {}: {}", row.id, row.error),
            )
        })
    }

    /// Builds an update of the fields in which `after` differs from this row, or `None` if there are none.
    /// The update matches nothing if the row was claimed or finished since it was read.
    pub(crate) fn changed_to(&self, after: &OutboxRow) -> Option<Update> {
        let old = state(&self.row);
        let new = state(after);
        let gone = old.keys().filter(|field| !new.contains_key(field));
        let mut unset: Document = gone.map(|field| (field.clone(), true.into())).collect();
        let mut set: Document =
            new.into_iter().filter(|(field, value)| old.get(field) != Some(value)).collect();
        if after.envelope.headers != self.row.envelope.headers {
            set.insert("headers", headers(&after.envelope));
        }
        if set.contains_key("turn_at") || set.contains_key("finished_at") {
            unset.insert("behind", true);
        }
        let is_live = self.row.finished_at.is_none();
        let filter =
            doc! { "_id": self.row.id.0, "claims": self.row.claims, "queue": { "$exists": is_live } };
        (!set.is_empty() || !unset.is_empty())
            .then(|| Update::one(filter, doc! { "$set": set, "$unset": unset }).by_id())
    }
}

fn envelope(reader: &Reader<'_>) -> Envelope {
    let message_id = reader.required("message_id", reader.uuid("message_id")).unwrap_or_default();
    let event_type = reader.required("event_type", reader.text("event_type")).unwrap_or_default();
    let version = reader.required("event_version", reader.number("event_version")).unwrap_or_default();
    let mut envelope =
        Envelope::stored(message_id.into(), event_type, version, reader.text("payload").unwrap_or_default());
    envelope.aggregate_type = reader.text("aggregate_type");
    envelope.aggregate_id = reader.text("aggregate_id");
    envelope.aggregate_version = reader.number("aggregate_version");
    envelope.ordering_key = reader.text("ordering_key");
    envelope.headers = reader.each("headers", |header| header.text("name").zip(header.text("value")));
    envelope.correlation_id = reader.text("correlation_id");
    envelope.causation_id = reader.uuid("causation_id").map(Into::into);
    envelope.occurred_at =
        reader.number("occurred_at_us").and_then(DateTime::from_timestamp_micros).unwrap_or_default();
    envelope
}

fn headers(envelope: &Envelope) -> Vec<Document> {
    envelope.headers.iter().map(|(name, value)| doc! { "name": name, "value": value }).collect()
}

/// Builds the document of a new row.
pub(super) fn document(id: RowId, row: OutboxRow) -> Document {
    let state = state(&row);
    let envelope = row.envelope;
    let headers = headers(&envelope);
    let mut document = without_empty(doc! {
        "_id": id.0,
        "event_type": &*envelope.event_type,
        "event_version": i32::from(envelope.event_version),
        "aggregate_type": envelope.aggregate_type,
        "aggregate_id": envelope.aggregate_id,
        "aggregate_version": envelope.aggregate_version,
        "ordering_key": envelope.ordering_key,
        "correlation_id": envelope.correlation_id,
        "causation_id": envelope.causation_id.map(|id| binary(id.as_uuid())),
        // A date would lose the microseconds.
        "occurred_at_us": envelope.occurred_at.timestamp_micros(),
        "created_at": date(row.created_at),
        "give_up_at": row.give_up_at.map(date),
        "replay": i64::from(row.replay),
        "headers": headers,
        "bytes": i64::try_from(envelope.payload.len()).unwrap_or(i64::MAX),
        "payload": envelope.payload,
    });
    document.extend(state);
    document
}

/// Serializes the fields of a row that can change after its insert.
fn state(row: &OutboxRow) -> Document {
    let is_live = row.finished_at.is_none();
    let key = row.envelope.ordering_key.as_deref();
    let lease = |lease: &Lease| {
        doc! { "token": binary(lease.token.0), "relay": &lease.claimed_by, "until": date(lease.expires_at) }
    };
    without_empty(doc! {
        "message_id": binary(row.envelope.message_id.as_uuid()),
        "status": row.status.as_str(),
        "attempts": i64::from(row.attempts),
        "claims": row.claims,
        "crashes": i64::from(row.crashes),
        "available_at": date(row.available_at),
        "turn_at": date(row.turn_at),
        "lease": row.lease.as_ref().map(lease),
        "finished_at": row.finished_at.map(date),
        "resolved_at": row.resolved_at.map(date),
        "failing_since": row.failing_since.map(date),
        "progress": row.progress.iter().map(|(handler, state)| progress_entry(handler, *state)).collect::<Vec<_>>(),
        "error": row.last_error.as_ref().map(|(class, text)| doc! { "class": class.as_str(), "text": text }),
        "operated": row.operated.as_ref().map(|action| doc! { "by": &action.by, "reason": action.reason.as_deref() }),
        "queue": is_live.then(|| queue_of(&row.envelope.event_name(), key.is_some())),
        "live_key": if is_live && row.replay == 0 { key } else { None },
        "unresolved": is_unresolved(row).then_some(true),
    })
}

fn without_empty(document: Document) -> Document {
    let is_empty = |value: &Bson| *value == Bson::Null || value.as_array().is_some_and(Vec::is_empty);
    document.into_iter().filter(|(_, value)| !is_empty(value)).collect()
}

pub(crate) fn progress_entry(handler: &str, state: HandlerState) -> Document {
    let text = HANDLER_STATES.into_iter().find(|(known, _)| *known == state).map(|(_, text)| text);
    doc! { "handler": handler, "state": text }
}

/// Builds an update that locks rows without changing their state, so that the transaction conflicts with
/// other writers.
pub(crate) fn touched(rows: impl IntoIterator<Item = RowId>) -> Update {
    Update::many(doc! { "_id": { "$in": ids(rows) } }, doc! { "$set": { "touched": ObjectId::new() } })
        .by_id()
}

/// Builds the update that marks claimed rows as dispatched, without reading them.
pub(crate) fn dispatched(now: Time) -> Document {
    let gone = doc! { "lease": true, "queue": true, "live_key": true, "error": true, "failing_since": true };
    doc! { "$set": { "status": Status::Dispatched.as_str(), "finished_at": date(now) }, "$unset": gone }
}

/// Returns the value of the `queue` field for an event's rows: `o` (ordered) or `u` (unordered), the version
/// and the name, as in `o1:orders.order-placed`.
pub(crate) fn queue_of(event: &EventName, is_ordered: bool) -> String {
    format!("{}{}:{}", if is_ordered { 'o' } else { 'u' }, event.version, event.name)
}

/// Returns the values that the indexed `queue` field can have for these event types: two for each type, for rows
/// without and with an ordering key.
pub(crate) fn queues_of<'a>(events: impl IntoIterator<Item = &'a EventName>) -> Vec<String> {
    events.into_iter().flat_map(|event| [false, true].map(|is_ordered| queue_of(event, is_ordered))).collect()
}

pub(crate) fn queued_event(queue: &str) -> Option<EventName> {
    let (version, name) = queue.get(1..)?.split_once(':')?;
    Some(EventName::stored(name.to_owned(), version.parse().ok()?))
}
