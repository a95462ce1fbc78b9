//! Deletes the messages of an erasure.

use crate::{
    db::{Db, Name, Result, Time},
    rows::{binary, of_messages},
    setup::index,
    store::{history, turns},
};
use mongodb::bson::doc;
use outbox_core::{
    MessageId,
    operate::Erase,
    spi::{delivery::Table, store_rules::listed},
};
use std::collections::BTreeSet;

/// Deletes all stored data of the `messages` that the request allows, and returns their number.
pub(super) async fn erase(tx: Db, request: &Erase<'_>, messages: &[MessageId], now: Time) -> Result<u64> {
    let mut tables = Vec::new();
    let mut candidates = Vec::new();
    let mut damaged = BTreeSet::new();
    for table in Table::ALL {
        let rows = of_messages(&tx, table, messages.to_vec()).await?;
        for stored in &rows {
            if stored.clone().readable().is_err() {
                damaged.insert(stored.row.envelope.message_id);
            }
            candidates.push((table, listed(&stored.row, &[], true)));
        }
        tables.push((table, rows));
    }
    candidates.retain(|(_, row)| !damaged.contains(&row.message_id));
    let erasable = request.erasable(candidates, now);
    for (table, mut rows) in tables {
        let ids: BTreeSet<_> =
            erasable.iter().filter(|(own, _)| *own == table).map(|(_, row)| row.id).collect();
        rows.retain(|stored| ids.contains(&stored.id()));
        history::delete_with_rows(&tx, table, &rows).await?;
        let keys = rows.into_iter().filter_map(|stored| stored.row.envelope.ordering_key).collect();
        turns::pass_on(&tx, table, keys, now).await?;
    }
    let erased: BTreeSet<_> = erasable.iter().map(|(_, row)| row.message_id).collect();
    let messages: Vec<_> = erased.iter().map(|id| binary(id.as_uuid())).collect();
    let effects = tx.query(Name::Effects, doc! { "message_id": { "$in": messages } }).index(index::MESSAGE);
    tx.delete(Name::Effects, effects.ids().await?, doc! {}).await?;
    Ok(erased.len() as u64)
}
