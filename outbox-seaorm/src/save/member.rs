//! One aggregate within a save.

use super::{
    Aggregate, EventBatch, Members, Operation, SaveError, SaveState,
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

/// Builds the envelopes of a saved root's events, with its primary key and version.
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
    Ok(events.resolve(saved)?.into_iter().map(of_root).collect())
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
        let needs_evidence = (events.is_empty() || scope::is_without_events()) && !scope::is_capturing();
        let evidence = needs_evidence.then(|| WrittenRow::of::<A>(&root, events, operation)).flatten();
        let is_locked = is_changed(&root) || events.has_ordered();
        let written = write_advanced::<A>(tx, root, operation).await;
        let mut saved = written.map_err(|error| match error {
            SaveError::Database(DbErr::RecordNotUpdated) => {
                SaveError::Gone { aggregate_type: A::AGGREGATE_TYPE }
            }
            error => error,
        })?;
        // With a version column, the UPDATE always changes the row, so SeaORM reads back its latest state.
        let may_be_old = matches!(operation, Operation::Update | Operation::Save)
            && A::VERSION_COLUMN.is_none()
            && tx.get_database_backend() == DbBackend::MySql;
        if may_be_old && is_locked && events.needs_model() && !scope::is_diverted() {
            refresh(tx, &mut saved).await?;
        }
        let mut batches = Vec::new();
        if !events.is_empty() {
            batches.push(EventBatch {
                tables: A::TABLES,
                envelopes: envelopes::<A>(events, &saved, operation)?,
                locks,
            });
        }
        self.written = evidence.map(|row| row.saved_as::<A>(&saved));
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
