//! Deduplicates received events with records in the inbox, for outboxes that delete rows immediately after their
//! dispatch.

use super::SeaOrmStore;
use crate::{
    connection::GuardedTransaction,
    sql::{
        lists::{one_of, statement_parts},
        template::{Param, Params},
    },
};
use chrono::{DateTime, Utc};
use outbox_core::{Envelope, MessageId, consume::Records, operate::Purge};
use sea_orm::{ConnectionTrait, DbErr, QueryResult};
use uuid::Uuid;

const CONSUMER: &str = "outbox.received";

const STORED: &str = "SELECT message_id FROM {inbox} WHERE consumer = :consumer AND message_id IN (:ids)";
const ADD: &str = "INSERT INTO {inbox} (consumer, message_id) VALUES :rows";
const OLD: &str = "SELECT message_id, consumed_at FROM {inbox}
    WHERE consumed_at >= :from AND consumed_at < :before AND consumer = :consumer
    ORDER BY consumed_at LIMIT :limit";
const DELETE: &str = "DELETE FROM {inbox} WHERE consumer = :consumer AND message_id IN (:ids)";

/// Maximum number of ids in one statement. MariaDB turns a list of 1,000 into a join.
pub(super) const MAX_IDS: usize = 750;

/// Records received events in the inbox, and returns the events that are new. Fails with a unique violation if a
/// concurrent transaction has recorded one of them.
pub(super) async fn add(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    events: &[Envelope],
) -> Result<Vec<Envelope>, DbErr> {
    let mut records = Records::default();
    for ids in Records::ids_of(events).chunks(MAX_IDS) {
        records.stored.extend(ids_in(&tx.query_all_raw(store.statement(STORED, &with_ids(ids))).await?)?);
    }
    let (new, records) = records.without_copies(events);
    for part in statement_parts(&records) {
        let rows = part.iter().map(|id| vec![CONSUMER.into(), id.as_uuid().into()]).collect();
        store.execute(tx, ADD, &Params::default().with("rows", Param::Rows(rows))).await?;
    }
    Ok(new)
}

/// Deletes old records from the time `from` on, and returns their times.
pub(super) async fn purge(
    store: &SeaOrmStore,
    purge: &Purge,
    from: DateTime<Utc>,
) -> Result<Vec<DateTime<Utc>>, DbErr> {
    let params = Params::default()
        .with("from", store.dialect.time(from))
        .with("before", store.earlier(purge.older_than))
        .with("consumer", CONSUMER)
        .with("limit", i64::from(purge.limit));
    let old = store.search(OLD, &params).await?;
    for ids in ids_in(&old)?.chunks(MAX_IDS) {
        store.write(DELETE, &with_ids(ids), true).await?;
    }
    old.iter().map(|row| row.try_get("", "consumed_at")).collect()
}

fn with_ids(ids: &[MessageId]) -> Params {
    Params::default().with("consumer", CONSUMER).with("ids", one_of(ids.iter().map(|id| id.as_uuid())))
}

fn ids_in(rows: &[QueryResult]) -> Result<Vec<MessageId>, DbErr> {
    rows.iter().map(|row| row.try_get_by_index::<Uuid>(0).map(MessageId::from)).collect()
}
