//! Adds deliveries, and finds the keys that have open ones.

use super::{effects, history};
use crate::{
    db::{Db, Name, Result, Time},
    rows::{Fields, Stored, first_rows, insert, lock, of_messages, read, unresolved},
};
use mongodb::bson::{Document, doc};
use outbox_core::{
    MessageId, OutboxRow,
    spi::{
        delivery::{Table, split_queue_name},
        store_rules::is_replaceable,
    },
};
use std::collections::{BTreeMap, BTreeSet};

/// The number of lock stripes that guard the per-handler event queues. Adding rows to a queue locks one stripe, and
/// removing a queue locks all stripes. With a single lock, all transactions that add rows would conflict.
const LOCK_STRIPES: u32 = 64;

/// Returns the name of one of the striped locks that guard the per-handler event queues. The leading NUL keeps the name
/// distinct from ordering keys, which are lock names too.
fn stripe_name(number: u32) -> String {
    format!("\0queues:{number}")
}

/// Takes all locks of the per-handler event queues, so that `tx` conflicts with every concurrent transaction that adds
/// rows to such a queue.
pub(super) async fn exclude_hand_overs(tx: &Db) -> Result<()> {
    let stripes: Vec<_> = (0..LOCK_STRIPES).map(stripe_name).collect();
    lock(tx, stripes.iter().map(String::as_str).collect()).await
}

/// Inserts deliveries, except where the handler already has a copy of the message.
pub(super) async fn add(tx: &Db, mut new: Vec<OutboxRow>, now: Time) -> Result<()> {
    if new.is_empty() {
        return Ok(());
    }
    lock(tx, [stripe_name(fastrand::u32(..LOCK_STRIPES)).as_str()].into()).await?;
    let times: BTreeMap<_, _> =
        new.iter().map(|row| (row.envelope.message_id, row.envelope.occurred_at)).collect();
    let stored = of_messages(tx, Table::Deliveries, times.keys().copied().collect()).await?;
    let is_same = |stored: &Stored| {
        times.get(&stored.row.envelope.message_id) == Some(&stored.row.envelope.occurred_at)
    };
    let (same, older): (Vec<_>, Vec<_>) = stored.into_iter().partition(is_same);
    reassign_message_ids(tx, older, now).await?;
    let is_copy = |OutboxRow { envelope: own, .. }: &OutboxRow,
                   OutboxRow { envelope: other, .. }: &OutboxRow| {
        (own.message_id, &own.event_type) == (other.message_id, &other.event_type)
    };
    let is_replaced =
        |stored: &Stored| is_replaceable(&stored.row) && new.iter().any(|row| is_copy(row, &stored.row));
    let (replaced, same): (Vec<_>, Vec<_>) = same.into_iter().partition(is_replaced);
    history::delete_with_rows(tx, Table::Deliveries, &replaced).await?;
    new.retain(|row| !same.iter().any(|stored| is_copy(row, &stored.row)));
    insert(tx, Table::Deliveries, new).await.map(drop)
}

/// Assigns new message ids to deliveries whose ids were reused by new events after a purge. The records of steps
/// are copied to the new ids. A step without such a record then calls only with an
/// operator's consent.
async fn reassign_message_ids(tx: &Db, deliveries: Vec<Stored>, now: Time) -> Result<()> {
    let mut by_message: BTreeMap<MessageId, Vec<Stored>> = BTreeMap::new();
    for stored in deliveries {
        by_message.entry(stored.row.envelope.message_id).or_default().push(stored);
    }
    for (old_id, deliveries) in by_message {
        let new_id = MessageId::new();
        let mut updates = Vec::new();
        let mut handlers = Vec::new();
        for stored in &deliveries {
            let mut changed = stored.row.clone();
            changed.envelope.message_id = new_id;
            updates.extend(stored.changed_to(&changed));
            handlers.extend(
                split_queue_name(&changed.envelope.event_type).map(|(handler, _)| handler.to_owned()),
            );
        }
        tx.update(Name::Rows(Table::Deliveries), updates).await?;
        effects::copy(tx, old_id, new_id).await?;
        effects::forbid_calls(tx, handlers.into_iter().map(|handler| (new_id, handler)).collect(), now)
            .await?;
    }
    Ok(())
}

/// Returns the ordering keys among `keys` that have an unfinished row, or a dead letter that needs attention, in the
/// per-handler queues, which matches `filter`. Dead letters are read last, because a row can die between the two reads. An unfinished replay is
/// found through the dead letter that it repeats.
pub(super) async fn open_keys(
    db: &Db,
    keys: &BTreeSet<String>,
    mut filter: Document,
) -> Result<BTreeSet<String>> {
    let keys = Vec::from_iter(keys.clone());
    let live = first_rows(db, Table::Deliveries, keys.clone(), filter.clone(), 1).await?;
    filter.insert("ordering_key", doc! { "$in": keys });
    let dead = read(unresolved(db, Table::Deliveries, filter), Fields::State).await?;
    Ok(live.into_keys().chain(dead.into_iter().filter_map(|dead| dead.row.envelope.ordering_key)).collect())
}
