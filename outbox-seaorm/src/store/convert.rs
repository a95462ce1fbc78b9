//! Converts database rows into the types of `outbox-core`. An invalid row is a typed error, never a panic.

use crate::sql::{
    Fault, fault, lacks_temporary_file,
    temporary_files::{NO_FOLDER, REMEDY},
};
use chrono::{DateTime, Utc};
use outbox_core::{
    Envelope, EventName, MessageId, OutboxRow, RowId, StoreError, StoreErrorKind,
    observe::ClaimedRow,
    operate::{Lease, OperatorAction, Progress, UnreadableRow},
    spi::{Claimed, LeaseToken, ReceiverIds},
};
use sea_orm::{DbErr, QueryResult, TryGetable};
use std::time::Duration;
use uuid::Uuid;

/// The first columns of all statements that return claimed rows, in this order. They are read by position, because
/// reading them by name took a tenth of a relay's time.
const CLAIMED_COLUMNS: [&str; 20] = [
    "id",
    "message_id",
    "event_type",
    "event_version",
    "aggregate_type",
    "aggregate_id",
    "aggregate_version",
    "ordering_key",
    "payload",
    "headers",
    "correlation_id",
    "causation_id",
    "occurred_at",
    "attempts",
    "claims",
    "crashes",
    "turn_at",
    "handler_progress",
    "replay",
    "time_left",
];

/// The position of a column in [`CLAIMED_COLUMNS`], computed at compile time.
const fn column_index(column: &str) -> usize {
    let column = column.as_bytes();
    let mut index = 0;
    while index < CLAIMED_COLUMNS.len() {
        let name = CLAIMED_COLUMNS[index].as_bytes();
        let mut same = 0;
        while same < name.len() && same < column.len() && name[same] == column[same] {
            same += 1;
        }
        if same == name.len() && same == column.len() {
            return index;
        }
        index += 1;
    }
    panic!("statements for claimed rows have no such column")
}

/// Converts a query result with all columns to an [`OutboxRow`].
pub(crate) fn outbox_row(row: &QueryResult) -> Result<OutboxRow, StoreError> {
    let claimed = claimed_row(row)?;
    let reader = RowReader { row, id: claimed.id };
    let mut whole = OutboxRow::pending(claimed.id, claimed.envelope, reader.get("available_at")?);
    whole.status = reader.parsed(&reader.get::<String>("status")?)?;
    whole.attempts = claimed.attempts;
    whole.claims = claimed.claims;
    whole.crashes = claimed.crashes;
    whole.turn_at = reader.at(const { column_index("turn_at") })?;
    whole.progress = claimed.progress;
    whole.created_at = reader.get("created_at")?;
    whole.finished_at = reader.get("finished_at")?;
    if let Some(token) = reader.get::<Option<Uuid>>("lease_token")? {
        whole.lease = Some(Lease {
            token: LeaseToken(token),
            claimed_by: reader.get("claimed_by")?,
            expires_at: reader.get("lease_expires_at")?,
        });
    }
    if let Some(class) = reader.get::<Option<String>>("error_class")? {
        whole.last_error =
            Some((reader.parsed(&class)?, reader.get::<Option<String>>("last_error")?.unwrap_or_default()));
    }
    whole.failing_since = reader.get("failing_since")?;
    whole.give_up_at = reader.get("give_up_at")?;
    whole.replay = claimed.replay;
    let reason = reader.get("operator_reason")?;
    whole.operated = reader.get::<Option<String>>("operated_by")?.map(|by| OperatorAction { by, reason });
    whole.resolved_at = reader.get("resolved_at")?;
    Ok(whole)
}

/// Reads a claimed row.
fn claimed_row(row: &QueryResult) -> Result<ClaimedRow, StoreError> {
    let reader = RowReader::of(row)?;
    let progress = reader.at(const { column_index("handler_progress") })?;
    let time_left: Option<f64> = reader.at(const { column_index("time_left") })?;
    Ok(ClaimedRow {
        id: reader.id,
        envelope: reader.envelope()?,
        attempts: reader.unsigned("attempts", reader.at(const { column_index("attempts") })?)?,
        claims: reader.at(const { column_index("claims") })?,
        crashes: reader.unsigned("crashes", reader.at::<i16>(const { column_index("crashes") })?.into())?,
        progress: reader.progress(progress)?,
        replay: reader.unsigned("replay", reader.at::<i16>(const { column_index("replay") })?.into())?,
        // The conversion fails for a deadline in the past, which yields zero.
        time_left: time_left.map(|seconds| Duration::try_from_secs_f64(seconds).unwrap_or_default()),
    })
}

/// Parses the column `handler_progress` of a row.
pub(crate) fn progress(row: &QueryResult, id: RowId) -> Result<Progress, StoreError> {
    let reader = RowReader { row, id };
    reader.progress(reader.get("handler_progress")?)
}

/// Reads the receivers from the column `headers` of a row. A row whose headers can't be read has none, and reaches no handler.
pub(crate) fn receivers(row: &QueryResult) -> Option<ReceiverIds> {
    ReceiverIds::of_json(&row.try_get::<Option<String>>("", "headers").ok()??)
}

/// Parses rows and adds them to `claimed`. One that can't be parsed is listed as unreadable.
pub(crate) fn add_claimed(claimed: &mut Claimed, rows: &[QueryResult]) -> Result<(), StoreError> {
    for row in rows {
        if claimed.relays_version.is_none() {
            claimed.relays_version = RowReader::of(row)?.get("relays_version")?;
        }
        match claimed_row(row) {
            Ok(row) => claimed.rows.push(row),
            Err(error) => claimed.unreadable.push(unreadable_row(row, &error)?),
        }
    }
    Ok(())
}

/// Reads a column with a count or a size.
pub(crate) fn count(row: &QueryResult, column: &str) -> Result<u64, DbErr> {
    Ok(u64::try_from(row.try_get::<i64>("", column)?).unwrap_or(0))
}

/// Describes a claimed row that can't be read.
pub(crate) fn unreadable_row(row: &QueryResult, error: &StoreError) -> Result<UnreadableRow, StoreError> {
    let reader = RowReader::of(row)?;
    let ordering_key = reader.at(const { column_index("ordering_key") })?;
    let attempts = reader.unsigned("attempts", reader.get("attempts")?)?;
    Ok(UnreadableRow { id: reader.id, ordering_key, attempts, error: error.to_string() })
}

/// Reads the event name of a row.
pub(crate) fn event_name(row: &QueryResult) -> Result<EventName, DbErr> {
    let name: String = row.try_get("", "event_type")?;
    let version: i32 = row.try_get("", "event_version")?;
    let version = u16::try_from(version).map_err(|error| DbErr::Type(format!("event_version: {error}")))?;
    Ok(EventName::stored(name, version))
}

/// Reads when a claimed row became due.
pub(crate) fn turn_at(row: &QueryResult) -> Result<DateTime<Utc>, StoreError> {
    row.try_get_by_index(const { column_index("turn_at") })
        .map_err(|error| unreadable(&"?", "turn_at", error))
}

/// Reads the columns of one query result, with errors that name the row and the column.
pub(crate) struct RowReader<'a> {
    row: &'a QueryResult,
    id: RowId,
}

impl<'a> RowReader<'a> {
    pub(crate) fn of(row: &'a QueryResult) -> Result<Self, StoreError> {
        let id = RowId(
            row.try_get_by_index(const { column_index("id") })
                .map_err(|error| unreadable(&"?", "id", error))?,
        );
        Ok(Self { row, id })
    }

    pub(crate) fn id(&self) -> RowId {
        self.id
    }

    pub(crate) fn get<T: TryGetable>(&self, column: &'static str) -> Result<T, StoreError> {
        self.row.try_get("", column).map_err(|error| unreadable(&self.id, column, error))
    }

    fn parsed<T: std::str::FromStr<Err: std::error::Error + Send + Sync + 'static>>(
        &self,
        text: &str,
    ) -> Result<T, StoreError> {
        text.parse().map_err(|error: T::Err| unreadable(&self.id, "status or error_class", error))
    }

    /// Reads a column by its position in [`CLAIMED_COLUMNS`].
    fn at<T: TryGetable>(&self, index: usize) -> Result<T, StoreError> {
        self.row.try_get_by_index(index).map_err(|error| unreadable(&self.id, CLAIMED_COLUMNS[index], error))
    }

    fn unsigned(&self, column: &'static str, number: i32) -> Result<u32, StoreError> {
        u32::try_from(number).map_err(|error| unreadable(&self.id, column, error))
    }

    fn json<T: serde::de::DeserializeOwned>(
        &self,
        column: &'static str,
        text: &str,
    ) -> Result<T, StoreError> {
        // The message of a serde error can quote header values, so only its kind is kept.
        let broken =
            |error: serde_json::Error| unreadable(&self.id, column, format!("{:?} error", error.classify()));
        serde_json::from_str(text).map_err(broken)
    }

    fn envelope(&self) -> Result<Envelope, StoreError> {
        let version = u16::try_from(self.at::<i32>(const { column_index("event_version") })?);
        let version = version.map_err(|error| unreadable(&self.id, "event_version", error))?;
        let id = MessageId::from(self.at::<Uuid>(const { column_index("message_id") })?);
        let mut envelope = Envelope::stored(
            id,
            self.at(const { column_index("event_type") })?,
            version,
            self.at(const { column_index("payload") })?,
        );
        envelope.aggregate_type = self.at(const { column_index("aggregate_type") })?;
        envelope.aggregate_id = self.at(const { column_index("aggregate_id") })?;
        envelope.aggregate_version = self.at(const { column_index("aggregate_version") })?;
        envelope.ordering_key = self.at(const { column_index("ordering_key") })?;
        envelope.headers = self.json("headers", &self.at::<String>(const { column_index("headers") })?)?;
        envelope.correlation_id = self.at(const { column_index("correlation_id") })?;
        envelope.causation_id =
            self.at::<Option<Uuid>>(const { column_index("causation_id") })?.map(MessageId::from);
        envelope.occurred_at = self.at(const { column_index("occurred_at") })?;
        Ok(envelope)
    }

    fn progress(&self, text: Option<String>) -> Result<Progress, StoreError> {
        text.map_or(Ok(Progress::new()), |text| self.json("handler_progress", &text))
    }
}

fn unreadable(
    id: &dyn std::fmt::Display,
    column: &str,
    error: impl Into<Box<dyn std::error::Error + Send + Sync>>,
) -> StoreError {
    let message =
        format!("outbox row {id} cannot be read: column {column}; a newer version may have written it");
    StoreError::new(StoreErrorKind::UnreadableRow, message).with_source(error)
}

/// Converts a database error. `operation` completes the sentence "cannot …".
pub(crate) fn store_error(operation: &str, error: DbErr) -> StoreError {
    let fault = fault(&error);
    let kind = match fault {
        Fault::Conflict => StoreErrorKind::Conflict,
        Fault::Unavailable => StoreErrorKind::Unavailable,
        Fault::Schema => StoreErrorKind::Setup,
        Fault::Denied => StoreErrorKind::Denied,
        Fault::Duplicate | Fault::Pooler | Fault::Other => StoreErrorKind::Other,
    };
    let why = match fault {
        _ if matches!(error, DbErr::ConnectionAcquire(_)) => {
            "no connection was free in time; check that the database runs, and that the pool is large enough (a `HandlerPool` needs a pool of its own). All tests with `#[sqlx::test]` share 20 connections, so use `StartOptions::test_relay` or `shared_pool` there"
        }
        _ if lacks_temporary_file(&error) => &format!("{NO_FOLDER}; {REMEDY}"),
        Fault::Unavailable => "the database is unavailable; check that it runs, and its address",
        Fault::Schema => {
            "the outbox's tables are missing or older than this version; run the migrations (`outbox_seaorm::migrate`, or `outbox_seaorm::migrations()`)"
        }
        Fault::Denied => "this login lacks a right; `docs/grants.sql` grants what each task needs",
        Fault::Pooler => {
            "a pooler in front of PostgreSQL loses prepared statements; connect to the server itself, or use PgBouncer 1.21 or newer with `max_prepared_statements`"
        }
        _ => "the database returned an error",
    };
    StoreError::new(kind, format!("cannot {operation}: {why}")).with_source(error)
}

/// Converts the error of committing an operator's action. If the COMMIT got no response, the message warns that the
/// action may have taken effect.
pub(super) fn commit_failed(error: DbErr) -> StoreError {
    store_error("confirm the operator's action", crate::sql::unconfirmed(error))
}
