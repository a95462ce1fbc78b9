//! Lists and shows rows. The server prefilters them, and `store_rules::fits` applies the exact filter.

use super::filter::{choose_index, error_condition, field_conditions};
use crate::{
    db::{Db, Name, Query, Result, Time, number},
    rows::{Fields, Stored, by_ids, copies_of, ids, of_messages, read},
    setup::index,
    store::{effects, history, leases::add_renewals},
};
use mongodb::bson::{Document, doc};
use outbox_core::{
    RowId,
    operate::{ListPage, ListRequest, RowDetails},
    spi::{
        ErrorScope, FailedAttempt, LastFailure, ReceiverIds,
        delivery::Table,
        store_rules::{HistoryEntry, fits, is_replayed, listed},
    },
};

/// The minimum number of rows that one query of a listing requests, unless payloads are included.
const MIN_QUERY_ROWS: usize = 200;

/// The most ids that one scan returns.
const MAX_SCAN_IDS: usize = 200_000;

/// Reads the rows that meet some conditions in batches, by id.
///
/// Only the primary index has that order, so a query on another one reads all its rows. If the first batch doesn't fill
/// the page, one more query therefore collects the ids for all further batches.
struct Scan<'a> {
    db: &'a Db,
    table: Table,
    index: &'static str,
    conditions: Vec<Document>,
    newest_first: bool,
    /// The last row that a query has returned.
    after: Option<RowId>,
    /// The collected ids whose rows haven't been read; `None` while queries return whole rows.
    ids: Option<std::vec::IntoIter<RowId>>,
    is_exhausted: bool,
}

impl<'a> Scan<'a> {
    fn query(&self) -> Query<'a> {
        let (beyond, order) = if self.newest_first { ("$lt", -1) } else { ("$gt", 1) };
        let follows = self.after.map_or_else(Document::new, |row| doc! { "_id": { beyond: row.0 } });
        let all: Vec<_> = self.conditions.iter().cloned().chain([follows]).collect();
        self.db
            .query(Name::Rows(self.table), doc! { "$and": all })
            .index(self.index)
            .sort(doc! { "_id": order })
    }

    /// Ends the scan after `rows` rows, and returns the id of the last row if there are that many.
    async fn stop_after(&mut self, rows: u32) -> Result<Option<RowId>> {
        let last =
            self.query().then(doc! { "$skip": i64::from(rows.saturating_sub(1)) }).limit(1).ids().await?;
        let last = last.first().and_then(number);
        let until = if self.newest_first { "$gte" } else { "$lte" };
        self.conditions.extend(last.map(|id| doc! { "_id": { until: id } }));
        Ok(last.map(RowId))
    }

    async fn next_batch(&mut self, size: usize, fields: Fields) -> Result<Option<Vec<Stored>>> {
        let is_drained = self.ids.as_ref().is_none_or(|ids| ids.len() == 0);
        if is_drained && self.is_exhausted {
            return Ok(None);
        }
        if self.ids.is_none() {
            let rows = read(self.query().limit(size), fields).await?;
            self.is_exhausted = rows.len() < size;
            self.after = rows.last().map(Stored::id);
            self.ids = (self.index != index::ID).then(<_>::default);
            return Ok(Some(rows));
        }
        if is_drained {
            let ids = self.query().limit(MAX_SCAN_IDS).ids().await?;
            let ids: Vec<_> = ids.iter().filter_map(number).map(RowId).collect();
            self.is_exhausted = ids.len() < MAX_SCAN_IDS;
            self.after = ids.last().copied();
            self.ids = Some(ids.into_iter());
        }
        let batch = self.ids.iter_mut().flatten().take(size).collect();
        let mut rows = by_ids(self.db, self.table, batch, doc! {}, fields).await?;
        if self.newest_first {
            rows.reverse();
        }
        Ok(Some(rows))
    }
}

pub(super) async fn page(db: &Db, table: Table, request: ListRequest<'_>, now: Time) -> Result<ListPage> {
    let ListRequest { filter, newest_first, after, contents, .. } = request;
    let limit = request.bounded_limit() as usize;
    let (index, conditions) = choose_index(db, table, filter, now).await?;
    let mut scan = Scan {
        db,
        table,
        index,
        conditions: Vec::new(),
        newest_first,
        after,
        ids: None,
        is_exhausted: limit == 0,
    };
    let mut page = ListPage::default();
    if let Some(rows) = request.max_read.filter(|_| index == index::ID) {
        page.next = scan.stop_after(rows).await?;
    }
    scan.conditions.extend(conditions.into_iter().chain(field_conditions(table, filter, now)));
    scan.conditions.push(error_condition(db, table, &request).await?);
    let (fields, size) =
        if contents { (Fields::All, limit) } else { (Fields::WithoutPayload, limit.max(MIN_QUERY_ROWS)) };
    // The caller applies `errors` too, but would need a scan for each page that it discards.
    let needs_history =
        table == Table::Outbox && filter.errors.has_conditions() && filter.errors.scope != ErrorScope::Row;
    while let Some(mut rows) = scan.next_batch(size, fields).await? {
        add_renewals(db, table, &mut rows, None).await?;
        let copies = copies_of(db, table, &rows).await?;
        let with_history: Vec<_> = rows.iter().filter(|_| needs_history).map(Stored::id).collect();
        let failures = last_failures(db, &with_history).await?;
        for stored in rows {
            let id = stored.id();
            let copies = Stored::copies(&copies, &stored.row);
            if !fits(&stored.row, is_replayed(&stored.row, &copies), filter, now) {
                continue;
            }
            let own =
                failures.partition_point(|own| own.row < id)..failures.partition_point(|own| own.row <= id);
            match stored.readable().map(|row| listed(&row, &copies, contents || request.headers)) {
                Ok(row) if filter.errors.matches(&row.errors(&failures[own])) => page.rows.push(row),
                Ok(_) => {}
                Err(row) => page.unreadable.push(row),
            }
            if page.rows.len() + page.unreadable.len() == limit {
                return Ok(ListPage { next: Some(id), ..page });
            }
        }
    }
    Ok(page)
}

/// Reads the last failure of each handler of these rows of the outbox, sorted by row.
pub(super) async fn last_failures(db: &Db, rows: &[RowId]) -> Result<Vec<LastFailure>> {
    if rows.is_empty() {
        return Ok(Vec::new());
    }
    let last =
        doc! { "$top": { "sortBy": { "failed_at": -1, "attempt": -1, "place": -1 }, "output": "$$ROOT" } };
    let query = db
        .query(Name::Attempts(Table::Outbox), doc! { "row": { "$in": ids(rows.iter().copied()) } })
        .index(index::ROW)
        .then(doc! { "$group": { "_id": { "row": "$row", "handler": "$handler" }, "last": last } })
        .then(doc! { "$replaceWith": "$last" })
        .sort(doc! { "row": 1, "handler": 1 });
    let failure = |HistoryEntry { id, failed: FailedAttempt { handler, class, error }, .. }| {
        Some(LastFailure { row: id, handler: handler?, class: class.as_str().to_owned(), error })
    };
    Ok(history::read(query).await?.into_iter().filter_map(failure).collect())
}

pub(super) async fn show(db: &Db, table: Table, id: RowId, contents: bool) -> Result<Option<RowDetails>> {
    let fields = if contents { Fields::All } else { Fields::WithoutPayload };
    let mut rows = by_ids(db, table, vec![id], doc! {}, fields).await?;
    add_renewals(db, table, &mut rows, None).await?;
    let Some(row) = rows.pop().map(Stored::into_row).transpose()? else { return Ok(None) };
    let attempts = db.query(Name::Attempts(table), doc! { "row": id.0 }).index(index::ROW);
    let attempts = history::read(
        attempts.sort(doc! { "first_failed_at": -1, "place": -1 }).limit(RowDetails::MAX_ATTEMPTS),
    )
    .await?;
    let copies = of_messages(db, table, vec![row.envelope.message_id]).await?;
    let copies = Stored::copies(&copies, &row);
    let attempts = attempts.iter().rev().map(HistoryEntry::listed).collect();
    let details = RowDetails::new(
        listed(&row, &copies, contents),
        attempts,
        copies.iter().map(|copy| copy.id).collect(),
    )
    .with_receivers(ReceiverIds::of(&row.envelope.headers));
    Ok(Some(details.with_effects(effects::of_message(db, row.envelope.message_id).await?)))
}
