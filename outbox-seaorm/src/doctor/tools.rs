//! Lets the console and the command line work with the store.

use super::{Diagnosis, DoctorOptions, examine};
use crate::{
    sql::template::Params,
    store::{
        SeaOrmStore,
        control::{archive, backfills, registry, submissions},
        convert::store_error,
        operators::signals::signals,
        pacing, unhandled,
        upkeep::ahead,
    },
};
use async_trait::async_trait;
use chrono::{DateTime, Utc};
use outbox_core::{
    Archive, ErrorClass, EventName, MessageId, OutboxTools, RowId, StoreError,
    operate::{BackfillBacklog, BackfillRun, EventSignals, ListRequest, OperateError, Purge, Signals},
    spi::{
        delivery::Table,
        doctor::{ExpiredLease, UnhandledEvents},
    },
};
use sea_orm::{DbErr, QueryResult};
use std::time::Duration;

const UNAVAILABLE: &str = "SELECT f.last_error FROM {outbox} AS f
         WHERE {failing f} AND f.error_class = :class AND f.event_type = :event_type AND f.event_version = :event_version
         {by_failing_index f} LIMIT 1";

/// Selects the rows of one event type whose lease has expired. It scans only the oldest rows, because those are claimed
/// first.
const EXPIRED: &str = "SELECT id, claimed_by, lease_expires_at
          FROM (SELECT id, claimed_by, lease_expires_at FROM {outbox} {live_index}
                 WHERE finished_at IS NULL AND event_type = :event_type AND event_version = :event_version
                 LIMIT :rows) AS oldest
         WHERE lease_expires_at <= :before
         LIMIT :limit";

#[async_trait]
impl OutboxTools for SeaOrmStore {
    async fn purgeable(&self, purge: &Purge) -> Result<u64, StoreError> {
        self.count_purgeable(purge).await
    }

    async fn forget_program(&self, program: &str) -> Result<bool, OperateError> {
        registry::forget_program(self, program).await
    }

    async fn unhandled_events(&self) -> Result<Vec<UnhandledEvents>, StoreError> {
        unhandled::count(self).await.map_err(|error| store_error("count the events without a handler", error))
    }

    fn archived_to(mut self, archive: Archive) -> Self {
        self.archive = Some(archive);
        self
    }

    async fn end_archive(&self) -> Result<(), StoreError> {
        archive::end(self).await
    }

    async fn examine(&self, options: &DoctorOptions) -> Result<Diagnosis, StoreError> {
        examine(self, options).await
    }

    async fn signals_up_to(&self, limit: u32) -> Result<Signals, StoreError> {
        signals(self, limit).await
    }

    async fn unavailable_error(&self, stored: &EventName) -> Result<Option<String>, StoreError> {
        let params = Params::default().with("class", ErrorClass::Unavailable.as_str());
        Ok(of_event(self, stored, UNAVAILABLE, params, |_, row| row.try_get("", "last_error")).await?.pop())
    }

    async fn expired_leases(
        &self,
        stored: &EventName,
        at: DateTime<Utc>,
    ) -> Result<Vec<ExpiredLease>, StoreError> {
        let params = Params::default()
            .with("rows", i64::from(EventSignals::MAX_COUNTED))
            .with("before", self.dialect.time(at))
            .with("limit", i64::from(ListRequest::MAX_LIMIT));
        let read = |table: Table, row: &QueryResult| {
            Ok(ExpiredLease {
                id: table.id(RowId(row.try_get("", "id")?)),
                relay: row.try_get("", "claimed_by")?,
                expired: row.try_get("", "lease_expires_at")?,
            })
        };
        of_event(self, stored, EXPIRED, params, read).await
    }

    async fn stored_ahead(&self) -> Result<Vec<RowId>, StoreError> {
        ahead::find(self).await.map_err(|error| store_error("read due times", error))
    }

    async fn start_backfill(&self, name: &str, by: &str) -> Result<BackfillRun, OperateError> {
        backfills::start_announced(self, name, by).await
    }

    async fn cancel_backfill(&self, name: &str, by: &str) -> Result<BackfillRun, OperateError> {
        backfills::cancel(self, name, by).await
    }

    async fn backfill_backlog(&self, run: MessageId) -> Result<BackfillBacklog, StoreError> {
        pacing::of_run(self, run).await.map_err(|error| store_error("count the events of a backfill", error))
    }

    async fn begin_submission(&self, id: MessageId, retention: Duration) -> Result<bool, StoreError> {
        submissions::begin(self, id, retention).await.map_err(|error| store_error("record the form", error))
    }

    async fn end_submission(&self, id: MessageId, result: Option<&str>) -> Result<(), StoreError> {
        submissions::end(self, id, result)
            .await
            .map_err(|error| store_error("record the result of the form", error))
    }

    async fn submission_result(&self, id: MessageId) -> Result<Option<String>, StoreError> {
        submissions::result(self, id).await.map_err(|error| store_error("read the result of the form", error))
    }
}

/// Runs a query for one stored event name on its table, the outbox or the deliveries, and converts each row with
/// `read`.
async fn of_event<T>(
    store: &SeaOrmStore,
    stored: &EventName,
    sql: &str,
    params: Params,
    read: fn(Table, &QueryResult) -> Result<T, DbErr>,
) -> Result<Vec<T>, StoreError> {
    let table = Table::of_events(std::slice::from_ref(stored));
    let params = params.with("event_type", &*stored.name).with("event_version", i32::from(stored.version));
    let rows = store.of(table).search(sql, &params).await;
    let rows = rows.and_then(|rows| rows.iter().map(|row| read(table, row)).collect());
    rows.map_err(|error| store_error("read rows", error))
}
