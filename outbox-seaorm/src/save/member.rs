//! One aggregate within a save.

use super::{
    Aggregate, EventBatch, Members, Operation, SaveError, SaveState,
    headers::add_headers,
    insert::KeyLocks,
    key::key_text,
    last_save,
    root::{is_changed, is_loaded, refresh, require_root},
    save_transaction::{BegunTransaction, SaveTransaction},
    scope,
    version::{advance_version, write_advanced},
    written_row::WrittenRow,
};
use outbox_core::{Envelope, EventBuffer, MessageId};
use sea_orm::{ConnectionTrait, DbBackend, DbErr, IntoActiveModel};
use std::sync::Arc;

/// An aggregate that takes part in a save, with the operation to run on its root.
pub(super) struct Member<'a, A: Aggregate> {
    aggregate: &'a mut A,
    operation: Operation,
    /// The model that was written; after the commit, it replaces the aggregate's in-memory model.
    saved: Option<A::Model>,
    /// The evidence of a save that stores no events, for the next save to check.
    written: Option<WrittenRow>,
}

impl<'a, A: Aggregate> Member<'a, A> {
    pub(super) fn new(aggregate: &'a mut A, operation: Operation) -> Self {
        Self { aggregate, operation, saved: None, written: None }
    }

    /// Returns the model that a successful save has written.
    pub(super) fn into_saved(self) -> A::Model {
        self.saved.unwrap_or_else(|| unreachable!("a successful save has written its root"))
    }
}

/// Builds the envelopes of a saved root's events, with its primary key, version and headers.
pub(super) fn envelopes<A: Aggregate>(
    events: &EventBuffer<A::Model>,
    saved: &A::Model,
    operation: Operation,
) -> Result<Vec<Envelope>, SaveError> {
    let aggregate_id = key_text::<A>(saved)?;
    // A deletion counts as one more save, so that consumers don't take its event for an old one.
    let version = A::version(saved).map(|version| version + i64::from(operation == Operation::Delete));
    let of_root = |envelope: Envelope| {
        envelope
            .with_aggregate(A::AGGREGATE_TYPE, &aggregate_id)
            .with_aggregate_version(version)
            .numbered_if(A::NUMBERED)
    };
    let mut envelopes = events.resolve(saved)?;
    if const { !A::HEADERS.is_empty() } {
        add_headers(&mut envelopes, A::HEADERS, saved, events.headers())?;
    }
    Ok(envelopes.into_iter().map(of_root).collect())
}

impl<A: Aggregate, T: BegunTransaction> Members<T> for Member<'_, A> {
    async fn write_roots(&mut self, tx: &SaveTransaction<'_, T>) -> Result<Vec<EventBatch>, SaveError> {
        let (root, events) = A::parts(self.aggregate);
        let operation = match self.operation {
            Operation::Save if !is_loaded(root) => Operation::Insert,
            operation => operation,
        };
        events.check()?;
        last_save::check::<A>(tx, events).await?;
        // A copy, so that the root survives a failure.
        let mut root = root.clone();
        let mut locks = KeyLocks::ExceptAggregates;
        if A::VERSION_COLUMN.is_some() {
            advance_version::<A>(tx, &mut root, operation).await?;
        } else if !events.is_empty() {
            locks = require_root::<A>(tx, &root, operation, events.has_ordered()).await?;
        }
        // After the version, whose error says more.
        WrittenRow::check::<A>(tx, &root, events, operation).await?;
        // A mock would have no result for that check.
        let needs_evidence =
            (events.is_empty() || scope::is_without_events()) && !tx.is_top_level() && !scope::is_capturing();
        let unsaved = needs_evidence.then(|| root.clone());
        let is_written = is_changed(&root);
        let is_locked = is_written || events.has_ordered();
        let written = write_advanced::<A>(tx, root, operation).await;
        let mut saved = written.map_err(|error| match error {
            SaveError::Database(DbErr::RecordNotUpdated) => {
                SaveError::Gone { aggregate_type: A::AGGREGATE_TYPE }
            }
            error => error,
        })?;
        // With a version column, the UPDATE always changes the row, so SeaORM reads back its latest state.
        let is_update = matches!(operation, Operation::Update | Operation::Save);
        let may_be_old =
            is_update && A::VERSION_COLUMN.is_none() && tx.get_database_backend() == DbBackend::MySql;
        let needs_model = may_be_old && is_locked && events.needs_model();
        // An `ActiveModelEx` without a change isn't read back at all.
        let needs_headers = const { !A::HEADERS.is_empty() }
            && !events.is_empty()
            && (may_be_old || (is_update && !is_written));
        if (needs_model || needs_headers) && !scope::is_diverted() {
            refresh(tx, &mut saved, is_locked).await?;
        }
        let mut batches = Vec::new();
        if !events.is_empty() {
            batches.push(EventBatch {
                tables: A::TABLES,
                envelopes: envelopes::<A>(events, &saved, operation)?,
                locks,
            });
        }
        self.written = match unsaved {
            Some(root) => WrittenRow::record::<A, T>(tx, &root, saved.clone(), events, operation).await?,
            None => None,
        };
        self.saved = Some(saved);
        Ok(batches)
    }

    fn update(&mut self, state: &SaveState<'_>) {
        let (root, events) = A::parts_mut(self.aggregate);
        if scope::is_diverted() && matches!(state, SaveState::Committed | SaveState::Joined(_)) {
            // Otherwise the next save would look up these unstored events to check whether this save was
            // committed.
            events.discard();
        }
        match state {
            SaveState::CommitSent => return events.commit_sent(),
            SaveState::Failed { error: SaveError::AlreadyStored { message_id, .. }, is_on_pool }
                if events.holds(*message_id) =>
            {
                if *is_on_pool {
                    return events.already_stored(*message_id);
                }
                // The message may be that of a cancelled save in the same transaction, so the next save checks again.
                events.commit_sent();
                return events.save_failed();
            }
            SaveState::Failed { .. } => return events.save_failed(),
            SaveState::Committed => events.saved(),
            SaveState::Joined(outcome) => {
                events.saved_within(outcome.clone(), self.written.take().map(|row| Arc::new(row) as _));
            }
        }
        // A deleted root stays in memory as it was.
        if self.operation != Operation::Delete
            && let Some(saved) = self.saved.clone()
        {
            *root = saved.into_active_model();
        }
    }

    fn owner(&self, message_id: MessageId) -> Option<&'static str> {
        A::parts(self.aggregate).1.holds(message_id).then_some(A::AGGREGATE_TYPE)
    }
}
