//! Finds the ids of all rows that match a filter, and looks up batches of them.

use super::{
    filter::of_filter,
    list::{LIST, Section, all_where, cheapest_sections, conditions, order, page_of, read},
};
use crate::{
    sql::template::{Param, Params},
    store::{
        SeaOrmStore,
        clock::time_of,
        convert::{RowReader, store_error},
    },
};
use outbox_core::{
    RowId, StoreError,
    operate::{ListPage, ListRequest},
};
use sea_orm::DbErr;

const CANDIDATES: &str =
    "SELECT o.id AS candidate FROM {outbox} AS o :index WHERE :conditions ORDER BY :order LIMIT :limit";

/// Hides a filter from the planner, which would read the filter's whole index for each batch instead of the primary key.
const AMONG: &str = "o.id {ids} AND CASE WHEN :filter THEN 1 ELSE 0 END = 1";

pub(super) async fn candidates(store: &SeaOrmStore, request: &ListRequest<'_>) -> Result<Vec<RowId>, DbErr> {
    let at = time_of(store, request).await?;
    let mut ids = Vec::new();
    for section in cheapest_sections(store, request, at).await? {
        let params = Params::default()
            .with("index", section.index())
            .with("conditions", Param::All(conditions(store, request, *section, at)))
            .with("order", Param::Sql(order(*section == Section::All, false)))
            .with("limit", i64::from(request.limit));
        for row in store.search(CANDIDATES, &params).await? {
            ids.push(RowId(row.try_get_by_index(0)?));
        }
    }
    ids.sort_unstable();
    ids.dedup();
    ids.truncate(request.limit as usize);
    Ok(ids)
}

pub(super) async fn list_among(
    store: &SeaOrmStore,
    request: &ListRequest<'_>,
    ids: Vec<RowId>,
) -> Result<ListPage, StoreError> {
    let failed = |error| store_error("list rows", error);
    let at = time_of(store, request).await.map_err(failed)?;
    let mut filter = of_filter(store, request.filter, at);
    filter.push(("1 = 1", Params::default()));
    let among = Params::default()
        .with("ids", store.dialect.ids(ids.into_iter().map(|id| id.0)))
        .with("filter", Param::All(filter));
    let params = all_where("", AMONG, among);

    let mut found = Vec::new();
    for row in store.search(LIST, &params).await.map_err(failed)? {
        let reader = RowReader::of(&row)?;
        found.push((reader.id(), read(&reader, false)));
    }
    Ok(page_of(found))
}
