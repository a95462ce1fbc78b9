//! Finds out how the last save of an aggregate has ended, if that is still open.

use super::{Aggregate, SaveError, insert::stored_ids};
use crate::sql::{
    Dialect, Fault, fault,
    names::TableNames,
    template::{Params, statement},
};
use chrono::{DateTime, Utc};
use outbox_core::{
    MessageId,
    spi::{LastSave, OutcomeReader, TransactionOutcome},
};
use sea_orm::{ConnectionTrait, TransactionError, TransactionTrait};
use std::time::Duration;

/// Relays and purges record up to when they delete delivered rows.
const DELETED: &str = "SELECT name FROM {control} WHERE kind = 'deleted' AND updated_at >= :raised";

/// The statement can take this long to reach the server.
const MARGIN: Duration = Duration::from_secs(1);

/// Rejects an aggregate whose state in memory isn't what is stored, or may not be.
pub(super) async fn check<A: Aggregate>(
    tx: &(impl ConnectionTrait + TransactionTrait),
    last_save: &LastSave,
) -> Result<(), SaveError> {
    let aggregate_type = A::AGGREGATE_TYPE;
    let already_stored = |message_id| Err(SaveError::AlreadyStored { aggregate_type, message_id });
    match last_save {
        LastSave::Settled => Ok(()),
        LastSave::AlreadyStored { message_id } => already_stored(*message_id),
        LastSave::CommitUnknown(ids) => one_stored::<A>(tx, ids).await?.map_or(Ok(()), already_stored),
        LastSave::Joined { ids, outcome } => {
            let is_rolled_back = match outcome.as_ref().map(OutcomeReader::outcome) {
                Some(TransactionOutcome::Committed) => false,
                Some(TransactionOutcome::RolledBack) => true,
                // Still open or unknown, so look for the messages.
                _ => !ids.is_empty() && one_stored::<A>(tx, ids).await?.is_none(),
            };
            if is_rolled_back { Err(SaveError::RolledBack { aggregate_type }) } else { Ok(()) }
        }
    }
}

/// One of the messages of a save, which proves its commit. `None` if they were never stored.
async fn one_stored<A: Aggregate>(
    tx: &(impl ConnectionTrait + TransactionTrait),
    ids: &[MessageId],
) -> Result<Option<MessageId>, SaveError> {
    let stored = stored_ids(tx, A::TABLES, ids).await?.first().copied();
    let newest = ids.iter().filter_map(|id| age(*id)).min();
    if stored.is_none() && may_be_deleted(tx, A::TABLES, newest.unwrap_or_default()).await? {
        return Err(SaveError::LastSaveUnknown { aggregate_type: A::AGGREGATE_TYPE });
    }
    Ok(stored)
}

/// How long ago an event was raised. Unlike a time, this doesn't depend on the difference to the database's clock.
fn age(id: MessageId) -> Option<Duration> {
    let (seconds, nanoseconds) = id.as_uuid().get_timestamp()?.to_unix();
    (Utc::now() - DateTime::from_timestamp(seconds.try_into().ok()?, nanoseconds)?).to_std().ok()
}

/// Whether a row of this age may have been delivered and deleted. False if the login has no right to find that out.
async fn may_be_deleted(
    tx: &(impl ConnectionTrait + TransactionTrait),
    tables: TableNames,
    age: Duration,
) -> Result<bool, SaveError> {
    let backend = tx.get_database_backend();
    let params = Params::default().with("raised", Dialect::of(backend)?.earlier(None, age + MARGIN));
    let deleted = statement(backend, &tables.for_backend(backend), DELETED, &params);
    // A denied statement would end the transaction on PostgreSQL, so it runs in a savepoint. That of `begin` isn't `Send`
    // in SeaORM 2.0.0.
    match tx.transaction(|savepoint| savepoint.query_one_raw(deleted)).await {
        Ok(row) => Ok(row.is_some()),
        Err(TransactionError::Transaction(error)) if fault(&error) == Fault::Denied => Ok(false),
        Err(TransactionError::Transaction(error) | TransactionError::Connection(error)) => {
            Err(SaveError::of_outbox(error))
        }
    }
}
