//! Stores the records of at-most-once handler calls.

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
    spi::{EffectChange, LeaseToken, store_rules::forbidden_call},
};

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
    let query =
        db.query(Name::Effects, doc! { "message_id": binary(message.as_uuid()) }).index(index::MESSAGE);
    Ok(query.sort(doc! { "handler": 1 }).all().await?.iter().map(effect).collect())
}

/// Parses the record of an at-most-once call. An unreadable record counts as a started call, so that the call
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

/// Stores records that keep these at-most-once handlers from being called for `message` without an operator's consent.
/// A handler's existing call record is left unchanged.
pub(super) async fn forbid_calls(tx: &Db, message: MessageId, handlers: &[String], now: Time) -> Result<()> {
    let records = handlers.iter().map(|handler| added(message, &forbidden_call(handler, now)));
    tx.update(Name::Effects, records.collect()).await.map(drop)
}

/// Deletes the records of these at-most-once handlers' calls for `message` whose outcome is unknown, so that the
/// handlers can be called again.
pub(super) async fn allow_repeats(tx: &Db, message: MessageId, handlers: &[String]) -> Result<()> {
    let ids = handlers.iter().map(|handler| effect_id(message, handler)).collect();
    tx.delete(Name::Effects, ids, doc! { "state": EffectState::Uncertain.as_str() }).await.map(drop)
}

/// Copies the at-most-once call records of a message to its new message id.
pub(super) async fn copy(tx: &Db, from: MessageId, to: MessageId) -> Result<()> {
    let copies = of_message(tx, from).await?.iter().map(|effect| added(to, effect)).collect();
    tx.update(Name::Effects, copies).await.map(drop)
}
