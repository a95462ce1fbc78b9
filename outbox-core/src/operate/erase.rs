//! Deletes the events of one aggregate, usually because a person has asked for that.

use super::{ListFilter, ListRequest, OperateError, OutboxOperator};
use crate::{
    event::{MAX_AGGREGATE_ID_BYTES, MAX_AGGREGATE_TYPE_BYTES, MessageId},
    row::RowId,
};
use chrono::{DateTime, Utc};
use std::collections::BTreeSet;

/// The messages of one transaction. MariaDB turns a list of 1,000 into a join.
const MESSAGES: usize = 500;

/// How often the rows are searched and deleted. A relay can finish an event meanwhile, and a catch-up can copy one.
const ROUNDS: usize = 3;

/// The rows that one statement of the search reads.
const SEARCHED: u32 = 100_000;

/// The aggregate whose events are deleted, for [`erase`](OutboxOperator::erase).
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Erase<'a> {
    /// Its type, such as `customer`.
    pub aggregate_type: &'a str,
    /// Its id.
    pub aggregate_id: &'a str,
    /// Only counts the events.
    pub dry_run: bool,
    /// Replaces the database's clock in tests.
    #[doc(hidden)]
    pub now: Option<DateTime<Utc>>,
}

impl<'a> Erase<'a> {
    /// All events of this aggregate.
    pub fn new(aggregate_type: &'a str, aggregate_id: &'a str) -> Self {
        Self { aggregate_type, aggregate_id, dry_run: false, now: None }
    }
}

/// The result of [`erase`](OutboxOperator::erase).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct EraseReport {
    /// The number of events that are deleted.
    pub events: u64,
    /// How many of the events that it found at first were unfinished or unresolved dead letters, for some handler.
    pub undelivered: u64,
    /// The rows that are still stored, because a relay has their events or this version can't read them. A dry run names only the
    /// unreadable ones.
    pub left: Vec<RowId>,
}

/// What is stored of an aggregate.
#[derive(Default)]
struct Found {
    messages: BTreeSet<MessageId>,
    undelivered: BTreeSet<MessageId>,
    rows: Vec<RowId>,
    unreadable: Vec<RowId>,
}

pub(super) async fn erase<S: OutboxOperator + ?Sized>(
    store: &S,
    request: &Erase<'_>,
) -> Result<EraseReport, OperateError> {
    for (what, text, limit) in [
        ("the aggregate's type", request.aggregate_type, MAX_AGGREGATE_TYPE_BYTES),
        ("the aggregate's id", request.aggregate_id, MAX_AGGREGATE_ID_BYTES),
    ] {
        if !(1..=limit).contains(&text.len()) || text.contains('\0') {
            return Err(OperateError::Text { what, limit });
        }
    }
    let mut found = find(store, request).await?;
    let mut report = EraseReport { undelivered: found.undelivered.len() as u64, ..EraseReport::default() };
    if request.dry_run {
        return Ok(EraseReport { events: found.messages.len() as u64, left: found.unreadable, ..report });
    }
    for _ in 0..ROUNDS {
        if found.messages.is_empty() {
            break;
        }
        for messages in Vec::from_iter(found.messages).chunks(MESSAGES) {
            report.events += store.erase_messages(request, messages).await?;
        }
        found = find(store, request).await?;
    }
    Ok(EraseReport { left: [found.rows, found.unreadable].concat(), ..report })
}

async fn find<S: OutboxOperator + ?Sized>(store: &S, request: &Erase<'_>) -> Result<Found, OperateError> {
    let filter = ListFilter {
        aggregate_type: Some(request.aggregate_type.to_owned()),
        aggregate_id: Some(request.aggregate_id.to_owned()),
        ..ListFilter::default()
    };
    let (limit, max_read) = (ListRequest::MAX_LIMIT, Some(SEARCHED));
    let mut list = ListRequest { limit, max_read, now: request.now, ..ListRequest::new(&filter) };
    let mut found = Found::default();
    loop {
        let page = store.list(&list).await?;
        for row in &page.rows {
            found.messages.insert(row.message_id);
            if row.status != "dispatched" && row.resolved_at.is_none() {
                found.undelivered.insert(row.message_id);
            }
        }
        found.rows.extend(page.rows.iter().map(|row| row.id));
        found.unreadable.extend(page.unreadable.iter().map(|row| row.id));
        list.after = page.next;
        if list.after.is_none() {
            return Ok(found);
        }
    }
}
