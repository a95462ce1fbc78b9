//! Accounts whose changes are numbered, and a handler that books each of them once.

use outbox_conformance::events::OrderNumbered;
use outbox_mongodb::{mongodb::bson::Document, prelude::*};

/// Gives an account its next number, with an event.
pub(crate) async fn count(store: &MongoStore, account: &str) -> Result<(), SaveError> {
    let save = async |tx: outbox_mongodb::Transaction| {
        let (accounts, own) = (tx.collection::<Document>("accounts"), doc! { "_id": account });
        accounts.upsert_one(own.clone(), doc! { "$inc": { "number": 1 } }).await?;
        let number = accounts.find_one(own).await?.unwrap().get_i32("number").unwrap().cast_unsigned();
        tx.append_for("account", account, OrderNumbered { number }).map(drop)
    };
    store.transaction(save).await
}

pub(crate) async fn book(event: OrderNumbered, tx: Tx, cx: MessageContext) -> Result<(), HandlerError> {
    let books = tx.begin().await?.collection::<Document>("books");
    books
        .upsert_one(doc! { "_id": cx.aggregate_id() }, doc! { "$push": { "numbers": event.number } })
        .await?;
    Ok(())
}
