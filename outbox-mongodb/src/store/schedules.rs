//! Stores the occurrences of recurring events. Each schedule has its cursor in a document of `outbox_control`.

use super::control;
use crate::{
    db::{Db, Name, Result, Update},
    rows::{Reader, Stored, ids, insert_events, of_messages},
};
use mongodb::bson::doc;
use outbox_core::{
    MessageId,
    spi::{ScheduleAdvance, ScheduleCursors, UnfinishedRow, delivery::Table, store_rules::unfinished},
};

const SCHEDULE: &str = "schedule";

pub(super) async fn cursors(db: &Db) -> Result<ScheduleCursors> {
    let entries = db.query(Name::Control, control::of_kind(SCHEDULE)).all().await?;
    Ok(entries
        .iter()
        .map(Reader::new)
        .filter_map(|entry| entry.text("name").zip(entry.text("cursor")))
        .collect())
}

pub(super) async fn unfinished_rows(db: &Db, messages: &[MessageId]) -> Result<Vec<UnfinishedRow>> {
    let mut found = Vec::new();
    for table in Table::ALL {
        let rows = of_messages(db, table, messages.to_vec()).await?.into_iter().map(|stored| stored.row);
        found.extend(rows.filter(|row| row.finished_at.is_none()).map(|row| unfinished(table, &row)));
    }
    Ok(found)
}

/// Advances the cursor of a recurring schedule, and stores the event of its occurrence. Returns `false` if the stored
/// cursor isn't `advance.from`. A concurrent advance causes a write conflict, as does a concurrent claim of an outdated
/// occurrence's row.
pub(super) async fn advance(tx: Db, advance: &ScheduleAdvance<'_>) -> Result<bool> {
    let id = control::id(SCHEDULE, advance.name);
    let cursor = tx.by_id(Name::Control, &id).await?.and_then(|entry| Reader::new(&entry).text("cursor"));
    if cursor.as_deref() != advance.from {
        return Ok(false);
    }
    if let Some(previous) = advance.follows
        && !unfinished_rows(&tx, &[previous]).await?.is_empty()
    {
        return Ok(false);
    }
    let update = Update::upsert(id, doc! { "$set": { "name": advance.name, "cursor": advance.to } });
    tx.update(Name::Control, vec![update]).await?;
    if let Some(outdated) = advance.replaces {
        let mut rows = of_messages(&tx, Table::Outbox, vec![outdated]).await?;
        rows.retain(|stored| advance.deletes(&stored.row));
        tx.delete(Name::Rows(Table::Outbox), ids(rows.iter().map(Stored::id)), doc! {}).await?;
    }
    if of_messages(&tx, Table::Outbox, vec![advance.event.message_id]).await?.is_empty() {
        insert_events(&tx, vec![advance.event.clone()]).await?;
    }
    Ok(true)
}
