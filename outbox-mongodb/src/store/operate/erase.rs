//! Deletes the events of an aggregate.

use crate::{
    db::{Db, Name, Result, Time},
    rows::{Stored, binary, of_messages},
    setup::index,
    store::{history, leases::lock_expired, turns},
};
use mongodb::bson::doc;
use outbox_core::{
    MessageId,
    operate::Erase,
    spi::{delivery::Table, store_rules::is_expired},
};
use std::collections::BTreeSet;

/// Deletes all stored data of `messages`, except for messages with a row that a relay has leased. Returns the number of
/// erased messages.
pub(super) async fn erase(tx: Db, request: &Erase<'_>, messages: &[MessageId], now: Time) -> Result<u64> {
    let mut tables = Vec::new();
    for table in Table::ALL {
        let mut rows = of_messages(&tx, table, messages.to_vec()).await?;
        rows.retain(|Stored { row, .. }| {
            let aggregate = row.envelope.aggregate_type.as_deref().zip(row.envelope.aggregate_id.as_deref());
            aggregate == Some((request.aggregate_type, request.aggregate_id))
        });
        lock_expired(&tx, table, &mut rows, now).await?;
        tables.push((table, rows));
    }
    let all = tables.iter().flat_map(|(_, rows)| rows).map(|stored| &stored.row);
    let held: BTreeSet<_> = all
        .filter(|row| row.lease.is_some() && !is_expired(row, now))
        .map(|row| row.envelope.message_id)
        .collect();
    let mut erased = BTreeSet::new();
    for (table, mut rows) in tables {
        rows.retain(|stored| !held.contains(&stored.row.envelope.message_id));
        erased.extend(rows.iter().map(|stored| stored.row.envelope.message_id));
        history::delete_with_rows(&tx, table, &rows).await?;
        turns::pass_on(
            &tx,
            table,
            rows.into_iter().filter_map(|stored| stored.row.envelope.ordering_key).collect(),
            now,
        )
        .await?;
    }
    let messages: Vec<_> = erased.iter().map(|id| binary(id.as_uuid())).collect();
    let effects = tx.query(Name::Effects, doc! { "message_id": { "$in": messages } }).index(index::MESSAGE);
    tx.delete(Name::Effects, effects.ids().await?, doc! {}).await?;
    Ok(erased.len() as u64)
}
