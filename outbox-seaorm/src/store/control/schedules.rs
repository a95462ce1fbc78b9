//! Stores the occurrences of recurring events. Each schedule has its cursor in a row of `outbox_control`.

use super::compare_and_set;
use crate::{
    save::insert::insert_once,
    sql::{control_kind::ControlKind, lists::one_of, template::Params},
    store::SeaOrmStore,
};
use outbox_core::{
    EventName, MessageId, RowId,
    spi::{ScheduleAdvance, ScheduleCursors, UnfinishedRow},
};
use sea_orm::{ConnectionTrait, DbErr, QueryResult};
use uuid::Uuid;

const CURSORS: &str = "SELECT name, {text value} AS value FROM {control} WHERE kind = {kind schedule}";

const DELETE_OUTDATED: &str =
    "DELETE FROM {outbox} WHERE message_id = :message_id AND claims = 0 AND status = 'pending'";

/// One statement reads both tables, because a hand-over moves the work from one to the other.
const UNFINISHED: &str =
    "SELECT{by_message o} o.id, o.message_id, o.event_type, {bigint o.event_version} AS version FROM {outbox} AS o
     WHERE o.message_id IN (:messages) AND o.status IN ('pending', 'claimed')
     UNION ALL
    SELECT{deliveries_by_message d} -d.id, d.message_id, d.event_type, {bigint d.event_version} FROM {deliveries} AS d
     WHERE d.message_id IN (:messages) AND d.status IN ('pending', 'claimed')";

pub(in crate::store) async fn cursors(store: &SeaOrmStore) -> Result<ScheduleCursors, DbErr> {
    let rows = store.db.query_all_raw(store.statement(CURSORS, &Params::default())).await?;
    rows.iter().map(|row| Ok((row.try_get("", "name")?, row.try_get("", "value")?))).collect()
}

pub(in crate::store) async fn unfinished_rows(
    store: &SeaOrmStore,
    messages: &[MessageId],
) -> Result<Vec<UnfinishedRow>, DbErr> {
    let read = |row: &QueryResult| {
        let version = u16::try_from(row.try_get::<i64>("", "version")?).unwrap_or_default();
        Ok(UnfinishedRow {
            id: RowId(row.try_get("", "id")?),
            message: row.try_get::<Uuid>("", "message_id")?.into(),
            event: EventName::stored(row.try_get::<String>("", "event_type")?, version),
        })
    };
    let params = Params::default().with("messages", one_of(messages.iter().map(|id| id.as_uuid())));
    store.search(UNFINISHED, &params).await?.iter().map(read).collect()
}

pub(in crate::store) async fn advance(
    store: &SeaOrmStore,
    advance: &ScheduleAdvance<'_>,
) -> Result<bool, DbErr> {
    if let Some(previous) = advance.follows
        && !unfinished_rows(store, &[previous]).await?.is_empty()
    {
        return Ok(false);
    }
    let tx = store.begin().await?;
    if !compare_and_set(store, &tx, (ControlKind::Schedule, advance.name), advance.from, advance.to).await? {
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
