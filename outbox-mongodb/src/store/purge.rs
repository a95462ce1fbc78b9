//! Deletes finished rows, and the auxiliary documents that are no longer needed.

use super::control::{CATCH_UP, of_kind};
use crate::{
    db::{Db, Name, Query, Result, Time, Update, is_retryable},
    rows::{Fields, Reader, Stored, by_ids, copies_of, date, ids, lock},
    setup::index,
};
use mongodb::bson::{Bson, Document, doc};
use outbox_core::{
    Archive, ErrorClass, RowId, Status,
    operate::{ListedRow, Purge, PurgeReport, PurgeTarget},
    spi::{
        Mark, PurgeCursor, PurgePart, Transition,
        delivery::Table,
        store_rules::{after, before, listed},
    },
};
use parking_lot::Mutex;
use std::{borrow::Cow, ops::Range, time::Duration};

/// The name of the lock that keeps a purge from racing with the start of a catch-up (resending past events to a
/// handler). The leading NUL keeps the name distinct from ordering keys, which are lock names too.
pub(super) const LOCK: &str = "\0purge";

/// The id of the metadata document that records that events must be archived before they are deleted.
const ARCHIVE_ID: &str = "archive";

/// The id of the control document with the time before which dispatched events may have been deleted.
const DELETED_ID: &str = "deleted";

/// How often a store that deletes events on dispatch updates the deletion watermark: the stored time before which
/// dispatched events may be missing.
const RECORD_INTERVAL: Duration = Duration::from_mins(1);

const BUSY: PurgeReport = PurgeReport { rows: 0, busy: true };

pub(super) async fn purge(
    db: &Db,
    archive: Option<&Archive>,
    purge: &Purge,
    cursor: &mut PurgeCursor,
) -> Result<PurgeReport> {
    let now = db.clock().await?;
    let until = before(now, purge.older_than);
    let mut report = PurgeReport::default();
    if Archive::covers(purge.target) && has_catch_up(db).await? {
        return Ok(BUSY);
    }
    if archive.is_some() && Archive::covers(purge.target) {
        require_archive(db).await?;
    }
    cursor.begin(purge, now);
    for (name, part) in collections(purge.target) {
        let limit = purge.limit.saturating_sub(u32::try_from(report.rows).unwrap_or(u32::MAX));
        let field = time_field(name, purge.target);
        let old = old(db, name, purge.target, cursor.position(part)..until).limit(limit);
        let found = old.then(doc! { "$project": { field: 1, "bytes": 1 } }).all().await?;
        if let Name::Rows(table) = name {
            let purged = purge_rows(db, table, archive, &found, purge.target, until).await?;
            report = PurgeReport { rows: report.rows + purged.rows, ..purged };
        } else {
            let ids = found.iter().filter_map(|found| found.get("_id").cloned()).collect();
            // A document may have been used since it was selected.
            report.rows += db.delete(name, ids, doc! { field: { "$lt": date(until) } }).await?;
        }
        if report.busy {
            break;
        }
        let times: Vec<_> = found.iter().filter_map(|found| Reader::new(found).time(field)).collect();
        cursor.advance(part, &times, limit);
        if report.rows >= purge.limit.into() {
            break;
        }
    }
    Ok(report)
}

pub(super) async fn purgeable(db: &Db, purge: &Purge) -> Result<u64> {
    let until = before(db.clock().await?, purge.older_than);
    let mut found = 0;
    for (name, _) in collections(purge.target) {
        let old = old(db, name, purge.target, Time::UNIX_EPOCH..until);
        found += old.limit(u64::from(purge.limit) - found).count().await?;
    }
    Ok(found)
}

fn collections(target: PurgeTarget) -> Vec<(Name, PurgePart)> {
    let both = |name: fn(Table) -> Name| Table::ALL.map(|table| (name(table), PurgePart::Of(table)));
    match target {
        PurgeTarget::Dispatched | PurgeTarget::Resolved => both(Name::Rows).to_vec(),
        PurgeTarget::History => {
            [both(Name::Attempts), [(Name::Effects, PurgePart::Effects), (Name::Inbox, PurgePart::Inbox)]]
                .concat()
        }
        PurgeTarget::Keys => vec![(Name::Keys, PurgePart::Of(Table::Outbox))],
    }
}

/// Returns the field from which the age of a document counts.
fn time_field(name: Name, target: PurgeTarget) -> &'static str {
    match name {
        Name::Rows(_) if target == PurgeTarget::Dispatched => "finished_at",
        Name::Rows(_) => "resolved_at",
        Name::Attempts(_) => "failed_at",
        Name::Effects => "started_at",
        Name::Inbox => "received_at",
        _ => "locked_at",
    }
}

/// Builds a query for the documents that a purge deletes from a collection, oldest first.
pub(super) fn old(db: &Db, name: Name, target: PurgeTarget, times: Range<Time>) -> Query<'_> {
    let field = time_field(name, target);
    let oldest = |mut filter: Document, index| {
        filter.insert(field, doc! { "$gte": date(times.start), "$lt": date(times.end) });
        db.query(name, filter).index(index).sort(doc! { field: 1 })
    };
    // An anti-join: excludes documents that have a matching row in `table`.
    let unless = |query, table, own: &str, theirs: &str, filter: Document| {
        let rows =
            [doc! { "$match": filter }, doc! { "$limit": 1 }, doc! { "$project": { "_id": 1 } }].to_vec();
        let lookup = doc! {
            "from": db.name(Name::Rows(table)), "localField": own, "foreignField": theirs, "let": { "event": "$event_type" },
            "pipeline": rows, "as": "kept",
        };
        Query::then(query, doc! { "$lookup": lookup }).then(doc! { "$match": { "kept": [] } })
    };
    let others = || oldest(doc! {}, index::TIME);
    match name {
        Name::Rows(_) if target == PurgeTarget::Dispatched => {
            let is_done = [
                doc! { "status": Status::Dispatched.as_str() },
                doc! { "error.class": ErrorClass::TooLate.as_str() },
            ];
            oldest(doc! { "$or": is_done.to_vec() }, index::FINISHED)
        }
        // A dead letter is kept as long as its replay, because its message id must stay taken.
        Name::Rows(table) => {
            // A skipped event keeps it taken as long as if it had been delivered on time.
            let was_due =
                [doc! { "claims": { "$gt": 0 } }, doc! { "available_at": { "$lt": date(times.end) } }];
            let resolved =
                oldest(doc! { "status": Status::Dead.as_str(), "$or": was_due.to_vec() }, index::RESOLVED);
            let is_kept =
                doc! { "resolved_at": { "$exists": false }, "$expr": { "$eq": ["$event_type", "$$event"] } };
            unless(resolved, table, "message_id", "message_id", is_kept)
        }
        Name::Attempts(table) => unless(
            others(),
            table,
            "row",
            "_id",
            doc! { "$or": [{ "queue": { "$exists": true } }, { "unresolved": true }] },
        ),
        // A record stays as long as any row of its message, from which an operator could make another call.
        Name::Effects => Table::ALL
            .into_iter()
            .fold(others(), |query, table| unless(query, table, "message_id", "message_id", doc! {})),
        _ => others(),
    }
}

async fn purge_rows(
    db: &Db,
    table: Table,
    archive: Option<&Archive>,
    old: &[Document],
    target: PurgeTarget,
    until: Time,
) -> Result<PurgeReport> {
    let size = |row: Reader<'_>| Some((row.number("_id")?, row.number("bytes").unwrap_or_default()));
    let sizes: Vec<(i64, i32)> = old.iter().map(Reader::new).filter_map(size).collect();
    let mut left = &sizes[..];
    let mut report = PurgeReport::default();
    while !left.is_empty() && !report.busy {
        let part = archive
            .map_or_else(|| left.iter().map(|(id, _)| *id).collect(), |archive| archive.next_part(left));
        let part: Vec<_> = part.into_iter().map(RowId).collect();
        if let Some(archive) = archive {
            // No transaction is open while the archive writes. If no rows are left, a concurrent purge has
            // deleted them.
            let rows = for_archive(db, table, part.clone()).await?;
            if !rows.is_empty() && !archive.store(rows, drop).await? {
                continue;
            }
        }
        left = &left[part.len()..];
        let watermark = (target == PurgeTarget::Dispatched && table == Table::Outbox).then_some(until);
        let purged =
            match db.try_transaction(|tx| delete(tx, table, ids(part), archive.is_some(), watermark)).await {
                Err(error) if is_retryable(&error) => BUSY,
                purged => purged?,
            };
        report = PurgeReport { rows: report.rows + purged.rows, ..purged };
    }
    Ok(report)
}

async fn for_archive(db: &Db, table: Table, rows: Vec<RowId>) -> Result<Vec<ListedRow>> {
    let rows = by_ids(db, table, rows, doc! {}, Fields::All).await?;
    let copies = copies_of(db, table, &rows).await?;
    let shown = |stored: Stored| {
        let row = stored.into_row()?;
        let mut shown = listed(&row, &Stored::copies(&copies, &row), true);
        table.listed(&mut shown);
        Ok(shown)
    };
    rows.into_iter().map(shown).collect()
}

async fn delete(
    tx: Db,
    table: Table,
    rows: Vec<Bson>,
    is_archived: bool,
    until: Option<Time>,
) -> Result<PurgeReport> {
    lock(&tx, [LOCK].into()).await?;
    if has_catch_up(&tx).await? {
        return Ok(BUSY);
    }
    if !is_archived && needs_archive(&tx).await? {
        return Err(Archive::refusal());
    }
    let rows = tx.delete(Name::Rows(table), rows, doc! {}).await?;
    tx.update(Name::Control, until.map(may_be_deleted).into_iter().collect()).await?;
    Ok(PurgeReport { rows, busy: false })
}

async fn has_catch_up(db: &Db) -> Result<bool> {
    db.query(Name::Control, of_kind(CATCH_UP)).exists().await
}

pub(super) async fn needs_archive(db: &Db) -> Result<bool> {
    Ok(db.by_id(Name::Control, ARCHIVE_ID).await?.is_some())
}

pub(super) async fn require_archive(db: &Db) -> Result<()> {
    db.update(Name::Control, vec![Update::upsert(ARCHIVE_ID, doc! { "$set": { "is_required": true } })])
        .await
        .map(drop)
}

pub(super) async fn end_archive(db: &Db) -> Result<()> {
    db.delete(Name::Control, vec![ARCHIVE_ID.into()], doc! {}).await.map(drop)
}

fn may_be_deleted(until: Time) -> Update {
    Update::upsert(DELETED_ID, doc! { "$max": { "until": date(until) } })
}

/// Returns the time before which dispatched events may have been deleted.
pub(super) async fn deleted_until(db: &Db) -> Result<Option<Time>> {
    Ok(db.by_id(Name::Control, DELETED_ID).await?.and_then(|entry| Reader::new(&entry).time("until")))
}

/// The cached state for deleting events on dispatch: when such deletions were last recorded in the database, and
/// whether events had to be archived first at that time.
#[derive(Default)]
pub(super) struct Deletions(Mutex<Option<(Time, bool)>>);

impl Deletions {
    /// Prepares marks that would delete their events. If events must be archived, the marks become `Dispatched`, which
    /// keeps the rows for a purge. Otherwise the deletion time is recorded.
    pub(super) async fn before_marks<'a>(
        &self,
        db: &Db,
        has_archive: bool,
        marks: &'a [Mark],
        now: Time,
    ) -> Result<Cow<'a, [Mark]>> {
        let deletes_event =
            |mark: &Mark| *mark.transition.of_row() == Transition::Deleted && !mark.id.is_delivery();
        let mut marks = Cow::Borrowed(marks);
        if marks.iter().any(deletes_event) && (has_archive || self.record(db, now).await?) {
            for mark in marks.to_mut().iter_mut().filter(|mark| deletes_event(mark)) {
                *mark.transition.of_row_mut() = Transition::Dispatched;
            }
        }
        Ok(marks)
    }

    /// Records that events dispatched within the next [`RECORD_INTERVAL`] may be deleted, unless an earlier
    /// record covers `now`. Returns whether the outbox requires an archive.
    async fn record(&self, db: &Db, now: Time) -> Result<bool> {
        let recorded = || self.0.lock();
        let known = recorded().filter(|(at, _)| (*at..after(*at, RECORD_INTERVAL)).contains(&now));
        if let Some((_, is_archived)) = known {
            return Ok(is_archived);
        }
        db.update(Name::Control, vec![may_be_deleted(after(now, RECORD_INTERVAL))]).await?;
        let is_archived = needs_archive(db).await?;
        *recorded() = Some((now, is_archived));
        Ok(is_archived)
    }
}
