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
        conflict::retried,
        control::{archive, deletions, jobs},
        convert::store_error,
        finishing::effects,
        operators::list,
        records,
    },
};
use outbox_core::{
    Archive, StoreError,
    operate::{Purge, PurgeReport, PurgeTarget},
    spi::{STORE_TIMEOUT, delivery::Table, with_time_limit},
};
use sea_orm::{ConnectionTrait, DbErr, QueryResult, TryGetable};
use std::sync::atomic::Ordering::Relaxed;

/// Returns the statements that find and delete rows, by their ids or keys. They check the status: age alone doesn't prove
/// that a row is finished. An event that was cancelled or skipped before its due time is kept from that time on, because
/// `append_once` would store it again.
fn old_rows(target: PurgeTarget) -> (&'static str, &'static str) {
    match target {
        PurgeTarget::Dispatched => (
            "SELECT id FROM {outbox} WHERE finished_at < :before AND (status = 'dispatched' OR error_class = 'too-late'
                OR (error_class = 'skipped' AND last_error = :cancelled AND available_at < :before)):only:and_lock
             ORDER BY finished_at LIMIT :limit",
            "{delete outbox} FROM {with_ids outbox}",
        ),
        PurgeTarget::Resolved => (
            // A dead letter is kept as long as its replay, because its message id must stay taken.
            // PostgreSQL would turn NOT EXISTS into a join that reads the whole table.
            "SELECT d.id FROM {outbox} AS d WHERE d.resolved_at < :before AND d.status = 'dead'
               AND (d.claims > 0 OR d.available_at < :before) AND (
                SELECT{by_message r} r.id FROM {outbox} AS r
                 WHERE r.message_id = d.message_id AND r.event_type = d.event_type AND r.resolved_at IS NULL LIMIT 1) IS NULL:only:and_lock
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
            "SELECT ordering_key FROM {keys} WHERE locked_at < :before:and_lock ORDER BY locked_at LIMIT :limit",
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

/// Deletes old rows of the requested kind from each table that holds such rows, up to the request's limit.
pub(in crate::store) async fn all(store: &SeaOrmStore, request: &Purge) -> Result<PurgeReport, StoreError> {
    let Some(archive) = &store.archive else { return without_archive(store, request).await };
    if !Archive::covers(request.target) {
        return with_time_limit(STORE_TIMEOUT, without_archive(store, request)).await;
    }
    let mut report = Box::pin(archive_and_purge(store, archive, request)).await?;
    if !report.busy
        && let Some(rest) = rest(request, report.rows)
    {
        report.rows += Box::pin(archive_and_purge(&store.of(Table::Deliveries), archive, &rest)).await?.rows;
    }
    Ok(report)
}

async fn without_archive(store: &SeaOrmStore, request: &Purge) -> Result<PurgeReport, StoreError> {
    let mut report = retried(|| purge(store, request, None)).await?;
    if report.busy {
        return Ok(report);
    }
    if let Some(rest) = rest(request, report.rows) {
        let deliveries = store.of(Table::Deliveries);
        report.rows += retried(|| purge(&deliveries, &rest, None)).await?.rows;
    }
    let rest = |rows| rest(request, rows).filter(|rest| rest.target == PurgeTarget::History);
    if let Some(rest) = rest(report.rows) {
        report.rows += retried(|| async { effects::purge(store, &rest).await.map_err(failed) }).await?;
    }
    if store.keeps_records.load(Relaxed)
        && let Some(rest) = rest(report.rows)
    {
        report.rows += retried(|| async { records::purge(store, &rest).await.map_err(failed) }).await?;
    }
    Ok(report)
}

/// Deletes old rows of one table, each batch after the archive has stored it. The database and the archive have
/// separate timeouts, so an error names the one that is slow.
async fn archive_and_purge(
    store: &SeaOrmStore,
    archive: &Archive,
    request: &Purge,
) -> Result<PurgeReport, StoreError> {
    let find = async {
        archive::require(store).await?;
        let sizes = old_sizes(store, request).await.map_err(failed)?;
        let busy = waits_for_catch_up(store, &store.db, request).await.map_err(failed)?;
        Ok((sizes, PurgeReport { rows: 0, busy }))
    };
    let (sizes, mut report) = with_time_limit(STORE_TIMEOUT, find).await?;
    let mut left = &sizes[..];
    while !left.is_empty() && !report.busy {
        let ids = archive.next_part(left);
        let rows = with_time_limit(STORE_TIMEOUT, list::rows_with_contents(store, &ids)).await?;
        // If no rows are left, another purge has deleted them.
        if rows.is_empty() || archive.store(rows, canceller(store.dialect.backend)).await? {
            let purged =
                with_time_limit(STORE_TIMEOUT, retried(|| purge(store, request, Some(&ids)))).await?;
            report = PurgeReport { rows: report.rows + purged.rows, ..purged };
            left = &left[ids.len()..];
        }
    }
    Ok(report)
}

/// Returns the id and payload size of each row that a purge would delete.
async fn old_sizes(store: &SeaOrmStore, purge: &Purge) -> Result<Vec<(i64, i32)>, DbErr> {
    let mut sizes = Vec::new();
    for ids in old_ids(store, purge).await?.chunks(1_000) {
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

fn params(store: &SeaOrmStore, purge: &Purge, only: Option<&[i64]>, and_lock: &'static str) -> Params {
    let only = only.map_or(Param::Sql(""), |ids| {
        Param::Each(
            " AND id {ids}",
            vec![Params::default().with("ids", store.dialect.ids(ids.iter().copied()))],
        )
    });
    Params::default()
        .with("before", store.earlier(purge.older_than))
        .with("limit", i64::from(purge.limit))
        .with("cancelled", CANCELLED)
        .with("only", only)
        .with("and_lock", Param::Sql(and_lock))
}

/// Returns the ids of the rows that a purge would delete.
async fn old_ids(store: &SeaOrmStore, purge: &Purge) -> Result<Vec<i64>, DbErr> {
    first_column(&store.search(old_rows(purge.target).0, &params(store, purge, None, "")).await?)
}

/// Deletes old rows of one table. If `archived` is set, it deletes only those rows, and waits for a concurrent purge,
/// because giving up would archive the rows again.
async fn purge(
    store: &SeaOrmStore,
    purge: &Purge,
    archived: Option<&[i64]>,
) -> Result<PurgeReport, StoreError> {
    let (find, delete) = old_rows(purge.target);
    let (and_lock, ending) = locks(purge.target);
    let params = params(store, purge, archived, and_lock);
    let purged: Result<Option<PurgeReport>, DbErr> = async {
        let tx = store.begin().await?;
        let lock = if archived.is_some() { jobs::LOCK_PURGES } else { LOCK };
        if tx.query_one_raw(store.statement(lock, &params)).await?.is_none()
            || waits_for_catch_up(store, &tx, purge).await?
        {
            tx.rollback().await?;
            return Ok(Some(PurgeReport { rows: 0, busy: true }));
        }
        // A transaction that skips locked rows waits for no other, so it can't deadlock.
        let found = store.scan_and_lock(&tx, &[find, ending].concat(), &params).await?;
        let loses_events = !found.is_empty() && archived.is_none() && Archive::covers(purge.target);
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
        Ok(Some(PurgeReport { rows, busy: false }))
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

impl SeaOrmStore {
    pub(crate) async fn count_purgeable(&self, purge: &Purge) -> Result<u64, StoreError> {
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
        let (find, _) = old_rows(purge.target);
        let params = params(self, purge, None, "");
        let sql = format!("SELECT COUNT(*) AS n FROM ({find}) AS finished");
        let counted = self.db.query_one_raw(self.statement(&sql, &params)).await;
        let counted = counted.and_then(|row| row.map_or(Ok(0), |row| row.try_get::<i64>("", "n")));
        let counted = counted.map_err(|error| store_error("count finished rows", error))?;
        Ok(u64::try_from(counted).unwrap_or(0))
    }
}
