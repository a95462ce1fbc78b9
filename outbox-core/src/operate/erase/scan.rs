//! Searches the outbox and the deliveries for the rows of an erasure.
//!
//! Only the first search reads all rows. A row that it couldn't see is still unfinished or was finished since, and indexes find both.

use super::{
    identity::{canonical, headers_of},
    request::{Erase, Fate},
};
use crate::{
    event::MessageId,
    operate::{
        KeptReason, KeptRow, ListFilter, ListPage, ListRequest, ListedRow, OutboxOperator, StateFilter,
    },
    store::{StoreError, is_owner_header},
};
use chrono::{DateTime, TimeDelta, Utc};
use std::collections::{BTreeMap, BTreeSet};

/// The most rows that one statement scans.
const MAX_SCAN_ROWS: u32 = 200_000;

/// The most messages that a repeated search reads one by one. For more, it scans the tables again.
const MAX_REREAD_MESSAGES: usize = 200;

/// How long before its commit a row can have been marked as finished.
const COMMIT_MARGIN: TimeDelta = TimeDelta::minutes(1);

/// A row that an erasure selects.
struct SelectedRow {
    shown: KeptRow,
    message: MessageId,
    ordering_key: Option<String>,
    fate: Fate,
}

/// The rows that a scan has found.
#[derive(Default)]
pub(super) struct Scanned {
    rows: Vec<SelectedRow>,
    unreadable: Vec<KeptRow>,
    /// The values of each header that names a tenant or a source.
    pub(super) owners: BTreeMap<String, BTreeSet<String>>,
    /// The arguments that would select a row which is only spelled similarly.
    pub(super) other_spelling: Option<String>,
}

impl Scanned {
    /// Scans both tables.
    pub(super) async fn read<S: OutboxOperator + ?Sized>(
        store: &S,
        request: &Erase<'_>,
        now: DateTime<Utc>,
    ) -> Result<Self, StoreError> {
        let mut scanned = Self::of(store, request, now, [request.filter()]).await?;
        // An unreadable row can belong to another aggregate.
        if let Some((kind, _)) = request.aggregate().filter(|_| !scanned.unreadable.is_empty()) {
            let of_type = ListFilter { aggregate_type: Some(kind.to_owned()), ..request.filter() };
            scanned.unreadable = Self::of(store, request, now, [of_type]).await?.unreadable;
        }
        Ok(scanned)
    }

    /// Reads the current state of the rows of this search, except for `deleted` messages, and the rows that were stored after
    /// it began at `since`.
    pub(super) async fn read_again<S: OutboxOperator + ?Sized>(
        &self,
        store: &S,
        request: &Erase<'_>,
        deleted: &BTreeSet<MessageId>,
        since: DateTime<Utc>,
        now: DateTime<Utc>,
    ) -> Result<Self, StoreError> {
        let unfinished = ListFilter { state: StateFilter::Live, ..request.filter() };
        let finished =
            ListFilter { finished_since: Some(since.min(now) - COMMIT_MARGIN), ..request.filter() };
        let recent = Self::of(store, request, now, [unfinished, finished]).await?;
        let mut messages = &self.messages(|_| true) - deleted;
        messages.extend(recent.messages(|_| true));
        if messages.len() > MAX_REREAD_MESSAGES
            || !self.unreadable.is_empty()
            || !recent.unreadable.is_empty()
        {
            return Self::read(store, request, now).await;
        }
        let filters: Vec<_> =
            messages.into_iter().map(|id| ListFilter { message_id: Some(id), ..request.filter() }).collect();
        Self::of(store, request, now, filters).await
    }

    /// Collects the selected rows among those of some filters.
    async fn of<S: OutboxOperator + ?Sized>(
        store: &S,
        request: &Erase<'_>,
        now: DateTime<Utc>,
        filters: impl IntoIterator<Item = ListFilter>,
    ) -> Result<Self, StoreError> {
        let mut scanned = Self::default();
        for filter in filters {
            let mut list = ListRequest {
                limit: ListRequest::MAX_LIMIT,
                max_read: Some(MAX_SCAN_ROWS),
                headers: true,
                ..ListRequest::new(&filter)
            };
            loop {
                let page = store.list(&list).await?;
                list.after = page.next;
                scanned.add_page(page, request, now);
                if list.after.is_none() {
                    break;
                }
            }
        }
        scanned.rows.sort_by_key(|row| (row.shown.id.is_delivery(), row.shown.id.0.unsigned_abs()));
        Ok(scanned)
    }

    fn add_page(&mut self, page: ListPage, request: &Erase<'_>, now: DateTime<Utc>) {
        for row in page.rows {
            if let Some(fate) = request.fate(&row, now) {
                self.add(row, fate);
            } else if self.other_spelling.is_none() {
                self.other_spelling = request.as_stored(&row);
            }
        }
        let reason = KeptReason::Unreadable;
        let unreadable =
            page.unreadable.iter().map(|row| KeptRow { id: row.id, event: None, handler: None, reason });
        self.unreadable.extend(unreadable);
    }

    fn add(&mut self, row: ListedRow, fate: Fate) {
        let reason = match fate {
            Fate::Keep(reason) => reason,
            Fate::Delete { .. } => KeptReason::Recent,
        };
        for (name, value) in headers_of(&row).into_iter().filter(|(name, _)| is_owner_header(name)) {
            self.owners.entry(name).or_default().insert(canonical(&value));
        }
        let shown = KeptRow { id: row.id, event: Some(row.event_name()), handler: row.handler, reason };
        self.rows.push(SelectedRow { shown, message: row.message_id, ordering_key: row.ordering_key, fate });
    }

    /// Keeps the rows that could be deleted. A catch-up can have copied a person's first events, but not yet that of the deletion.
    pub(super) fn keep_for_catch_up(&mut self) {
        for row in self.rows.iter_mut().filter(|row| matches!(row.fate, Fate::Delete { .. })) {
            row.fate = Fate::Keep(KeptReason::CatchUp);
            row.shown.reason = KeptReason::CatchUp;
        }
    }

    pub(super) fn awaits_catch_up(&self) -> bool {
        self.rows.iter().any(|row| row.fate == Fate::Keep(KeptReason::CatchUp))
    }

    /// Counts the selected messages. An unreadable row counts as one.
    pub(super) fn count(&self) -> u64 {
        (self.messages(|_| true).len() + self.unreadable.len()) as u64
    }

    fn messages(&self, is_wanted: impl Fn(Fate) -> bool) -> BTreeSet<MessageId> {
        self.rows.iter().filter(|row| is_wanted(row.fate)).map(|row| row.message).collect()
    }

    fn kept_messages(&self) -> BTreeSet<MessageId> {
        self.messages(|fate| matches!(fate, Fate::Keep(_)))
    }

    /// Returns the messages that can be deleted: those that some handler hasn't had, and the others.
    pub(super) fn deletable(&self) -> (Vec<MessageId>, Vec<MessageId>) {
        let undelivered = self.messages(|fate| fate == Fate::Delete { is_undelivered: true });
        let all = self.messages(|_| true);
        all.difference(&self.kept_messages()).copied().partition(|message| undelivered.contains(message))
    }

    /// Returns the messages that are owed to a handler, oldest first. It omits rows with the ordering key of a dead letter that
    /// stays, because they would wait for an operator.
    pub(super) fn awaited(&self) -> Vec<MessageId> {
        let with = |reason| self.rows.iter().filter(move |row| row.fate == Fate::Keep(reason));
        let queue = |row: &SelectedRow| Some((row.shown.handler.clone(), row.ordering_key.clone()?));
        let owed: BTreeSet<_> = with(KeptReason::Owed).map(|row| row.message).collect();
        // The replay of a dead letter is owed, and resolves it.
        let is_final = |row: &&SelectedRow| !owed.contains(&row.message);
        let blocked: BTreeSet<_> = with(KeptReason::DeadLetter).filter(is_final).filter_map(queue).collect();
        let is_free = |row: &&SelectedRow| queue(row).is_none_or(|queue| !blocked.contains(&queue));
        with(KeptReason::Owed).filter(is_free).map(|row| row.message).collect()
    }

    /// Returns the rows that stay. With `includes_deletable`, these are also the rows of the messages that could be deleted.
    pub(super) fn into_left(self, includes_deletable: bool) -> Vec<KeptRow> {
        let kept = self.kept_messages();
        let is_left = |row: &SelectedRow| match row.fate {
            Fate::Keep(_) => true,
            Fate::Delete { .. } => includes_deletable && !kept.contains(&row.message),
        };
        self.rows.into_iter().filter(is_left).map(|row| row.shown).chain(self.unreadable).collect()
    }
}
