//! Gives one handler deliveries of events that are still kept.
//!
//! It reads the outbox in the order of the ids, a part at a time, until it has reached the end. An event that the handler gets
//! in between is reached later, and repeated. So the handler ends on the newest event of each key. That holds only if no relay
//! has a row of the key while its deliveries are added. Such a key is put off to the next round.

use super::{OperateError, OutboxOperator};
use crate::{
    event::EventName,
    row::{ErrorClass, HandlerState, Progress, RowId},
    store::{Control, Registered, RegistryUpdate, suggestion},
    tuning::{CHUNK, LINGER},
};
use chrono::{DateTime, Utc};
use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::xxh3_64;

/// How long busy keys are tried again, and the pause between two rounds.
const PATIENCE: Duration = Duration::from_mins(1);
const PAUSE: Duration = Duration::from_millis(50);

/// Past events that a handler gets, for [`catch_up`](OutboxOperator::catch_up).
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct CatchUp<'a> {
    /// The id of the handler or publication.
    pub handler: &'a str,
    /// The name of the only event, without the version; `None`: all that the handler is owed.
    pub event: Option<&'a str>,
    /// Events that were dispatched at this time or later.
    pub since: DateTime<Utc>,
    /// Events that were dispatched until this time; `None`: all. With a time, the handler can end on an old event.
    pub until: Option<DateTime<Utc>>,
    /// Only counts the events.
    pub dry_run: bool,
    /// Replaces the database's clock in tests.
    pub(super) now: Option<DateTime<Utc>>,
}

impl<'a> CatchUp<'a> {
    /// All events of this handler since this time.
    pub fn new(handler: &'a str, since: DateTime<Utc>) -> Self {
        Self { handler, event: None, since, until: None, dry_run: false, now: None }
    }
}

/// The result of a catch-up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CatchUpReport {
    /// The number of new deliveries.
    pub events: u64,
    /// When the first of their events was dispatched. Older ones may have been purged.
    pub oldest: Option<DateTime<Utc>>,
    /// Ordering keys that relays were handling for a whole minute. Some of their events are missing; repeat the catch-up.
    pub busy_keys: Vec<String>,
}

/// The first row of a message, as a catch-up reads it.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct PastRow {
    /// The row.
    pub id: RowId,
    /// Its event.
    pub event: EventName,
    /// Its ordering key.
    pub key: Option<String>,
    /// When it was dispatched or resolved.
    pub finished_at: Option<DateTime<Utc>>,
    /// Whether the newest row of the message is dispatched.
    pub is_dispatched: bool,
    /// The progress of the newest row.
    pub progress: Progress,
    /// Whether it has a lease, even an expired one: its mark can still arrive.
    pub is_leased: bool,
}

/// The delivery that a message has already.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PastDelivery {
    /// A relay has it.
    Leased,
    /// An operator has skipped it, so it stays as it is.
    Skipped,
    /// It waits, or is a dead letter. A catch-up of all events replaces it, so that it comes after the earlier ones.
    Open,
    /// It was given up, or its replay has succeeded. Any catch-up replaces it.
    Ended,
}

impl PastDelivery {
    /// Classifies the newest row of a delivery.
    pub fn of(is_leased: bool, is_resolved: bool, is_operated: bool, class: Option<ErrorClass>) -> Self {
        match (is_leased, is_resolved) {
            (true, _) => Self::Leased,
            (false, false) => Self::Open,
            (false, true) if is_operated && class != Some(ErrorClass::TooLate) => Self::Skipped,
            (false, true) => Self::Ended,
        }
    }
}

/// One part of a catch-up.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct CatchUpStep<'a> {
    /// The request, with the stored id of the handler.
    pub request: CatchUp<'a>,
    /// The operator.
    pub by: &'a str,
    /// The operator's reason.
    pub reason: Option<&'a str>,
    /// Replaces the database's clock in tests.
    pub now: Option<DateTime<Utc>>,
    /// The last row that was read. `None`: the store chooses one before all that the request selects.
    pub after: Option<RowId>,
    /// The handler's events, each with the versions that it declines.
    events: BTreeMap<String, BTreeSet<u16>>,
    /// In later rounds, the keys that were put off, each with its first missing row.
    only: Option<BTreeMap<String, RowId>>,
    put_off: BTreeMap<String, RowId>,
    /// The hashes of the keys that have got a delivery. Clones share them, because they can be millions.
    begun: Arc<Mutex<HashSet<u64>>>,
    report: CatchUpReport,
}

impl CatchUpStep<'_> {
    /// The number of rows that a store reads in one step.
    pub const ROWS: u32 = CHUNK;

    /// Whether it is for the keys that an earlier round has put off. A store may then wait a moment for their rows.
    pub fn is_repeated(&self) -> bool {
        self.only.is_some()
    }

    /// Whether the handler may get the event of a row, now or once the row is marked.
    pub fn wants(&self, row: &PastRow) -> bool {
        let CatchUp { handler, since, until, dry_run, .. } = self.request;
        let is_done = row.is_dispatched || row.progress.get(handler) == Some(&HandlerState::Done);
        let is_in_time = match row.finished_at {
            Some(at) => at >= since && until.is_none_or(|until| at <= until),
            None => until.is_none(),
        };
        let first = |keys: &BTreeMap<String, RowId>| row.key.as_ref().and_then(|key| keys.get(key)).copied();
        (is_done || (row.is_leased && row.key.is_some() && !dry_run))
            && is_in_time
            && self.events.contains_key(&*row.event.name)
            && first(&self.put_off).is_none()
            && self.only.as_ref().is_none_or(|only| first(only).is_some_and(|first| row.id >= first))
    }

    /// Returns the rows that get deliveries, and counts them. `busy` are the keys of which a relay has a row in the
    /// outbox. The store holds the lanes of all keys since before it read any of this.
    pub fn choose(
        &mut self,
        rows: &[PastRow],
        busy: &BTreeSet<String>,
        delivery: impl Fn(RowId) -> Option<PastDelivery>,
    ) -> Vec<RowId> {
        // Replacing only some deliveries of a key would move them behind later ones.
        let is_part = self.request.event.is_some() || self.request.until.is_some();
        // Earlier events would come behind a delivery that runs, and its row can be purged before the next round repeats it.
        let running = rows.iter().filter(|row| delivery(row.id) == Some(PastDelivery::Leased));
        let busy: BTreeSet<_> = running.filter_map(|row| row.key.as_ref()).chain(busy).collect();
        let mut chosen = Vec::new();
        let mut begun = self.begun.lock().unwrap_or_else(PoisonError::into_inner);
        for row in rows {
            if !self.wants(row) {
                continue;
            }
            let (delivery, hash) = (delivery(row.id), row.key.as_ref().map(|key| xxh3_64(key.as_bytes())));
            // A resolved dead letter is kept longer than the later events of its key, so it may not be the first one to repeat.
            let is_resolved = row.finished_at.is_some() && !row.is_dispatched;
            if is_resolved && hash.is_some_and(|hash| !begun.contains(&hash)) {
                continue;
            }
            let is_leased = row.is_leased || delivery == Some(PastDelivery::Leased);
            let is_declined = self.events[&*row.event.name].contains(&row.event.version);
            match &row.key {
                Some(key) if !self.request.dry_run && (is_leased || busy.contains(key)) => {
                    self.put_off.insert(key.clone(), row.id);
                }
                _ if delivery == Some(PastDelivery::Skipped) => {}
                _ if delivery == Some(PastDelivery::Open) && is_part => {}
                // A delivery of such a version can still run, so it must stay behind the earlier events.
                _ if is_declined && delivery != Some(PastDelivery::Open) => {}
                None if is_leased => {}
                _ => {
                    chosen.push(row.id);
                    begun.extend(hash);
                    self.report.oldest = self.report.oldest.into_iter().chain(row.finished_at).min();
                }
            }
        }
        self.report.events += chosen.len() as u64;
        chosen
    }
}

pub(super) async fn catch_up<S: OutboxOperator + ?Sized>(
    store: &S,
    request: &CatchUp<'_>,
    by: &str,
    reason: Option<&str>,
) -> Result<CatchUpReport, OperateError> {
    OperateError::check_texts(by, reason)?;
    let control = store.control(request.now).await?;
    let request = CatchUp { handler: control.handler(request.handler)?, ..*request };
    let events = events_of(&control, &request)?;
    let (only, put_off, begun, report) = <_>::default();
    let mut step = CatchUpStep {
        request,
        by,
        reason,
        now: request.now,
        after: None,
        events,
        only,
        put_off,
        begun,
        report,
    };
    let (mut opened, mut first_round_ended) = (None::<Instant>, None);
    loop {
        if !request.dry_run && opened.is_none_or(|at| at.elapsed() >= LINGER / 2) {
            open_queue(store, &request).await?;
            opened = Some(Instant::now());
        }
        if store.catch_up_step(&mut step).await? {
            continue;
        }
        let busy = std::mem::take(&mut step.put_off);
        if busy.is_empty() || first_round_ended.get_or_insert_with(Instant::now).elapsed() >= PATIENCE {
            return Ok(CatchUpReport { busy_keys: busy.into_keys().collect(), ..step.report });
        }
        step.after = busy.values().min().map(|first| RowId(first.0 - 1));
        step.only = Some(busy);
        sleep(PAUSE).await;
        // A deploy can give the handler another event of these keys meanwhile.
        step.events = events_of(&store.control(request.now).await?, &request)?;
    }
}

/// The events that the handler is owed, each with the versions that it declines.
fn events_of(
    control: &Control,
    request: &CatchUp<'_>,
) -> Result<BTreeMap<String, BTreeSet<u16>>, OperateError> {
    let CatchUp { handler: id, event, .. } = *request;
    let subscriptions = || control.registered(id).flat_map(Registered::subscriptions);
    let wanted = subscriptions().filter(|(name, _)| event.is_none_or(|event| *name == event));
    let events: BTreeMap<_, _> =
        wanted.map(|(name, subscription)| (name.clone(), subscription.declined().collect())).collect();
    if events.is_empty() {
        let nearest =
            event.and_then(|event| suggestion(event, subscriptions().map(|(name, _)| name.as_str())));
        let (event, nearest) = (event.map(str::to_owned), nearest.map(str::to_owned));
        return Err(OperateError::NotOwed { id: id.to_owned(), event, nearest });
    }
    Ok(events)
}

async fn open_queue<S: OutboxOperator + ?Sized>(
    store: &S,
    request: &CatchUp<'_>,
) -> Result<(), OperateError> {
    let change = |control: &mut Control| control.need_queue(request.handler);
    store.update_registry(&RegistryUpdate { change: &change, now: request.now }).await?;
    let control = store.control(request.now).await?;
    if control.queues.contains(request.handler) {
        return Ok(());
    }
    Err(OperateError::OldRelays { relays: control.old_relays.into_iter().collect() })
}
