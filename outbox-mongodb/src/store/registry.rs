//! Changes the registry and the queues of handlers. They are one document, which new announcements write too.

use super::{
    control::{self, to_json},
    deliveries::exclude_hand_overs,
    history,
    leases::lock_expired,
    turns,
};
use crate::{
    db::{Db, Name, Result, Time, Update},
    rows::{Fields, Stored, date, live_queues, queued_event, read, unresolved},
    setup::{REGISTRY_ID, index},
};
use mongodb::bson::{Document, doc};
use outbox_core::spi::{Ended, RegistryUpdate, delivery::Table, store_rules::is_expired};

const TABLE: Table = Table::Deliveries;

pub(super) async fn update(tx: &Db, update: &RegistryUpdate<'_>, now: Time) -> Result<u64> {
    let stored = control::read(tx, now).await?;
    let mut control = stored.clone().completed();
    (update.change)(&mut control);
    let deleted = delete(tx, &control.ended(), now).await?;
    let open_before = control.queues.len();
    for handler in control.idle_queues() {
        if open_rows(tx, &Ended::all_of(&handler), doc! {}, 1).await?.is_empty() {
            control.queues.remove(&handler);
        }
    }
    if control.queues.len() < open_before {
        exclude_hand_overs(tx).await?;
    }
    let is_same = control.queues == stored.queues;
    if deleted > 0 || !is_same || control.registry != stored.registry {
        let is_new = !is_same || !control.registry.has_rules_of(&stored.registry);
        let fields = doc! { "handlers": to_json(&control.registry), "queues": to_json(&control.queues) };
        let change = doc! { "$set": fields, "$inc": { "version": i32::from(is_new), "writes": 1_i64 } };
        tx.update(Name::Control, vec![Update::one(doc! { "_id": REGISTRY_ID }, change)]).await?;
    }
    Ok(deleted)
}

/// Returns the rows left in a handler's queue for the `ended` subscriptions: up to `limit` unfinished rows that match
/// `filter`, and up to `limit` dead letters that still need attention.
async fn open_rows(tx: &Db, ended: &Ended, mut filter: Document, limit: u32) -> Result<Vec<Stored>> {
    let mut queues = live_queues(tx, TABLE).await?;
    queues.retain(|queue| queued_event(queue).is_some_and(|event| ended.contains(&event)));
    let mut rows = Vec::new();
    if !queues.is_empty() {
        filter.insert("queue", doc! { "$in": queues });
        rows =
            read(tx.query(Name::Rows(TABLE), filter).index(index::QUEUE).limit(limit), Fields::State).await?;
    }
    let Ended { names: [first, last], versions: [oldest, newest] } = ended;
    let dead = doc! {
        "event_type": { "$gte": first, "$lte": last },
        "event_version": { "$gte": i32::from(*oldest), "$lte": i32::from(*newest) },
    };
    rows.extend(read(unresolved(tx, TABLE, dead).limit(limit), Fields::State).await?);
    Ok(rows)
}

/// Deletes a batch of queued rows whose handlers no longer subscribe to their events, and returns the number deleted.
/// The next row of each ordering key, which may have another event type, becomes claimable.
async fn delete(tx: &Db, ended: &[Ended], now: Time) -> Result<u64> {
    let mut rows = Vec::new();
    let limit = RegistryUpdate::MAX_DELETED;
    for ended in ended {
        if rows.len() < limit as usize {
            rows.extend(
                open_rows(tx, ended, doc! { "lease.until": { "$not": { "$gt": date(now) } } }, limit).await?,
            );
        }
    }
    rows.truncate(limit as usize);
    lock_expired(tx, TABLE, &mut rows, now).await?;
    rows.retain(|stored| stored.row.lease.is_none() || is_expired(&stored.row, now));
    let deleted = history::delete_with_rows(tx, TABLE, &rows).await?;
    let keys = rows.into_iter().filter_map(|stored| stored.row.envelope.ordering_key).collect();
    turns::pass_on(tx, TABLE, keys, now).await?;
    Ok(deleted)
}
