//! Stores the records of the calls of steps.

use crate::{
    db::{Db, Name, Result, Time, Update},
    rows::{Reader, binary, date},
    setup::index,
};
use chrono::DateTime;
use mongodb::bson::{Bson, Document, doc};
use outbox_core::{
    MessageId,
    operate::{Effect, EffectState},
    spi::{Consent, EffectChange, LeaseToken, store_rules::forbidden_call},
};
use std::collections::BTreeMap;

fn effect_id(message: MessageId, handler: &str) -> Bson {
    format!("{message}:{handler}").into()
}

fn fields(message: MessageId, effect: &Effect) -> Document {
    doc! {
        "message_id": binary(message.as_uuid()), "handler": &effect.handler, "state": effect.state.as_str(),
        "token": binary(effect.token.0), "replay": i64::from(effect.replay), "receipt": effect.receipt.as_deref(),
        "started_at": date(effect.started_at), "started_at_us": effect.started_at.timestamp_micros(),
    }
}

fn added(message: MessageId, effect: &Effect) -> Update {
    Update::upsert(effect_id(message, &effect.handler), doc! { "$setOnInsert": fields(message, effect) })
}

pub(super) async fn change(db: &Db, change: &EffectChange<'_>) -> Result<Option<Effect>> {
    let EffectChange { message_id, handler, from, to } = *change;
    let id = effect_id(message_id, handler);
    match (from.map(|token| binary(token.0)), to) {
        (None, None) => 0,
        (None, Some(effect)) => db.update(Name::Effects, vec![added(message_id, effect)]).await?,
        (Some(token), None) => db.delete(Name::Effects, vec![id], doc! { "token": token }).await?,
        (Some(token), Some(effect)) => {
            let update =
                Update::one(doc! { "_id": id, "token": token }, doc! { "$set": fields(message_id, effect) });
            db.update(Name::Effects, vec![update]).await?
        }
    };
    Ok(of_message(db, message_id).await?.into_iter().find(|effect| effect.handler == handler))
}

pub(super) async fn of_message(db: &Db, message: MessageId) -> Result<Vec<Effect>> {
    Ok(of_messages(db, vec![message]).await?.remove(&message).unwrap_or_default())
}

/// Returns the records of each message that has any, sorted by handler.
pub(super) async fn of_messages(
    db: &Db,
    messages: Vec<MessageId>,
) -> Result<BTreeMap<MessageId, Vec<Effect>>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    if messages.is_empty() {
        return Ok(all);
    }
    let messages: Vec<_> = messages.into_iter().map(|id| binary(id.as_uuid())).collect();
    let query = db.query(Name::Effects, doc! { "message_id": { "$in": messages } }).index(index::MESSAGE);
    for record in query.sort(doc! { "handler": 1 }).all().await? {
        let message = Reader::new(&record).uuid("message_id").unwrap_or_default();
        all.entry(message.into()).or_default().push(effect(&record));
    }
    Ok(all)
}

/// Returns the messages among these for which a call of the handler is recorded.
pub(super) async fn called(db: &Db, handler: &str, messages: Vec<MessageId>) -> Result<Vec<MessageId>> {
    let ids: Vec<_> = messages.into_iter().map(|message| effect_id(message, handler)).collect();
    let found = db.query(Name::Effects, doc! { "_id": { "$in": ids } }).all().await?;
    Ok(found.iter().filter_map(|call| Reader::new(call).uuid("message_id").map(MessageId::from)).collect())
}

/// Parses the record of a call. An unreadable record counts as a started call, so that the call
/// is never repeated.
fn effect(document: &Document) -> Effect {
    let reader = Reader::new(document);
    let started_at =
        reader.number("started_at_us").and_then(DateTime::from_timestamp_micros).unwrap_or_default();
    let handler = reader.text("handler").unwrap_or_default();
    let mut effect = Effect::started(&handler, reader.number("replay").unwrap_or_default(), started_at);
    effect.state = EffectState::stored(&reader.text("state").unwrap_or_default());
    effect.token = LeaseToken(reader.uuid("token").unwrap_or_default());
    effect.receipt = reader.text("receipt");
    effect
}

/// Stores records that keep the step of each handler from calling for its message without an operator's consent.
/// A handler's existing call record is left unchanged.
pub(super) async fn forbid_calls(tx: &Db, calls: Vec<(MessageId, String)>, now: Time) -> Result<()> {
    let records = calls.iter().map(|(message, handler)| added(*message, &forbidden_call(handler, now)));
    tx.update(Name::Effects, records.collect()).await.map(drop)
}

/// Deletes the records of each message that an operator's consent covers, so that their calls can be made again.
pub(super) async fn allow_repeats(tx: &Db, mut consents: Vec<(MessageId, Consent<'_>)>) -> Result<()> {
    consents.retain(|(_, consent)| !consent.is_empty());
    let stored = of_messages(tx, consents.iter().map(|(message, _)| *message).collect()).await?;
    let mut ids = Vec::new();
    for (message, consent) in &consents {
        let covered = stored.get(message).into_iter().flatten().filter(|effect| consent.covers(effect));
        ids.extend(covered.map(|effect| effect_id(*message, &effect.handler)));
    }
    tx.delete(Name::Effects, ids, doc! {}).await.map(drop)
}

/// Copies the recorded calls of a message to its new message id.
pub(super) async fn copy(tx: &Db, from: MessageId, to: MessageId) -> Result<()> {
    let copies =
        of_message(tx, from).await?.into_iter().map(|effect| added(to, &effect.for_new_id())).collect();
    tx.update(Name::Effects, copies).await.map(drop)
}
