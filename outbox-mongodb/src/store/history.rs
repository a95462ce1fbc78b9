//! The history of failures: one document for all equal failures of a row.

use crate::{
    db::{Db, Name, Query, Result, Update},
    rows::{Reader, Stored, binary, date, ids},
    setup::index,
};
use mongodb::bson::{Document, doc};
use outbox_core::{
    ErrorClass, RowId,
    spi::{FailedAttempt, delivery::Table, store_rules::HistoryEntry},
};
use uuid::Uuid;

pub(super) async fn record(tx: &Db, table: Table, entries: Vec<HistoryEntry>) -> Result<()> {
    let update = |entry: HistoryEntry| {
        let id = format!("{}:{:x}", entry.id, entry.failed.fingerprint());
        let at = date(entry.failed_at[1]);
        let FailedAttempt { handler, class, error } = entry.failed;
        // `place` sorts failures of the same millisecond.
        let first = doc! {
            "row": entry.id.0, "handler": handler, "class": class.as_str(), "error": error, "first_failed_at": &at,
            "place": binary(Uuid::now_v7()),
        };
        let last = doc! { "attempt": i64::from(entry.attempt), "relay": entry.relay, "failed_at": at };
        Update::upsert(id, doc! { "$setOnInsert": first, "$set": last, "$inc": { "times": 1 } })
    };
    tx.update(Name::Attempts(table), entries.into_iter().map(update).collect()).await.map(drop)
}

/// Deletes rows with their failures, which `erase` couldn't find afterwards. Returns the number of deleted rows.
pub(super) async fn delete_with_rows<'a>(
    tx: &Db,
    table: Table,
    rows: impl IntoIterator<Item = &'a Stored>,
) -> Result<u64> {
    let rows = ids(rows.into_iter().map(Stored::id));
    if rows.is_empty() {
        return Ok(0);
    }
    let failures = tx.query(Name::Attempts(table), doc! { "row": { "$in": &rows } }).index(index::ROW);
    tx.delete(Name::Attempts(table), failures.ids().await?, doc! {}).await?;
    tx.delete(Name::Rows(table), rows, doc! {}).await
}

pub(super) async fn read(query: Query<'_>) -> Result<Vec<HistoryEntry>> {
    Ok(query.all().await?.iter().filter_map(entry).collect())
}

fn entry(document: &Document) -> Option<HistoryEntry> {
    let reader = Reader::new(document);
    // Unknown classes come from a newer version.
    let class = reader.text("class")?.parse().unwrap_or(ErrorClass::Unreadable);
    let failed = FailedAttempt { handler: reader.text("handler"), class, error: reader.text("error")? };
    let row = RowId(reader.number("row")?);
    let first = reader.time("first_failed_at")?;
    let mut entry = HistoryEntry::new(row, reader.number("attempt")?, reader.text("relay")?, failed, first);
    entry.times = reader.number("times")?;
    entry.failed_at = [first, reader.time("failed_at")?];
    Some(entry)
}
