//! Deletes finished rows.

use super::{
    SeaOrmStore,
    archive::{self, Archive},
    conflict::retried,
    deletions, effects, list, records,
};
use crate::{
    sql::{
        lists::one_of,
        template::{Param, Params},
    },
    store::convert::store_error,
};
use outbox_core::{
    StoreError,
    spi::{Purge, PurgeReport, PurgeTarget, StoreErrorKind, delivery::Table},
};
use sea_orm::{ConnectionTrait, DbErr, QueryResult, TryGetable};
use std::sync::atomic::Ordering::Relaxed;

/// Returns the statements that find and delete rows, by their ids or keys. They check the status: age alone doesn't prove
/// that a row is finished.
fn old_rows(target: PurgeTarget) -> (&'static str, &'static str) {
    match target {
        PurgeTarget::Dispatched => (
            "SELECT id FROM {outbox} WHERE finished_at < :before AND (status = 'dispatched' OR error_class = 'too-late'):only
             ORDER BY finished_at LIMIT :limit",
            "{delete outbox} FROM {with_ids outbox}",
        ),
        PurgeTarget::Resolved => (
            // A dead letter is kept as long as its replay, because its message id must stay taken.
            // PostgreSQL would turn NOT EXISTS into a join that reads the whole table.
            "SELECT d.id FROM {outbox} AS d WHERE d.resolved_at < :before AND d.status = 'dead' AND (
                SELECT r.id FROM {outbox} AS r
                 WHERE r.message_id = d.message_id AND r.event_type = d.event_type AND r.resolved_at IS NULL LIMIT 1) IS NULL:only
             ORDER BY d.resolved_at LIMIT :limit",
            "{delete outbox} FROM {with_ids outbox}",
        ),
        PurgeTarget::History => (
            "SELECT a.id FROM {attempts} AS a WHERE a.failed_at < :before AND NOT EXISTS (
                SELECT 1 FROM {outbox} AS o
                 WHERE o.id = a.outbox_id
                   AND (o.finished_at IS NULL OR (o.status = 'dead' AND o.resolved_at IS NULL)))
             ORDER BY a.failed_at LIMIT :limit",
            "{delete attempts} FROM {with_ids attempts}",
        ),
        PurgeTarget::Keys => (
            "SELECT ordering_key FROM {keys} WHERE locked_at < :before ORDER BY locked_at LIMIT :limit",
            "{delete keys} FROM {with_keys keys}",
        ),
    }
}

/// One purge runs at a time.
const LOCK: &str = "SELECT name FROM {control} WHERE kind = 'lock' AND name = 'purge'{skip_locked}";

/// The payloads of one call of the archive.
const MAX_BYTES: i64 = 8 * 1024 * 1024;

const SIZES: &str = "SELECT o.id, o.payload_bytes FROM {outbox} AS o{by_id} WHERE o.id {ids} ORDER BY o.id";

/// Purges all tables of a target, up to the limit.
pub(super) async fn all(store: &SeaOrmStore, request: &Purge) -> Result<PurgeReport, StoreError> {
    let mut report = of_table(store, request).await?;
    if let Some(rest) = rest(request, report.rows).filter(|_| !report.busy) {
        report.rows += of_table(&store.of(Table::Deliveries), &rest).await?.rows;
    }
    if let Some(rest) =
        rest(request, report.rows).filter(|rest| !report.busy && rest.target == PurgeTarget::History)
    {
        report.rows += retried(|| async { effects::purge(store, &rest).await.map_err(failed) }).await?;
    }
    let has_records = request.target == PurgeTarget::History && store.keeps_records.load(Relaxed);
    if has_records
        && !report.busy
        && let Some(rest) = rest(request, report.rows)
    {
        report.rows += retried(|| async { records::purge(store, &rest).await.map_err(failed) }).await?;
    }
    Ok(report)
}

async fn of_table(store: &SeaOrmStore, request: &Purge) -> Result<PurgeReport, StoreError> {
    match store.archive.as_deref().filter(|_| archive::covers(request.target)) {
        Some(function) => Box::pin(archive_and_purge(store, function, request)).await,
        None => retried(|| purge(store, request, None)).await,
    }
}

/// Deletes old rows of one table after the archive has stored them.
async fn archive_and_purge(
    store: &SeaOrmStore,
    archive: &Archive,
    request: &Purge,
) -> Result<PurgeReport, StoreError> {
    archive::require(store).await?;
    let mut report = PurgeReport::default();
    for ids in parts(store, request).await.map_err(failed)? {
        let rows = list::whole(store, &ids).await?;
        if rows.is_empty() {
            continue; // Another purge was faster.
        }
        archive(rows).await.map_err(|error| {
            StoreError::new(StoreErrorKind::Other, "the archive has failed, so its rows were not purged")
                .with_source(error)
        })?;
        report.rows += retried(|| purge(store, request, Some(&ids))).await?.rows;
    }
    Ok(report)
}

/// The ids of the old rows, for each call.
async fn parts(store: &SeaOrmStore, purge: &Purge) -> Result<Vec<Vec<i64>>, DbErr> {
    let (mut parts, old) = (Vec::new(), old_ids(store, purge).await?);
    for ids in old.chunks(1_000) {
        let sizes = store
            .search(SIZES, &Params::default().with("ids", store.dialect.ids(ids.iter().copied())))
            .await?;
        let read = |row: &QueryResult| {
            Ok::<_, DbErr>((row.try_get("", "id")?, row.try_get::<i32>("", "payload_bytes")?))
        };
        let (mut part, mut bytes) = (Vec::new(), 0);
        for row in &sizes {
            let (id, size) = read(row)?;
            part.push(id);
            bytes += i64::from(size);
            if bytes >= MAX_BYTES {
                parts.push(std::mem::take(&mut part));
                bytes = 0;
            }
        }
        parts.extend(Some(part).filter(|part| !part.is_empty()));
    }
    Ok(parts)
}

fn params(store: &SeaOrmStore, purge: &Purge, only: Option<&[i64]>) -> Params {
    let only = only.map_or(Param::Sql(""), |ids| {
        Param::Each(
            " AND id {ids}",
            vec![Params::default().with("ids", store.dialect.ids(ids.iter().copied()))],
        )
    });
    Params::default()
        .with("before", store.earlier(purge.older_than))
        .with("limit", i64::from(purge.limit))
        .with("only", only)
}

/// The rows that a purge would delete now.
async fn old_ids(store: &SeaOrmStore, purge: &Purge) -> Result<Vec<i64>, DbErr> {
    first_column(&store.search(old_rows(purge.target).0, &params(store, purge, None)).await?)
}

/// Deletes old rows of one table. With `archived`, only those, and without waiting for other purges, which would archive them again.
async fn purge(
    store: &SeaOrmStore,
    purge: &Purge,
    archived: Option<&[i64]>,
) -> Result<PurgeReport, StoreError> {
    let ((find, delete), params) = (old_rows(purge.target), params(store, purge, archived));
    let purged: Result<Option<PurgeReport>, DbErr> = async {
        let tx = store.begin().await?;
        if archived.is_none() && tx.query_one_raw(store.statement(LOCK, &params)).await?.is_none() {
            tx.rollback().await?;
            return Ok(Some(PurgeReport { rows: 0, busy: true }));
        }
        // A transaction that skips locked rows waits for no other, so it can't deadlock.
        let found = tx.query_all_raw(store.statement(&format!("{find}{{skip_locked}}"), &params)).await?;
        let loses_events = !found.is_empty() && archived.is_none() && archive::covers(purge.target);
        if loses_events && archive::is_required(store, &tx).await? {
            tx.rollback().await?;
            return Ok(None);
        }
        let mut rows = 0;
        if !found.is_empty() {
            let params = if purge.target == PurgeTarget::Keys {
                let keys = first_column::<String>(&found)?;
                Params::default().with("keys", one_of(keys))
            } else {
                Params::default().with("ids", store.dialect.ids(first_column::<i64>(&found)?.into_iter()))
            };
            rows = store.execute(&tx, delete, &params).await?;
            if purge.target == PurgeTarget::Dispatched && store.names.table == Table::Outbox {
                deletions::with_purge(store, &tx, store.earlier(purge.older_than)).await?;
            }
        }
        tx.commit().await?;
        Ok(Some(PurgeReport { rows, busy: false }))
    }
    .await;
    purged.map_err(failed)?.ok_or_else(archive::refusal)
}

fn failed(error: DbErr) -> StoreError {
    store_error("purge finished rows", error)
}

/// What is left of a purge for the next table, after it has found so many rows.
fn rest(purge: &Purge, found: u64) -> Option<Purge> {
    let limit = purge.limit.saturating_sub(u32::try_from(found).unwrap_or(u32::MAX));
    (limit > 0 && purge.target != PurgeTarget::Keys).then_some(Purge { limit, ..*purge })
}

fn first_column<T: TryGetable>(rows: &[QueryResult]) -> Result<Vec<T>, DbErr> {
    rows.iter().map(|row| row.try_get_by_index(0)).collect()
}

impl SeaOrmStore {
    /// Counts the rows that this purge would delete, up to its limit. Deletes nothing.
    ///
    /// # Errors
    ///
    /// The database's error.
    pub async fn purgeable(&self, purge: &Purge) -> Result<u64, StoreError> {
        let store = self.at(purge.now);
        let mut found = store.count_old(purge).await?;
        if let Some(rest) = rest(purge, found) {
            found += store.of(Table::Deliveries).count_old(&rest).await?;
        }
        if let Some(rest) = rest(purge, found).filter(|rest| rest.target == PurgeTarget::History) {
            found += effects::old(&store, &rest).await.map_err(failed)?.len() as u64;
        }
        Ok(found)
    }

    async fn count_old(&self, purge: &Purge) -> Result<u64, StoreError> {
        let ((find, _), params) = (old_rows(purge.target), params(self, purge, None));
        let sql = format!("SELECT COUNT(*) AS n FROM ({find}) AS finished");
        let counted = self.db.query_one_raw(self.statement(&sql, &params)).await;
        let counted = counted.and_then(|row| row.map_or(Ok(0), |row| row.try_get::<i64>("", "n")));
        let counted = counted.map_err(|error| store_error("count finished rows", error))?;
        Ok(u64::try_from(counted).unwrap_or(0))
    }
}
