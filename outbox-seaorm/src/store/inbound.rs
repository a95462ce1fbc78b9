//! Stores messages that a consumer has received.

use super::{
    SeaOrmStore,
    conflict::retried,
    control::compare_and_set,
    convert::store_error,
    records::{self, MAX_IDS},
    unhandled,
};
use crate::{
    connection::GuardedTransaction,
    save::{
        SaveError,
        insert::{KeyLocks, insert},
    },
    sql::{Fault, control_kind::ControlKind, fault, is_stored_already, lists::one_of, template::Params},
};
use async_trait::async_trait;
use outbox_core::{
    Envelope, EventName, MessageId, StoreError, StoreErrorKind,
    consume::{InboundStore, KnownEvents, PositionChange, Positions},
    spi::delivery::Table,
};
use sea_orm::{ConnectionTrait, DbErr, QueryResult};
use std::{borrow::Cow, collections::BTreeMap, sync::atomic::Ordering::Relaxed};

const POSITIONS: &str = "SELECT name, {text value} AS value FROM {control} WHERE kind = {kind position}";

const DELETED: &str = "SELECT name FROM {control} WHERE kind = {kind deleted}";

const KNOWN: &str = "SELECT id, message_id, event_type, ordering_key, {text headers} AS headers,
        status = 'dispatched' AND resolved_at IS NOT NULL AND handler_progress IS NULL AS awaits_copy
      FROM {outbox} WHERE message_id IN (:ids)";

/// Bytes of a statement that are reserved for a row's headers and other columns, besides its payload.
const ROW_OVERHEAD_BYTES: usize = 128 * 1024;

const UNFINISHED: &str = "SELECT
        (SELECT COUNT(*) FROM (SELECT id FROM {outbox} WHERE finished_at IS NULL{live_order} LIMIT :limit) AS events)
      + (SELECT COUNT(*) FROM (SELECT id FROM {deliveries} WHERE finished_at IS NULL{live_order} LIMIT :limit) AS queued) AS n";

const UNFINISHED_OF: &str = "SELECT COUNT(*) AS n FROM (SELECT id FROM {outbox} {live_index}
     WHERE finished_at IS NULL AND event_type = :event_type AND event_version = :event_version LIMIT :limit) AS events";

#[async_trait]
impl InboundStore for SeaOrmStore {
    async fn store_received(
        &self,
        subscription: &str,
        events: &[Envelope],
        positions: &PositionChange,
    ) -> Result<Option<u64>, StoreError> {
        let failed = |error| failed(error, self.keeps_records.load(Relaxed));
        retried(|| async { self.store_once(subscription, events, positions).await.map_err(failed) }).await
    }

    fn keep_records(&self) {
        self.keeps_records.store(true, Relaxed);
    }

    async fn positions(&self, subscription: &str) -> Result<Positions, StoreError> {
        let rows = self.db.query_all_raw(self.statement(POSITIONS, &Params::default())).await;
        let positions = rows.and_then(|rows| read(&rows, subscription));
        positions.map_err(|error| store_error("read the positions of a consumer", error))
    }

    async fn position_names(&self) -> Result<Vec<String>, StoreError> {
        let rows = self.db.query_all_raw(self.statement(POSITIONS, &Params::default())).await;
        let names = rows.and_then(|rows| rows.iter().map(|row| row.try_get("", "name")).collect());
        names.map_err(|error| store_error("read the positions of consumers", error))
    }

    async fn has_purged(&self) -> Result<bool, StoreError> {
        let row = self.db.query_one_raw(self.statement(DELETED, &Params::default())).await;
        row.map(|row| row.is_some()).map_err(|error| store_error("read whether rows were deleted", error))
    }

    async fn max_payload_bytes(&self) -> Result<usize, StoreError> {
        let Some(sql) = self.dialect.max_statement_bytes else { return Ok(usize::MAX) };
        let row = self.db.query_one_raw(self.statement(sql, &Params::default())).await;
        let bytes = row.and_then(|row| row.map_or(Ok(i64::MAX), |row| row.try_get_by_index(0)));
        let bytes = bytes.map_err(|error| store_error("read the size limit of statements", error))?;
        Ok(usize::try_from(bytes).unwrap_or(usize::MAX).saturating_sub(ROW_OVERHEAD_BYTES))
    }

    async fn unfinished_of(&self, stored: &EventName, limit: u32) -> Result<u32, StoreError> {
        let table = Table::of_events(std::slice::from_ref(stored));
        let params = Params::default()
            .with("event_type", &*stored.name)
            .with("event_version", i32::from(stored.version));
        let rows = self.of(table).search(UNFINISHED_OF, &params.with("limit", i64::from(limit))).await;
        let rows = rows.and_then(|rows| rows.first().map_or(Ok(0), |row| row.try_get::<i64>("", "n")));
        let rows = rows.map_err(|error| store_error("count unfinished rows", error))?;
        Ok(u32::try_from(rows).unwrap_or(limit).min(limit))
    }

    async fn unfinished(&self, limit: u32) -> Result<u32, StoreError> {
        let count = async {
            let params = Params::default().with("limit", i64::from(limit));
            self.search(UNFINISHED, &params).await?.first().map_or(Ok(0), |row| row.try_get::<i64>("", "n"))
        };
        let count = count.await.map_err(|error| store_error("count unfinished rows", error))?;
        Ok(u32::try_from(count).unwrap_or(limit).min(limit))
    }
}

impl SeaOrmStore {
    async fn store_once(
        &self,
        subscription: &str,
        events: &[Envelope],
        positions: &PositionChange,
    ) -> Result<Option<u64>, SaveError> {
        // The transaction's planner settings keep the lookup of many ids from scanning the whole table.
        let tx = self.begin().await?;
        let tables = self.names.names();
        if !self.move_positions(&tx, subscription, positions).await? {
            tx.rollback().await?;
            return Ok(None);
        }
        let mut events = Cow::Borrowed(events);
        if self.keeps_records.load(Relaxed) {
            events = records::add(self, &tx, &events).await.map_err(SaveError::of_outbox)?.into();
        }
        let (known, replaceable) = self.known(&tx, &events).await.map_err(SaveError::of_outbox)?;
        let new = known.without_copies(&events);
        if !new.is_empty() {
            let replaced =
                new.iter().filter_map(|event| replaceable.get(&event.message_id)).copied().collect();
            unhandled::delete(self, &tx, replaced).await.map_err(SaveError::of_outbox)?;
            insert(&tx, tables, &new, KeyLocks::All).await?;
            unhandled::finish(self, &tx, &new).await.map_err(SaveError::of_outbox)?;
        }
        tx.commit().await?;
        Ok(Some(new.iter().filter(|event| !event.is_unhandled()).count() as u64))
    }

    /// Reads the stored rows that these received events could duplicate. Also returns the ids of those that a copy replaces.
    async fn known(
        &self,
        tx: &GuardedTransaction,
        events: &[Envelope],
    ) -> Result<(KnownEvents, BTreeMap<MessageId, i64>), DbErr> {
        let mut replaceable = BTreeMap::new();
        let mut known = KnownEvents::default();
        for ids in KnownEvents::ids_of(events).chunks(MAX_IDS) {
            let ids = one_of(ids.iter().map(|id| id.as_uuid()));
            for row in tx.query_all_raw(self.statement(KNOWN, &Params::default().with("ids", ids))).await? {
                let id: uuid::Uuid = row.try_get("", "message_id")?;
                let headers: String = row.try_get("", "headers")?;
                let name: String = row.try_get("", "event_type")?;
                let key: Option<String> = row.try_get("", "ordering_key")?;
                known.add(
                    id.into(),
                    &name,
                    key.as_deref(),
                    &serde_json::from_str(&headers).unwrap_or_default(),
                );
                if row.try_get("", "awaits_copy")? {
                    known.allow_copy(id.into());
                    replaceable.insert(id.into(), row.try_get("", "id")?);
                }
            }
        }
        Ok((known, replaceable))
    }

    /// Advances a subscription's partition offsets by compare-and-set. Returns `false` if a stored offset wasn't the
    /// expected one.
    async fn move_positions(
        &self,
        tx: &GuardedTransaction,
        subscription: &str,
        positions: &PositionChange,
    ) -> Result<bool, DbErr> {
        for (partition, next) in &positions.to {
            let name = format!("{subscription}/{partition}");
            let last = positions.from.get(partition).map(u64::to_string);
            if !compare_and_set(self, tx, (ControlKind::Position, &name), last.as_deref(), &next.to_string())
                .await?
            {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

fn read(rows: &[QueryResult], subscription: &str) -> Result<Positions, DbErr> {
    let mut positions = Positions::new();
    for row in rows {
        let name: String = row.try_get("", "name")?;
        let next: String = row.try_get("", "value")?;
        let partition = name.strip_prefix(subscription).and_then(|rest| rest.strip_prefix('/'));
        positions.extend(partition.map(str::to_owned).zip(next.parse().ok()));
    }
    Ok(positions)
}

fn failed(error: SaveError, keeps_records: bool) -> StoreError {
    match DbErr::from(error) {
        // Another instance has just stored a copy. The next attempt finds it.
        error if is_stored_already(&error) || (keeps_records && fault(&error) == Fault::Duplicate) => {
            StoreError::new(StoreErrorKind::Conflict, "a copy of a received message was stored")
                .with_source(error)
        }
        error => store_error("store received messages", error),
    }
}
