//! Reads and writes `outbox_effects`, which records the calls that mustn't repeat.
//!
//! A replay allows another call by deleting the record. Operators have that privilege, and relays of all releases
//! understand it.

use crate::{
    sql::{
        lists::{one_of, statement_parts},
        template::{Param, Params},
    },
    store::SeaOrmStore,
};
use chrono::{DateTime, Utc};
use outbox_core::{
    MessageId,
    operate::{Effect, EffectState, Purge, Repair},
    spi::{Consent, EffectChange, LeaseToken},
};
use sea_orm::{ConnectionTrait, DbErr, QueryResult};
use std::collections::{BTreeMap, BTreeSet};
use uuid::Uuid;

const ADD: &str = "INSERT INTO {effects} (message_id, handler_id, state, token, replay, receipt, started_at)
    VALUES :records
    {on_conflict message_id, handler_id} token = {effects}.token{durably}";

const RECORD: &str = "(:message_id, :handler, :state, :token, :replay, :receipt, :started_at)";

const REPLACE: &str = "UPDATE {effects}
       SET state = :state, token = :token, replay = :replay, receipt = :receipt, started_at = :started_at
     WHERE message_id = :message_id AND handler_id = :handler AND token = :from{durably}";

const DELETE: &str =
    "DELETE FROM {effects} WHERE message_id = :message_id AND handler_id = :handler AND token = :from";

/// Deletes the records that match one of the conditions [`IS_RECORD`].
const DELETE_EACH: &str = "DELETE FROM {effects} WHERE message_id IN (:messages) AND TRUE IN (:records)";

const IS_RECORD: &str = "(message_id = :message_id AND handler_id = :handler AND token = :from)";

const OF_MESSAGES: &str =
    "SELECT message_id, handler_id, state, token, replay, receipt, started_at FROM {effects}
     WHERE message_id IN (:messages) ORDER BY message_id, handler_id";

/// Selects old records of calls whose message has no rows left. While a row exists, an
/// operator could trigger another call.
const OLD: &str = "SELECT e.message_id, e.started_at FROM {effects} AS e WHERE e.started_at >= :from AND e.started_at < :before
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
        (None, None) => None,
        (None, Some(_)) => {
            params = Params::default().with("records", Param::Each(RECORD, vec![params]));
            Some(ADD)
        }
        (Some(_), Some(_)) => Some(REPLACE),
        (Some(_), None) => Some(DELETE),
    };
    if let Some(sql) = sql
        && store.write(sql, &params, false).await? == 1
        && from.is_some()
    {
        return Ok(to.cloned());
    }
    Ok(of_message(store, message_id).await?.into_iter().find(|effect| effect.handler == handler))
}

/// Records that each handler may already have been called for its message, unless a record exists. Its step
/// then doesn't call without an operator's consent.
pub(in crate::store) async fn forbid_calls(
    store: &SeaOrmStore,
    tx: &impl ConnectionTrait,
    calls: BTreeSet<(MessageId, String)>,
) -> Result<(), DbErr> {
    let record = |(message, handler): (MessageId, String)| {
        Params::default()
            .with("message_id", message.as_uuid())
            .with("handler", handler)
            .with("state", EffectState::Uncertain.as_str())
            .with("token", LeaseToken::new().0)
            .with("replay", 0_i32)
            .with("receipt", None::<String>)
            .with("started_at", store.later(std::time::Duration::ZERO))
    };
    let records: Vec<_> = calls.into_iter().map(record).collect();
    for part in statement_parts(&records) {
        store
            .execute(tx, ADD, &Params::default().with("records", Param::Each(RECORD, part.to_vec())))
            .await?;
    }
    Ok(())
}

/// Deletes the records of each message that an operator's consent covers, so that their calls can be made again.
pub(in crate::store) async fn allow_repeats(
    store: &SeaOrmStore,
    tx: &impl ConnectionTrait,
    mut consents: Vec<(MessageId, Consent<'_>)>,
) -> Result<(), DbErr> {
    consents.retain(|(_, consent)| !consent.is_empty());
    if consents.is_empty() {
        return Ok(());
    }
    let params = Params::default().with("messages", one_of(consents.iter().map(|(id, _)| id.as_uuid())));
    let stored = by_message(&tx.query_all_raw(store.statement(OF_MESSAGES, &params)).await?)?;
    let mut covered = Vec::new();
    for (message, consent) in &consents {
        let effects = stored.get(message).into_iter().flatten().filter(|effect| consent.covers(effect));
        covered.extend(effects.map(|effect| (message.as_uuid(), effect)));
    }

    for part in statement_parts(&covered) {
        let records = part.iter().map(|(message, effect)| {
            let params = Params::default().with("message_id", *message);
            params.with("handler", &*effect.handler).with("from", effect.token.0)
        });
        let params = Params::default()
            .with("messages", Param::Values(part.iter().map(|(message, _)| (*message).into()).collect()))
            .with("records", Param::Each(IS_RECORD, records.collect()));
        store.execute(tx, DELETE_EACH, &params).await?;
    }
    Ok(())
}

pub(in crate::store) async fn of_message(store: &SeaOrmStore, id: MessageId) -> Result<Vec<Effect>, DbErr> {
    Ok(of_messages(store, &[id]).await?.remove(&id).unwrap_or_default())
}

/// Returns the records of each message that has any, sorted by handler.
pub(in crate::store) async fn of_messages(
    store: &SeaOrmStore,
    ids: &[MessageId],
) -> Result<BTreeMap<MessageId, Vec<Effect>>, DbErr> {
    let mut all = BTreeMap::new();
    for part in ids.chunks(Repair::MAX_BATCH_ROWS) {
        let params = Params::default().with("messages", one_of(part.iter().map(|id| id.as_uuid())));
        all.extend(by_message(&store.search(OF_MESSAGES, &params).await?)?);
    }
    Ok(all)
}

fn by_message(rows: &[QueryResult]) -> Result<BTreeMap<MessageId, Vec<Effect>>, DbErr> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for row in rows {
        all.entry(row.try_get::<Uuid>("", "message_id")?.into()).or_default().push(effect(row)?);
    }
    Ok(all)
}

fn effect(row: &QueryResult) -> Result<Effect, DbErr> {
    let handler: String = row.try_get("", "handler_id")?;
    let replay: i32 = row.try_get("", "replay")?;
    let mut effect = Effect::started(&handler, replay.cast_unsigned(), row.try_get("", "started_at")?);
    effect.state = EffectState::stored(&row.try_get::<String>("", "state")?);
    effect.token = LeaseToken(row.try_get("", "token")?);
    effect.receipt = row.try_get("", "receipt")?;
    Ok(effect)
}

/// Returns the message id of each record of a call that this purge would delete. Ids can repeat.
pub(in crate::store) async fn old(
    store: &SeaOrmStore,
    purge: &Purge,
    from: DateTime<Utc>,
) -> Result<Vec<(Uuid, DateTime<Utc>)>, DbErr> {
    let params = Params::default()
        .with("from", store.dialect.time(from))
        .with("before", store.earlier(purge.older_than))
        .with("limit", i64::from(purge.limit));
    let rows = store.search(OLD, &params).await?;
    rows.iter().map(|row| Ok((row.try_get_by_index(0)?, row.try_get_by_index(1)?))).collect()
}

/// Deletes old records from the time `from` on, and returns their times.
pub(in crate::store) async fn purge(
    store: &SeaOrmStore,
    purge: &Purge,
    from: DateTime<Utc>,
) -> Result<Vec<DateTime<Utc>>, DbErr> {
    let (messages, times): (Vec<_>, Vec<_>) = old(store, purge, from).await?.into_iter().unzip();
    // MariaDB turns a list of 1,000 into a join.
    for messages in messages.chunks(500) {
        let params = Params::default().with("before", store.earlier(purge.older_than));
        store.write(PURGE, &params.with("messages", one_of(messages.iter().copied())), true).await?;
    }
    Ok(times)
}
