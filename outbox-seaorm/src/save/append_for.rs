//! Events for a row that was changed without a save, as by `update_many`.

use super::{
    Aggregate, Operation, OutboxEntity, Raising, SaveError, Transaction,
    entity::note_use,
    headers::add_headers,
    insert::KeyLocks,
    key::key_text,
    root::{by_key, locked_model, refresh, require_root},
    running::one_at_a_time,
    savepoint::require_open,
    scope,
    version::{stored_version, typed_version, version_column},
};
use outbox_core::{Envelope, MessageId, Raisable};
use sea_orm::{EntityTrait, IntoActiveModel, ModelTrait, QueryFilter, sea_query::Expr};
use std::collections::BTreeMap;

/// Appends an event of a row within the caller's transaction, after `update_many` or SQL has changed it. For a row that you
/// delete, call it before.
///
/// Only the primary key of the model is used. The call counts as a save: it locks the row until the transaction ends, so the
/// event is in order with the row's others, and it increments the version column. If the entity has
/// [headers](OutboxEntity::HEADERS), one more statement reads them from the row.
///
/// Don't use it to announce rows that you have only read, as for a new search index. Their values can change before the lock, so
/// the event would be older than the one before it. A [`Backfill`](crate::Backfill) does that safely.
///
/// # Errors
///
/// [`SaveError::Gone`] if there is no such row, and those of [`append`](crate::Outbox::append). Roll back then: the caller's
/// change has no event.
pub async fn append_for<M: ModelTrait<Entity = E>, E: OutboxEntity + EntityTrait<Model = M>>(
    tx: &impl Transaction,
    model: &M,
    event: impl Raisable,
) -> Result<MessageId, SaveError> {
    let envelope = Envelope::new(&event)?;
    note_use::<E>();
    one_at_a_time(tx, append_to_row::<E>(tx, model, envelope)).await
}

async fn append_to_row<E: OutboxEntity>(
    tx: &impl Transaction,
    model: &E::Model,
    envelope: Envelope,
) -> Result<MessageId, SaveError> {
    let envelope = envelope.with_aggregate(<Raising<E>>::AGGREGATE_TYPE, &key_text::<Raising<E>>(model)?);
    let root = model.clone().into_active_model();
    let message_id = envelope.message_id;
    require_open(tx).await?;
    let locker = tx;
    #[cfg(feature = "testing")]
    let locker = &crate::connection::server_rows::ServerRows::of(locker);
    let (version, locks) = match version_column::<Raising<E>>()? {
        Some(column) => {
            let next = stored_version(&locked_model::<E>(locker, &root).await?, column)? + 1;
            let update = E::update_many().col_expr(column, Expr::value(typed_version(column, next)));
            update.filter(by_key(&root)?).exec(tx).await?;
            (Some(next), KeyLocks::ExceptAggregates)
        }
        None => (None, require_root::<Raising<E>>(locker, &root, Operation::Update, true).await?),
    };
    #[cfg(feature = "testing")]
    if locker.were_seen() {
        super::on_save::journal::record_appended::<E>(tx, by_key(&root)?).await?;
    }
    let mut events = [envelope.with_aggregate_version(version).numbered_if(E::NUMBERED)];
    if const { !E::HEADERS.is_empty() } {
        let mut stored = model.clone();
        if !scope::is_diverted() {
            // Boxed, so that the future is no larger for other entities.
            Box::pin(refresh(tx, &mut stored, true)).await?;
        }
        add_headers(&mut events, E::HEADERS, &stored, &BTreeMap::new())?;
    }
    scope::store(tx, E::TABLES, &events, locks).await?;
    Ok(message_id)
}
