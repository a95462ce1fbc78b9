//! Finds the later rows of a key that a handler has had, although the marks of earlier rows were lost.

use crate::{sql::template::Params, store::SeaOrmStore};
use outbox_core::{RowId, spi::ReceiverIds};
use sea_orm::DbErr;
use serde_json::json;
use std::collections::BTreeMap;

/// Selects, for each listed row, the next row of its key that the handler has had. Claims take the rows of a key in their order, so
/// the scan stops at the first that was never claimed.
///
/// The progress also lists the handlers that a backfill's receivers omit. So a row with receivers counts only if its headers have the
/// handler's id, between commas or quotes.
const NEXT_HANDLED: &str = "SELECT {bigint r.id} AS id, (
        SELECT CASE WHEN o.claims > 0 THEN o.id END AS handled FROM {outbox} AS o {live_key_index}
         WHERE o.finished_at IS NULL AND o.replay = 0 AND {same_key r.k} AND o.id > r.id
           AND (o.claims = 0
                OR ({text o.handler_progress} LIKE :listed
                    AND ({text o.headers} NOT LIKE :receivers OR REPLACE({text o.headers}, ',', '\"') LIKE :listed))
                OR (SELECT e.handler_id FROM {effects} AS e WHERE e.message_id = o.message_id AND e.handler_id = :handler) IS NOT NULL)
         ORDER BY o.ordering_key, o.id LIMIT 1) AS later
      FROM {row_list}";

pub(in crate::store) async fn next_handled(
    store: &SeaOrmStore,
    handler: &str,
    rows: &[(String, RowId)],
) -> Result<BTreeMap<RowId, RowId>, DbErr> {
    let rows: Vec<_> = rows.iter().map(|(key, id)| json!({ "k": key, "id": id.0 })).collect();
    let params = Params::default()
        .with("rows", json!(rows).to_string())
        .with("handler", handler)
        .with("receivers", format!("%\"{}\"%", ReceiverIds::HEADER))
        .with("listed", format!("%\"{handler}\"%"));
    let mut found = BTreeMap::new();
    for row in store.search(NEXT_HANDLED, &params).await? {
        if let Some(later) = row.try_get::<Option<i64>>("", "later")? {
            found.insert(RowId(row.try_get("", "id")?), RowId(later));
        }
    }
    Ok(found)
}
