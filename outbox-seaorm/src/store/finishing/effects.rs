//! Reads and writes `outbox_effects`, which records the calls of at-most-once handlers.
//!
//! A replay allows another call by deleting the record. Operators have that privilege, and relays of all releases
//! understand it.

use crate::{
    sql::{lists::one_of, template::Params},
    store::SeaOrmStore,
};
use outbox_core::{
    MessageId,
    operate::{Effect, EffectState, Purge},
    spi::{EffectChange, LeaseToken},
};
use sea_orm::{ConnectionTrait, DbErr, QueryResult};
use uuid::Uuid;

const ADD: &str = "INSERT INTO {effects} (message_id, handler_id, state, token, replay, receipt, started_at)
    VALUES (:message_id, :handler, :state, :token, :replay, :receipt, :started_at)
    {on_conflict message_id, handler_id} token = {effects}.token";

const REPLACE: &str = "UPDATE {effects}
       SET state = :state, token = :token, replay = :replay, receipt = :receipt, started_at = :started_at
     WHERE message_id = :message_id AND handler_id = :handler AND token = :from";

const DELETE: &str =
    "DELETE FROM {effects} WHERE message_id = :message_id AND handler_id = :handler AND token = :from";

const ALLOW_REPEATS: &str = "DELETE FROM {effects} WHERE message_id = :message_id AND handler_id IN (:handlers) AND state = 'uncertain'";

const OF_MESSAGE: &str = "SELECT handler_id, state, token, replay, receipt, started_at FROM {effects}
     WHERE message_id = :message_id ORDER BY handler_id";

/// Selects old records of calls to at-most-once handlers whose message has no rows left. While a row exists, an
/// operator could trigger another call.
const OLD: &str = "SELECT e.message_id FROM {effects} AS e WHERE e.started_at < :before
       AND (SELECT{by_message o} o.id FROM {outbox} AS o WHERE o.message_id = e.message_id LIMIT 1) IS NULL
       AND (SELECT{deliveries_by_message d} d.id FROM {deliveries} AS d WHERE d.message_id = e.message_id LIMIT 1) IS NULL
     ORDER BY e.started_at LIMIT :limit";

const PURGE: &str = "DELETE FROM {effects} WHERE message_id IN (:messages) AND started_at < :before";

pub(in crate::store) async fn change(
    store: &SeaOrmStore,
    change: &EffectChange<'_>,
) -> Result<Option<Effect>, DbErr> {
    let EffectChange { message_id, handler, from, to } = *change;
    let mut params = Params::default()
        .with("message_id", message_id.as_uuid())
        .with("handler", handler)
        .with("from", from.map(|token| token.0));
    if let Some(effect) = to {
        params = params
            .with("state", effect.state.as_str())
            .with("token", effect.token.0)
            .with("replay", effect.replay.cast_signed())
            .with("receipt", effect.receipt.clone())
            .with("started_at", store.dialect.time(effect.started_at));
    }
    let sql = match (from, to) {
        (None, Some(_)) => ADD,
        (Some(_), Some(_)) => REPLACE,
        (_, None) => DELETE,
    };
    if store.write(sql, &params, false).await? == 1 && from.is_some() {
        return Ok(to.cloned());
    }
    Ok(of_message(store, message_id).await?.into_iter().find(|effect| effect.handler == handler))
}

/// Records that each handler may already have been called for this message, unless a record exists. At-most-once
/// handlers then aren't called without an operator's consent.
pub(in crate::store) async fn forbid_calls(
    store: &SeaOrmStore,
    tx: &impl ConnectionTrait,
    message: MessageId,
    handlers: impl IntoIterator<Item = String>,
) -> Result<(), DbErr> {
    for handler in handlers {
        let params = Params::default()
            .with("message_id", message.as_uuid())
            .with("handler", handler)
            .with("state", EffectState::Uncertain.as_str())
            .with("token", LeaseToken::new().0)
            .with("replay", 0_i32)
            .with("receipt", None::<String>)
            .with("started_at", store.later(std::time::Duration::ZERO));
        store.execute(tx, ADD, &params).await?;
    }
    Ok(())
}

/// Deletes the records of these at-most-once handlers' calls with an unknown outcome for a message, so that the
/// handlers can be called again.
pub(in crate::store) async fn allow_repeats(
    store: &SeaOrmStore,
    tx: &impl ConnectionTrait,
    message: MessageId,
    handlers: &[String],
) -> Result<(), DbErr> {
    if handlers.is_empty() {
        return Ok(());
    }
    let params = Params::default()
        .with("message_id", message.as_uuid())
        .with("handlers", one_of(handlers.iter().map(String::as_str)));
    store.execute(tx, ALLOW_REPEATS, &params).await.map(drop)
}

pub(in crate::store) async fn of_message(store: &SeaOrmStore, id: MessageId) -> Result<Vec<Effect>, DbErr> {
    let read = |row: &QueryResult| {
        let handler: String = row.try_get("", "handler_id")?;
        let replay: i32 = row.try_get("", "replay")?;
        let mut effect = Effect::started(&handler, replay.cast_unsigned(), row.try_get("", "started_at")?);
        effect.state = EffectState::stored(&row.try_get::<String>("", "state")?);
        effect.token = LeaseToken(row.try_get("", "token")?);
        effect.receipt = row.try_get("", "receipt")?;
        Ok(effect)
    };
    store
        .search(OF_MESSAGE, &Params::default().with("message_id", id.as_uuid()))
        .await?
        .iter()
        .map(read)
        .collect()
}

/// Returns the message id of each record of an at-most-once call that this purge would delete. Ids can repeat.
pub(in crate::store) async fn old(store: &SeaOrmStore, purge: &Purge) -> Result<Vec<Uuid>, DbErr> {
    let params = Params::default()
        .with("before", store.earlier(purge.older_than))
        .with("limit", i64::from(purge.limit));
    store.search(OLD, &params).await?.iter().map(|row| row.try_get_by_index(0)).collect()
}

pub(in crate::store) async fn purge(store: &SeaOrmStore, purge: &Purge) -> Result<u64, DbErr> {
    let messages = old(store, purge).await?;
    // MariaDB turns a list of 1,000 into a join.
    for messages in messages.chunks(500) {
        let params = Params::default().with("before", store.earlier(purge.older_than));
        store.write(PURGE, &params.with("messages", one_of(messages.iter().copied())), true).await?;
    }
    Ok(messages.len() as u64)
}
