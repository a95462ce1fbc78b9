//! Deletes finished rows, and the auxiliary documents that are no longer needed.

use super::control::{CATCH_UP, of_kind};
use crate::{
    db::{Db, Name, Query, Result, Time, Update, is_retryable},
    rows::{Fields, Reader, Stored, by_ids, copies_of, date, ids, lock, read},
    setup::index,
};
use mongodb::bson::{Bson, Document, doc};
use outbox_core::{
    Archive, ErrorClass, RowId, Status,
    operate::{ListedRow, Purge, PurgeReport, PurgeTarget},
    spi::{
        Mark, Transition,
        delivery::Table,
        store_rules::{after, before, listed},
    },
};
use parking_lot::Mutex;
use std::{borrow::Cow, time::Duration};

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

pub(super) async fn purge(db: &Db, archive: Option<&Archive>, purge: &Purge) -> Result<PurgeReport> {
    let until = before(db.clock(purge.now).await?, purge.older_than);
    let mut report = PurgeReport::default();
    if Archive::covers(purge.target) && has_catch_up(db).await? {
        return Ok(BUSY);
    }
    if archive.is_some() && Archive::covers(purge.target) {
        require_archive(db).await?;
    }
    for name in collections(purge.target) {
        let old = old(db, name, purge.target, until).limit(u64::from(purge.limit) - report.rows);
        if let Name::Rows(table) = name {
            let purged =
                purge_rows(db, table, archive, read(old, Fields::State).await?, purge.target, until).await?;
            report = PurgeReport { rows: report.rows + purged.rows, ..purged };
        } else {
            report.rows += db.delete(name, old.ids().await?, is_old(name, until)).await?;
        }
        if report.busy || report.rows >= purge.limit.into() {
            break;
        }
    }
    Ok(report)
}

pub(super) async fn purgeable(db: &Db, purge: &Purge) -> Result<u64> {
    let until = before(db.clock(purge.now).await?, purge.older_than);
    let mut found = 0;
    for name in collections(purge.target) {
        found += old(db, name, purge.target, until).limit(u64::from(purge.limit) - found).count().await?;
    }
    Ok(found)
}

fn collections(target: PurgeTarget) -> Vec<Name> {
    match target {
        PurgeTarget::Dispatched | PurgeTarget::Resolved => Table::ALL.map(Name::Rows).to_vec(),
        PurgeTarget::History => {
            Table::ALL.map(Name::Attempts).into_iter().chain([Name::Effects, Name::Inbox]).collect()
        }
        PurgeTarget::Keys => vec![Name::Keys],
    }
}

/// Returns a filter for the documents of an auxiliary collection that are older than `until`. The delete
/// applies it again, because a document may have been used since it was selected.
fn is_old(name: Name, until: Time) -> Document {
    let field = match name {
        Name::Attempts(_) => "failed_at",
        Name::Effects => "started_at",
        Name::Inbox => "received_at",
        _ => "locked_at",
    };
    doc! { field: { "$lt": date(until) } }
}

/// Builds a query for the documents that a purge deletes from a collection, oldest first.
pub(super) fn old(db: &Db, name: Name, target: PurgeTarget, until: Time) -> Query<'_> {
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
    let others = || db.query(name, is_old(name, until)).index(index::TIME);
    match name {
        Name::Rows(_) if target == PurgeTarget::Dispatched => {
            let is_done = [
                doc! { "status": Status::Dispatched.as_str() },
                doc! { "error.class": ErrorClass::TooLate.as_str() },
            ];
            db.query(name, doc! { "finished_at": { "$lt": date(until) }, "$or": is_done.to_vec() })
                .index(index::FINISHED)
        }
        // A dead letter is kept as long as its replay, because its message id must stay taken.
        Name::Rows(table) => {
            // A skipped event keeps it taken as long as if it had been delivered on time.
            let was_due = [doc! { "claims": { "$gt": 0 } }, doc! { "available_at": { "$lt": date(until) } }];
            let resolved = db.query(
                name,
                doc! { "resolved_at": { "$lt": date(until) }, "status": Status::Dead.as_str(), "$or": was_due.to_vec() },
            );
            let is_kept =
                doc! { "resolved_at": { "$exists": false }, "$expr": { "$eq": ["$event_type", "$$event"] } };
            unless(resolved.index(index::RESOLVED), table, "message_id", "message_id", is_kept)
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
    old: Vec<Stored>,
    target: PurgeTarget,
    until: Time,
) -> Result<PurgeReport> {
    let sizes: Vec<_> =
        old.iter().map(|stored| (stored.id().0, i32::try_from(stored.bytes).unwrap_or(i32::MAX))).collect();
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
