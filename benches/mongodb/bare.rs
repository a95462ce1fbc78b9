//! The requests of a save and of a drain, sent with the driver alone to the same collections and indexes. They have no leases that
//! are renewed, no registry and no turns, and the drain works only with one relay.

use crate::{KEYS, Result, text};
use futures_util::TryStreamExt;
use outbox_mongodb::mongodb::{
    Collection, Database,
    bson::{Bson, DateTime, Document, Uuid, doc},
    options::{Hint, ReturnDocument, WriteConcern},
};

/// Rows of a claim. The relay takes up to twice as many.
const BATCH: i64 = 1_000;

pub(crate) async fn save(db: &Database, number: u32) -> Result {
    let (collection, key) = (|name| db.collection::<Document>(name), format!("order:{}", number % KEYS));
    let mut session = db.client().start_session().await?;
    session.start_transaction().write_concern(WriteConcern::majority()).await?;
    collection("orders").insert_one(doc! { "_id": number }).session(&mut session).await?;
    let lock = doc! { "$inc": { "locks": 1 }, "$currentDate": { "locked_at": true } };
    collection("outbox_keys")
        .update_one(doc! { "_id": &key }, lock)
        .upsert(true)
        .session(&mut session)
        .await?;
    let (control, next) = (collection("outbox_control"), doc! { "$inc": { "last_event": 1_i64 } });
    let counter =
        control.find_one_and_update(doc! { "_id": "format" }, next).return_document(ReturnDocument::After);
    let id =
        counter.write_concern(WriteConcern::nodes(1)).await?.ok_or("no counter")?.get_i64("last_event")?;
    let row = doc! {
        "_id": id, "message_id": Uuid::new(), "replay": 0, "queue": "o1:bench.ordered", "live_key": key, "turn_at": DateTime::now(),
        "payload": text(),
    };
    collection("outbox").insert_one(row).session(&mut session).await?;
    Ok(session.commit_transaction().await?)
}

/// Marks each claim while it makes the next one, if the rows have no order.
pub(crate) async fn drain(db: &Database, is_ordered: bool) -> Result {
    let rows = db.collection::<Document>("outbox");
    let mut claimed = claim(&rows, is_ordered).await?;
    while !claimed.is_empty() {
        claimed = if is_ordered {
            mark(&rows, claimed).await?;
            claim(&rows, true).await?
        } else {
            tokio::try_join!(mark(&rows, claimed), claim(&rows, false))?.1
        };
    }
    Ok(())
}

async fn claim(rows: &Collection<Document>, is_ordered: bool) -> Result<Vec<Bson>> {
    let queue = if is_ordered { "o1:bench.ordered" } else { "u1:bench.unordered" };
    let free = doc! { "queue": queue, "turn_at": { "$lte": DateTime::now() }, "lease": { "$exists": false } };
    let oldest = rows
        .find(free)
        .hint(Hint::Name("queue".to_owned()))
        .sort(doc! { "turn_at": 1, "_id": 1 })
        .limit(BATCH);
    let mut found: Vec<_> =
        oldest.batch_size(5_000).projection(doc! { "live_key": 1 }).await?.try_collect().await?;
    if is_ordered {
        // Only the first live row of each key may be claimed.
        let keys: Vec<_> = found.iter().filter_map(|row| row.get("live_key")).collect();
        let last = found.iter().filter_map(|row| row.get_i64("_id").ok()).max().unwrap_or_default();
        let live = rows
            .find(doc! { "live_key": { "$in": keys }, "_id": { "$lte": last } })
            .hint(Hint::Name("key".to_owned()));
        let live = live
            .sort(doc! { "live_key": 1, "_id": 1 })
            .batch_size(5_000)
            .projection(doc! { "live_key": 1, "lease": 1 });
        found = live.await?.try_collect().await?;
        found.dedup_by(|next, first| next.get("live_key") == first.get("live_key"));
    }
    let (ids, token): (Vec<_>, _) =
        (found.iter().filter_map(|row| row.get("_id").cloned()).collect(), Uuid::new());
    let lease = doc! { "$set": { "status": "claimed", "lease": { "token": token, "until": DateTime::now() } }, "$inc": { "attempts": 1 } };
    rows.update_many(doc! { "_id": { "$in": &ids }, "lease": { "$exists": false } }, lease).await?;
    let won: Vec<_> = rows
        .find(doc! { "_id": { "$in": ids }, "lease.token": token })
        .batch_size(5_000)
        .await?
        .try_collect()
        .await?;
    Ok(won.into_iter().filter_map(|mut row| row.remove("_id")).collect())
}

async fn mark(rows: &Collection<Document>, ids: Vec<Bson>) -> Result {
    let gone = doc! { "lease": true, "queue": true, "live_key": true };
    let change = doc! { "$set": { "status": "dispatched", "finished_at": DateTime::now() }, "$unset": gone };
    Ok(rows.update_many(doc! { "_id": { "$in": ids } }, change).await.map(drop)?)
}
