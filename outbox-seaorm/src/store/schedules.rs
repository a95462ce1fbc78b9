//! Stores the occurrences of recurring events. Each schedule has its cursor in a row of `outbox_control`.

use super::{SeaOrmStore, control::compare_and_set};
use crate::{save::insert::insert_once, sql::template::Params};
use outbox_core::spi::{ScheduleAdvance, ScheduleCursors};
use sea_orm::{ConnectionTrait, DbErr};

const CURSORS: &str = "SELECT name, {text value} AS value FROM {control} WHERE kind = 'schedule'";

const DELETE_OUTDATED: &str =
    "DELETE FROM {outbox} WHERE message_id = :message_id AND claims = 0 AND status = 'pending'";

/// One statement reads both tables, because a hand-over moves the work from one to the other.
const UNFINISHED: &str =
    "SELECT{by_message o} o.id FROM {outbox} AS o WHERE o.message_id = :message_id AND o.status IN ('pending', 'claimed')
     UNION ALL
    SELECT{deliveries_by_message d} d.id FROM {deliveries} AS d
     WHERE d.message_id = :message_id AND d.status IN ('pending', 'claimed')";

pub(super) async fn cursors(store: &SeaOrmStore) -> Result<ScheduleCursors, DbErr> {
    let rows = store.db.query_all_raw(store.statement(CURSORS, &Params::default())).await?;
    rows.iter().map(|row| Ok((row.try_get("", "name")?, row.try_get("", "value")?))).collect()
}

pub(super) async fn advance(store: &SeaOrmStore, advance: &ScheduleAdvance<'_>) -> Result<bool, DbErr> {
    if let Some(previous) = advance.follows {
        let params = Params::default().with("message_id", previous.as_uuid());
        if !store.search(UNFINISHED, &params).await?.is_empty() {
            return Ok(false);
        }
    }
    let tx = store.begin().await?;
    if !compare_and_set(store, &tx, ("schedule", advance.name), advance.from, advance.to).await? {
        tx.rollback().await?;
        return Ok(false);
    }
    if let Some(outdated) = advance.replaces {
        store
            .execute(&tx, DELETE_OUTDATED, &Params::default().with("message_id", outdated.as_uuid()))
            .await?;
    }
    insert_once(&tx, store.names.names(), advance.event).await?;
    tx.commit().await?;
    Ok(true)
}
