//! Finds the ids of all rows that may match a filter, and looks up batches of them.

use super::filter::{choose_index, error_condition, field_conditions};
use crate::{
    db::{Db, Name, Result, Time, number},
    rows::{Fields, Stored, by_ids, copies_of},
    store::leases::add_renewals,
};
use mongodb::bson::doc;
use outbox_core::{
    RowId,
    operate::{ListFilter, ListPage, ListRequest},
    spi::{
        delivery::Table,
        store_rules::{fits, is_replayed, listed},
    },
};

pub(super) async fn candidates(
    db: &Db,
    table: Table,
    request: ListRequest<'_>,
    now: Time,
) -> Result<Vec<RowId>> {
    let (index, mut conditions) = choose_index(db, table, request.filter, now).await?;
    conditions.extend(field_conditions(table, request.filter, now));
    conditions.push(error_condition(db, table, &request).await?);
    conditions.extend(request.after.map(|row| doc! { "_id": { "$gt": row.0 } }));
    let query = db.query(Name::Rows(table), doc! { "$and": conditions }).index(index);
    let ids = query.sort(doc! { "_id": 1 }).limit(request.limit).ids().await?;
    Ok(ids.iter().filter_map(number).map(RowId).collect())
}

pub(super) async fn list_among(
    db: &Db,
    table: Table,
    filter: &ListFilter,
    ids: Vec<RowId>,
    now: Time,
) -> Result<ListPage> {
    let mut rows = by_ids(db, table, ids, doc! {}, Fields::WithoutPayload).await?;
    add_renewals(db, table, &mut rows, None).await?;
    let copies = copies_of(db, table, &rows).await?;

    let mut page = ListPage::default();
    for stored in rows {
        let copies = Stored::copies(&copies, &stored.row);
        if fits(&stored.row, is_replayed(&stored.row, &copies), filter, now) {
            match stored.readable() {
                Ok(row) => page.rows.push(listed(&row, &copies, false)),
                Err(row) => page.unreadable.push(row),
            }
        }
    }
    Ok(page)
}
