//! Inserts rows. Within an ordering key, ids follow the commit order.
//!
//! A transaction first locks each ordering key by writing a document for it. Only then does it allocate ids,
//! from a counter that it updates outside the transaction: inside, the counter would make all saves conflict.

use super::{document::document, values::Reader};
use crate::{
    db::{Db, Name, Result, Time, Update},
    setup::{FORMAT, FORMAT_ID, check, counter_field, not_migrated},
};
use mongodb::bson::doc;
use outbox_core::{
    Envelope, OutboxRow, RowId,
    spi::{delivery::Table, store_rules::new_row, test_time},
};
use std::collections::BTreeSet;

/// Takes a named lock for each of `names`, such as ordering keys, until the transaction ends. Another transaction that
/// locks the same name gets a write conflict.
pub(crate) async fn lock(tx: &Db, names: BTreeSet<&str>) -> Result<()> {
    // An update that changes nothing would lock nothing.
    let change = doc! { "$inc": { "locks": 1_i64 }, "$currentDate": { "locked_at": true } };
    tx.update(Name::Keys, names.into_iter().map(|name| Update::upsert(name, change.clone())).collect())
        .await
        .map(drop)
}

/// Stores new events. Returns their ids.
pub(crate) async fn insert_events(tx: &Db, events: Vec<Envelope>) -> Result<Vec<RowId>> {
    if events.is_empty() {
        return Ok(Vec::new());
    }
    lock(tx, events.iter().filter_map(|event| event.ordering_key.as_deref()).collect()).await?;
    let (ids, now) = allocate_ids(tx, Table::Outbox, events.len()).await?;
    let now = test_time().unwrap_or(now);
    let documents = ids.iter().zip(events).map(|(id, event)| document(*id, new_row(event, now))).collect();
    tx.insert(Name::Rows(Table::Outbox), documents).await.map(|()| ids)
}

/// Inserts copies of existing rows, such as replays of dead letters or deliveries, and returns their ids. A replay
/// doesn't wait for earlier rows of its ordering key, so its key isn't locked.
pub(crate) async fn insert(tx: &Db, table: Table, rows: Vec<OutboxRow>) -> Result<Vec<RowId>> {
    if rows.is_empty() {
        return Ok(Vec::new());
    }
    let ordered = rows.iter().filter(|row| row.replay == 0);
    lock(tx, ordered.filter_map(|row| row.envelope.ordering_key.as_deref()).collect()).await?;
    let (ids, _) = allocate_ids(tx, table, rows.len()).await?;
    let documents = ids.iter().zip(rows).map(|(id, row)| document(*id, row)).collect();
    tx.insert(Name::Rows(table), documents).await.map(|()| ids)
}

/// Allocates `count` row ids from the table's counter, and returns them with the server's time. The counter update
/// doesn't wait for replication: the commit follows it in the oplog, and so makes it durable too.
async fn allocate_ids(tx: &Db, table: Table, count: usize) -> Result<(Vec<RowId>, Time)> {
    let field = counter_field(table);
    let count = i64::try_from(count).unwrap_or(i64::MAX);
    let change = doc! { "$inc": { field: count }, "$currentDate": { "at": true } };
    let counter =
        tx.change_on_primary(Name::Control, doc! { "_id": FORMAT_ID, "format": FORMAT }, change).await?;
    let counter = counter.and_then(|counter| {
        let counter = Reader::new(&counter);
        counter.number::<i64>(field).zip(counter.time("at"))
    });
    let Some((last, now)) = counter else {
        check(&tx.outside()).await?;
        return Err(not_migrated(tx));
    };
    Ok(((last - count + 1..=last).map(RowId).collect(), now))
}
