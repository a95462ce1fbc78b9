//! Determines the outcome of an aggregate's previous save, if it is still unknown.

use super::{Aggregate, SaveError, insert::stored_ids};
use crate::sql::{
    Dialect, Fault, fault,
    names::TableNames,
    template::{Params, statement},
};
use chrono::{DateTime, Utc};
use outbox_core::{
    EventBuffer, MessageId,
    spi::{LastSave, OutcomeReader, TransactionOutcome},
};
use sea_orm::ConnectionTrait;
use std::time::Duration;

/// The query that checks whether an event created at the time `:raised` may have been delivered and deleted. Relays and
/// purges record the time up to which they delete.
const DELETED: &str = "SELECT name FROM {control} WHERE kind = {kind deleted} AND updated_at >= :raised";

/// The margin added to an event's age, for the time that a query takes to reach the server.
const LATENCY_MARGIN: Duration = Duration::from_secs(1);

/// Rejects an aggregate whose in-memory state may differ from the database, because its previous save was
/// rolled back or was committed without confirmation.
pub(super) async fn check<A: Aggregate>(
    tx: &impl ConnectionTrait,
    events: &EventBuffer<A::Model>,
) -> Result<(), SaveError> {
    let aggregate_type = A::AGGREGATE_TYPE;
    let stored = match events.last_save() {
        LastSave::AlreadyStored { message_id } => Some(*message_id),
        LastSave::CommitUnknown(ids) => one_stored::<A>(tx, ids).await?,
        LastSave::Settled | LastSave::Joined { .. } => None,
    };
    if let Some(message_id) = stored {
        return Err(SaveError::AlreadyStored { aggregate_type, message_id });
    }
    let LastSave::Joined { ids, outcome, .. } = events.last_successful_save() else { return Ok(()) };
    let is_rolled_back = match outcome.as_ref().map(OutcomeReader::outcome) {
        Some(TransactionOutcome::Committed) => false,
        Some(TransactionOutcome::RolledBack) => true,
        // Still open or unknown, so look for the messages.
        _ => !ids.is_empty() && one_stored::<A>(tx, ids).await?.is_none(),
    };
    if is_rolled_back { Err(SaveError::RolledBack { aggregate_type }) } else { Ok(()) }
}

/// Returns one stored message of an earlier save, which proves its commit, or `None` if the messages were
/// never stored. Fails if they may have been delivered and deleted.
async fn one_stored<A: Aggregate>(
    tx: &impl ConnectionTrait,
    ids: &[MessageId],
) -> Result<Option<MessageId>, SaveError> {
    let stored = stored_ids(tx, A::TABLES, ids).await?.first().copied();
    let newest = ids.iter().filter_map(|id| age(*id)).min();
    if stored.is_none() && may_be_deleted(tx, A::TABLES, newest.unwrap_or_default()).await? {
        return Err(SaveError::LastSaveUnknown { aggregate_type: A::AGGREGATE_TYPE });
    }
    Ok(stored)
}

/// Returns how long ago an event was raised, from the timestamp in its id. Unlike a timestamp, an age isn't
/// affected by clock skew between application and database.
fn age(id: MessageId) -> Option<Duration> {
    let (seconds, nanoseconds) = id.as_uuid().get_timestamp()?.to_unix();
    (Utc::now() - DateTime::from_timestamp(seconds.try_into().ok()?, nanoseconds)?).to_std().ok()
}

/// Returns whether a row of this age may have been delivered and deleted. That is also the case if the login lacks
/// the privilege to check.
async fn may_be_deleted(
    tx: &impl ConnectionTrait,
    tables: TableNames,
    age: Duration,
) -> Result<bool, SaveError> {
    let backend = tx.get_database_backend();
    let params = Params::default().with("raised", Dialect::of(backend)?.earlier(None, age + LATENCY_MARGIN));
    let deleted = statement(backend, &tables.for_backend(backend), DELETED, &params);
    match tx.query_one_raw(deleted).await {
        Ok(row) => Ok(row.is_some()),
        Err(error) if fault(&error) == Fault::Denied => Ok(true),
        Err(error) => Err(SaveError::of_outbox(error)),
    }
}
