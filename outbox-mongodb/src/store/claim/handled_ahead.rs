//! Finds the later rows of a key that a handler has had, although the marks of earlier rows were lost.

use crate::{
    db::{Db, Name, Result},
    rows::{Fields, Stored, read},
    store::effects,
};
use mongodb::bson::doc;
use outbox_core::{
    RowId,
    spi::{MAX_RUN, ReceiverIds, delivery::Table},
};
use std::collections::BTreeMap;

pub(in crate::store) async fn next_handled(
    db: &Db,
    handler: &str,
    rows: &[(String, RowId)],
) -> Result<BTreeMap<RowId, RowId>> {
    let firsts: BTreeMap<_, _> = rows.iter().map(|(key, id)| (key.as_str(), *id)).collect();
    // No claim has taken more rows of a key.
    let stages = vec![
        doc! { "$sort": { "live_key": 1, "_id": 1 } },
        doc! { "$limit": i64::try_from(MAX_RUN).unwrap_or(i64::MAX) },
        doc! { "$match": { "claims": { "$gt": 0 } } },
        doc! { "$project": { "ordering_key": 1, "message_id": 1, "progress": 1, "headers": 1 } },
    ];
    let keys = rows.iter().map(|(key, _)| key.clone()).collect();
    let claimed = read(db.for_each(Name::Rows(Table::Outbox), "live_key", keys, stages), Fields::All).await?;
    let first_of = |stored: &Stored| firsts.get(stored.key()?).copied().filter(|first| *first < stored.id());
    let later: Vec<_> = claimed.iter().filter_map(|stored| Some((first_of(stored)?, &stored.row))).collect();
    let called =
        effects::called(db, handler, later.iter().map(|(_, row)| row.envelope.message_id).collect()).await?;
    let mut found = BTreeMap::new();
    for (first, row) in later {
        let is_listed =
            row.progress.contains_key(handler) && ReceiverIds::admit(&row.envelope.headers, handler);
        if is_listed || called.contains(&row.envelope.message_id) {
            found.entry(first).or_insert(row.id);
        }
    }
    Ok(found)
}
