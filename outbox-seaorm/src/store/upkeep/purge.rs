//! Deletes finished rows.

use crate::{
    connection::canceller,
    save::schedule::CANCELLED,
    sql::{
        lists::one_of,
        template::{Param, Params},
    },
    store::{
        SeaOrmStore,
        clock::clock,
        conflict::retried,
        control::{archive, deletions, jobs},
        convert::store_error,
        finishing::effects,
        operators::list,
        records,
    },
};
use chrono::{DateTime, Utc};
use outbox_core::{
    Archive, StoreError,
    operate::{Purge, PurgeReport, PurgeTarget},
    spi::{PurgeCursor, PurgePart, STORE_TIMEOUT, delivery::Table, with_time_limit},
};
use sea_orm::{ConnectionTrait, DbErr, QueryResult, TryGetable};
use std::sync::atomic::Ordering::Relaxed;

/// Returns the statements that find and delete rows, by their ids or keys. They check the status: age alone doesn't prove
/// that a row is finished. An event that was cancelled or skipped before its due time is kept from that time on, because
/// `append_once` would store it again.
fn old_rows(target: PurgeTarget) -> (&'static str, &'static str) {
    match target {
        PurgeTarget::Dispatched => (
            "SELECT id, finished_at AS old_since FROM {outbox}:index
             WHERE finished_at >= :from AND finished_at < :before AND (status = 'dispatched' OR error_class = 'too-late'
                OR (error_class = 'skipped' AND last_error = :cancelled AND available_at < :before)):only:and_lock
             ORDER BY :order LIMIT :limit",
            "{delete outbox} FROM {with_ids outbox}",
        ),
        PurgeTarget::Resolved => (
            // A dead letter is kept as long as its replay, because its message id must stay taken.
            // PostgreSQL would turn NOT EXISTS into a join that reads the whole table.
            "SELECT d.id, d.resolved_at AS old_since FROM {outbox} AS d:index
             WHERE d.resolved_at >= :from AND d.resolved_at < :before AND d.status = 'dead'
               AND (d.claims > 0 OR d.available_at < :before) AND (
                SELECT{by_message r} r.id FROM {outbox} AS r
                 WHERE r.message_id = d.message_id AND r.event_type = d.event_type AND r.resolved_at IS NULL LIMIT 1) IS NULL:only:and_lock
             ORDER BY :order LIMIT :limit",
            "{delete outbox} FROM {with_ids outbox}",
        ),
        PurgeTarget::History => (
            "SELECT a.id, a.failed_at AS old_since FROM {attempts} AS a
             WHERE a.failed_at >= :from AND a.failed_at < :before AND NOT EXISTS (
                SELECT 1 FROM {outbox} AS o
                 WHERE o.id = a.outbox_id
                   AND (o.finished_at IS NULL OR (o.status = 'dead' AND o.resolved_at IS NULL)))
             ORDER BY a.failed_at LIMIT :limit",
            "{delete attempts} FROM {with_ids attempts}",
        ),
        PurgeTarget::Keys => (
            "SELECT ordering_key, locked_at AS old_since FROM {keys}
             WHERE locked_at >= :from AND locked_at < :before:and_lock ORDER BY locked_at LIMIT :limit",
            "{delete keys} FROM {with_keys keys}",
        ),
    }
}

/// Returns the condition and the ending with which the query of [`old_rows`] locks its rows, and skips locked ones.
fn locks(target: PurgeTarget) -> (&'static str, &'static str) {
    match target {
        PurgeTarget::Dispatched => ("{and_lock_row outbox}", "{lock_scanned}"),
        PurgeTarget::Resolved => ("{and_lock_row d}", "{lock_scanned}"),
        PurgeTarget::Keys => ("{and_lock_key}", "{lock_scanned}"),
        // No save writes to the history.
        PurgeTarget::History => ("", "{skip_locked}"),
    }
}

/// Takes the purge lock, or returns no row if it is held. Only one purge runs at a time.
const LOCK: &str = "SELECT name FROM {control} WHERE kind = {kind lock} AND name = 'purge'{skip_locked}";

const SIZES: &str = "SELECT o.id, o.payload_bytes FROM {outbox} AS o{by_id} WHERE o.id {ids} ORDER BY o.id";

/// The rows of one table that a statement of a purge selects.
#[derive(Clone, Copy)]
enum Batch<'a> {
    /// The oldest rows, from this time on.
    From(DateTime<Utc>),
    /// The rows that the archive has stored.
    Archived(&'a [i64]),
}

/// Deletes old rows of the requested kind from each table that holds such rows, up to the request's limit.
pub(in crate::store) async fn all(
    store: &SeaOrmStore,
    request: &Purge,
    cursor: &mut PurgeCursor,
) -> Result<PurgeReport, StoreError> {
    let Some(archive) = &store.archive else { return without_archive(store, request, cursor).await };
    if !Archive::covers(request.target) {
        return with_time_limit(STORE_TIMEOUT, without_archive(store, request, cursor)).await;
    }
    cursor.begin(request, with_time_limit(STORE_TIMEOUT, now(store)).await?);
    let mut report = Box::pin(archive_and_purge(store, archive, request, cursor)).await?;
    if !report.busy
        && let Some(rest) = rest(request, report.rows)
    {
        let deliveries = store.of(Table::Deliveries);
        report.rows += Box::pin(archive_and_purge(&deliveries, archive, &rest, cursor)).await?.rows;
    }
    Ok(report)
}

async fn now(store: &SeaOrmStore) -> Result<DateTime<Utc>, StoreError> {
    clock(store).await.map_err(failed)
}

async fn without_archive(
    store: &SeaOrmStore,
    request: &Purge,
    cursor: &mut PurgeCursor,
) -> Result<PurgeReport, StoreError> {
    cursor.begin(request, now(store).await?);
    let mut report = purge_oldest(store, request, cursor).await?;
    if report.busy {
        return Ok(report);
    }
    if let Some(rest) = rest(request, report.rows) {
        report.rows += purge_oldest(&store.of(Table::Deliveries), &rest, cursor).await?.rows;
    }
    let rest = |rows| rest(request, rows).filter(|rest| rest.target == PurgeTarget::History);
    if let Some(rest) = rest(report.rows) {
        let from = cursor.position(PurgePart::Effects);
        let times = retried(|| async { effects::purge(store, &rest, from).await.map_err(failed) }).await?;
        cursor.advance(PurgePart::Effects, &times, rest.limit);
        report.rows += times.len() as u64;
    }
    if store.keeps_records.load(Relaxed)
        && let Some(rest) = rest(report.rows)
    {
        let from = cursor.position(PurgePart::Inbox);
        let times = retried(|| async { records::purge(store, &rest, from).await.map_err(failed) }).await?;
        cursor.advance(PurgePart::Inbox, &times, rest.limit);
        report.rows += times.len() as u64;
    }
    Ok(report)
}

async fn purge_oldest(
    store: &SeaOrmStore,
    request: &Purge,
    cursor: &mut PurgeCursor,
) -> Result<PurgeReport, StoreError> {
    let part = PurgePart::Of(store.names.table);
    let batch = Batch::From(cursor.position(part));
    let (report, times) = retried(|| purge(store, request, batch)).await?;
    if !report.busy {
        cursor.advance(part, &times, request.limit);
    }
    Ok(report)
}

/// Deletes old rows of one table, each batch after the archive has stored it. The database and the archive have
/// separate timeouts, so an error names the one that is slow.
async fn archive_and_purge(
    store: &SeaOrmStore,
    archive: &Archive,
    request: &Purge,
    cursor: &mut PurgeCursor,
) -> Result<PurgeReport, StoreError> {
    let part = PurgePart::Of(store.names.table);
    let params = params(store, request, Batch::From(cursor.position(part)), "");
    let find = async {
        archive::require(store).await?;
        let found = store.search(old_rows(request.target).0, &params).await.map_err(failed)?;
        let sizes = sizes_of(store, &found).await.map_err(failed)?;
        let busy = waits_for_catch_up(store, &store.db, request).await.map_err(failed)?;
        Ok((sizes, times_of(&found).map_err(failed)?, PurgeReport { rows: 0, busy }))
    };
    let (sizes, times, mut report) = with_time_limit(STORE_TIMEOUT, find).await?;
    let mut left = &sizes[..];
    while !left.is_empty() && !report.busy {
        let ids = archive.next_part(left);
        let rows = with_time_limit(STORE_TIMEOUT, list::rows_with_contents(store, &ids)).await?;
        // If no rows are left, another purge has deleted them.
        if rows.is_empty() || archive.store(rows, canceller(store.dialect.backend)).await? {
            let delete = retried(|| purge(store, request, Batch::Archived(&ids)));
            let (purged, _) = with_time_limit(STORE_TIMEOUT, delete).await?;
            report = PurgeReport { rows: report.rows + purged.rows, ..purged };
            left = &left[ids.len()..];
        }
    }
    if !report.busy {
        cursor.advance(part, &times, request.limit);
    }
    Ok(report)
}

/// Returns the id and payload size of each row that a purge has found.
async fn sizes_of(store: &SeaOrmStore, found: &[QueryResult]) -> Result<Vec<(i64, i32)>, DbErr> {
    let mut sizes = Vec::new();
    for ids in first_column::<i64>(found)?.chunks(1_000) {
        let params = Params::default().with("ids", store.dialect.ids(ids.iter().copied()));
        for row in store.search(SIZES, &params).await? {
            sizes.push((row.try_get("", "id")?, row.try_get("", "payload_bytes")?));
        }
    }
    Ok(sizes)
}

/// Whether the purge would delete events that a catch-up may still have to read.
async fn waits_for_catch_up(
    store: &SeaOrmStore,
    db: &impl ConnectionTrait,
    purge: &Purge,
) -> Result<bool, DbErr> {
    Ok(Archive::covers(purge.target) && store.names.table == Table::Outbox && jobs::any(store, db).await?)
}

fn params(store: &SeaOrmStore, purge: &Purge, batch: Batch<'_>, and_lock: &'static str) -> Params {
    let (from, only, index, order) = match batch {
        Batch::From(time) => (time, Param::Sql(""), "", "old_since"),
        // In the order of their times, the search for these rows would read all old ones.
        Batch::Archived(ids) => {
            let ids = Params::default().with("ids", store.dialect.ids(ids.iter().copied()));
            (DateTime::UNIX_EPOCH, Param::Each(" AND id {ids}", vec![ids]), "{by_id}", "id")
        }
    };
    Params::default()
        .with("from", store.dialect.time(from))
        .with("before", store.earlier(purge.older_than))
        .with("limit", i64::from(purge.limit))
        .with("cancelled", CANCELLED)
        .with("only", only)
        .with("index", Param::Sql(index))
        .with("order", Param::Sql(order))
        .with("and_lock", Param::Sql(and_lock))
}

/// Deletes old rows of one table, and also returns their times. For archived rows it waits for a concurrent purge, because
/// giving up would archive them again.
async fn purge(
    store: &SeaOrmStore,
    purge: &Purge,
    batch: Batch<'_>,
) -> Result<(PurgeReport, Vec<DateTime<Utc>>), StoreError> {
    let is_archived = matches!(batch, Batch::Archived(_));
    let (find, delete) = old_rows(purge.target);
    let (and_lock, ending) = locks(purge.target);
    let params = params(store, purge, batch, and_lock);
    let purged: Result<Option<_>, DbErr> = async {
        let tx = store.begin().await?;
        let lock = if is_archived { jobs::LOCK_PURGES } else { LOCK };
        if tx.query_one_raw(store.statement(lock, &params)).await?.is_none()
            || waits_for_catch_up(store, &tx, purge).await?
        {
            tx.rollback().await?;
            return Ok(Some((PurgeReport { rows: 0, busy: true }, Vec::new())));
        }
        // A transaction that skips locked rows waits for no other, so it can't deadlock.
        let found = store.scan_and_lock(&tx, &[find, ending].concat(), &params).await?;
        let loses_events = !found.is_empty() && !is_archived && Archive::covers(purge.target);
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
            if Archive::covers(purge.target) && store.names.table == Table::Outbox {
                let by = if purge.target == PurgeTarget::Dispatched { "purge" } else { "resolved" };
                deletions::advance_watermark(store, &tx, by, store.earlier(purge.older_than)).await?;
            }
        }
        tx.commit().await?;
        Ok(Some((PurgeReport { rows, busy: false }, times_of(&found)?)))
    }
    .await;
    purged.map_err(failed)?.ok_or_else(Archive::refusal)
}

fn failed(error: DbErr) -> StoreError {
    store_error("purge finished rows", error)
}

/// Returns the purge for the next table, with its limit reduced by `found`. Returns `None` if the limit is used up, or
/// only one table holds the requested kind of rows.
fn rest(purge: &Purge, found: u64) -> Option<Purge> {
    let limit = purge.limit.saturating_sub(u32::try_from(found).unwrap_or(u32::MAX));
    (limit > 0 && purge.target != PurgeTarget::Keys).then_some(Purge { limit, ..*purge })
}

fn first_column<T: TryGetable>(rows: &[QueryResult]) -> Result<Vec<T>, DbErr> {
    rows.iter().map(|row| row.try_get_by_index(0)).collect()
}

fn times_of(rows: &[QueryResult]) -> Result<Vec<DateTime<Utc>>, DbErr> {
    rows.iter().map(|row| row.try_get("", "old_since")).collect()
}

impl SeaOrmStore {
    pub(crate) async fn count_purgeable(&self, purge: &Purge) -> Result<u64, StoreError> {
        let mut found = self.count_old(purge).await?;
        if let Some(rest) = rest(purge, found) {
            found += self.of(Table::Deliveries).count_old(&rest).await?;
        }
        if let Some(rest) = rest(purge, found).filter(|rest| rest.target == PurgeTarget::History) {
            found += effects::old(self, &rest, DateTime::UNIX_EPOCH).await.map_err(failed)?.len() as u64;
        }
        Ok(found)
    }

    async fn count_old(&self, purge: &Purge) -> Result<u64, StoreError> {
        let (find, _) = old_rows(purge.target);
        let params = params(self, purge, Batch::From(DateTime::UNIX_EPOCH), "");
        let sql = format!("SELECT COUNT(*) AS n FROM ({find}) AS finished");
        let counted = self.db.query_one_raw(self.statement(&sql, &params)).await;
        let counted = counted.and_then(|row| row.map_or(Ok(0), |row| row.try_get::<i64>("", "n")));
        let counted = counted.map_err(|error| store_error("count finished rows", error))?;
        Ok(u64::try_from(counted).unwrap_or(0))
    }
}
