//! Deletes the events about one person, without losing work that handlers are still owed.
//!
//! An erasure first checks that the database hides no rows from it. It then repeats these steps until nothing more can be deleted:
//!
//! 1. search both tables for the selected rows, and refuse if they belong to several tenants or sources;
//! 2. let the store delete the messages that no row holds back. It decides that again, under its locks;
//! 3. wait for the owed messages, if the request allows it. Their handlers can store further matches, such as webhook requests.
//!
//! Finally it counts the matches among the received events. If nothing has matched but a similar spelling is stored, it fails.

mod identity;
mod request;
mod scan;

pub use request::Erase;

use super::{
    EraseReport, KeptReason, ListFilter, ListRequest, OperateError, OutboxOperator, ReceivedMatches,
};
use crate::{
    event::MessageId,
    store::{StoreError, StoreErrorKind},
};
use chrono::{DateTime, Utc};
use request::open_state;
use scan::Scanned;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::Instant;

/// The most messages that one transaction deletes. MariaDB rewrites an `IN` list of 1,000 values as a join.
const DELETE_BATCH_SIZE: usize = 500;

/// The most rounds that delete without a wait. One round may not suffice, because meanwhile a relay can finish an event, or a
/// past event can be copied into a handler's queue.
const MAX_ROUNDS: usize = 3;

/// The interval at which an erasure checks a message that it waits for.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The most tenants or sources that an error names.
const MAX_NAMED_OWNERS: usize = 10;

pub(super) async fn erase<S: OutboxOperator + ?Sized>(
    store: &S,
    request: &Erase<'_>,
) -> Result<EraseReport, OperateError> {
    request.check()?;
    store.check_erasure().await?;
    let mut erasure = Erasure {
        store,
        request,
        started: Instant::now(),
        now: DateTime::UNIX_EPOCH,
        owners: BTreeMap::new(),
        deleted: BTreeSet::new(),
    };
    let mut scanned = erasure.scan(None).await?;
    let mut report = EraseReport { matches: scanned.count(), ..EraseReport::default() };
    let mut other_spelling = scanned.other_spelling.take();
    if request.dry_run {
        let (undelivered, finished) = scanned.deletable();
        report.undelivered = undelivered.len() as u64;
        report.events = report.undelivered + finished.len() as u64;
    } else {
        scanned = erasure.delete_and_wait(scanned, &mut report).await?;
    }
    report.left = scanned.into_left(!request.dry_run);
    report.received = erasure.received(&mut other_spelling).await?;
    if let Some(stored) = other_spelling.filter(|_| report.matches == 0 && report.received.is_none()) {
        return Err(OperateError::Misspelled { stored });
    }
    if request.dry_run || report.is_complete() {
        Ok(report)
    } else {
        Err(OperateError::Incomplete(Box::new(report)))
    }
}

/// An erasure in progress.
struct Erasure<'a, S: ?Sized> {
    store: &'a S,
    request: &'a Erase<'a>,
    started: Instant,
    /// The time of the last scan, by the database's clock.
    now: DateTime<Utc>,
    /// The tenants and sources of all scans. After the first tenant's events are deleted, a scan could find only another one's.
    owners: BTreeMap<String, BTreeSet<String>>,
    /// The messages that are known to be deleted since the last scan.
    deleted: BTreeSet<MessageId>,
}

impl<S: OutboxOperator + ?Sized> Erasure<'_, S> {
    async fn scan(&mut self, last: Option<&Scanned>) -> Result<Scanned, OperateError> {
        let (since, deleted) = (self.now, std::mem::take(&mut self.deleted));
        self.now = self.store.control().await?.at;
        let mut scanned = match last {
            Some(last) => last.read_again(self.store, self.request, &deleted, since, self.now).await?,
            None => Scanned::read(self.store, self.request, self.now).await?,
        };
        for (header, values) in std::mem::take(&mut scanned.owners) {
            let known = self.owners.entry(header.clone()).or_default();
            known.extend(values);
            if known.len() > 1 {
                let values = known.iter().take(MAX_NAMED_OWNERS).cloned().collect();
                return Err(OperateError::Ambiguous { header, values });
            }
        }
        // After the scan, which can take long.
        if self.has_catch_up().await? {
            scanned.keep_for_catch_up();
        }
        Ok(scanned)
    }

    async fn has_catch_up(&self) -> Result<bool, StoreError> {
        Ok(!self.store.control().await?.catch_ups.is_empty())
    }

    /// Deletes what it may, and returns the last scan.
    async fn delete_and_wait(
        &mut self,
        mut scanned: Scanned,
        report: &mut EraseReport,
    ) -> Result<Scanned, OperateError> {
        let mut rounds = 0;
        while rounds < MAX_ROUNDS {
            let (undelivered, finished) = scanned.deletable();
            let awaited = scanned.awaited();
            let waits = self.may_wait() && (scanned.awaits_catch_up() || !awaited.is_empty());
            if undelivered.is_empty() && finished.is_empty() && !waits {
                break;
            }
            let undelivered = self.delete(&undelivered).await?;
            report.undelivered += undelivered;
            report.events += undelivered + self.delete(&finished).await?;
            if waits {
                self.wait_for(&awaited).await?;
            } else {
                rounds += 1;
            }
            scanned = self.scan(Some(&scanned)).await?;
        }
        Ok(scanned)
    }

    async fn delete(&mut self, messages: &[MessageId]) -> Result<u64, StoreError> {
        let mut deleted = 0;
        for batch in messages.chunks(DELETE_BATCH_SIZE) {
            let erased = self.store.erase_messages(self.request, batch).await?;
            if erased == batch.len() as u64 {
                self.deleted.extend(batch);
            }
            deleted += erased;
        }
        Ok(deleted)
    }

    fn may_wait(&self) -> bool {
        self.started.elapsed() < self.request.wait
    }

    /// Waits until catch-ups have ended and no handler is owed these messages, or until one of them is a dead letter, which can block
    /// the others. It reads them by their ids, so that a long wait doesn't repeat the scan.
    async fn wait_for(&self, messages: &[MessageId]) -> Result<(), StoreError> {
        while self.may_wait() && self.has_catch_up().await? {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        for message in messages {
            let filter = ListFilter { message_id: Some(*message), ..ListFilter::default() };
            let list =
                ListRequest { limit: ListRequest::MAX_LIMIT, headers: true, ..ListRequest::new(&filter) };
            while self.may_wait() {
                let rows = self.store.list(&list).await?.rows;
                let selected = rows.iter().filter(|row| self.request.fate(row, self.now).is_some());
                let states: Vec<_> = selected.filter_map(|row| open_state(row, self.now)).collect();
                if states.contains(&KeptReason::Owed) {
                    tokio::time::sleep(POLL_INTERVAL).await;
                } else if states.contains(&KeptReason::DeadLetter) {
                    return Ok(());
                } else {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Counts the matches among the received events, and sets `other_spelling` if they have one.
    async fn received(
        &self,
        other_spelling: &mut Option<String>,
    ) -> Result<Option<ReceivedMatches>, StoreError> {
        let Some(received) = self.store.received_events().await? else { return Ok(None) };
        let scan = async {
            received.check_erasure().await?;
            Scanned::read(&*received, self.request, self.now).await
        };
        let events = match scan.await {
            Ok(mut scanned) => {
                *other_spelling = other_spelling.take().or(scanned.other_spelling.take());
                Some(scanned.count())
            }
            Err(error) if error.kind() == StoreErrorKind::Denied => None,
            Err(error) => return Err(error),
        };
        let command = received.origin().command(&self.request.arguments());
        Ok((events != Some(0)).then_some(ReceivedMatches { events, command }))
    }
}
