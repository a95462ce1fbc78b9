//! Runs a catch-up, which gives one handler deliveries of retained past events. `store::catch_up` decides what each
//! step does.

use super::{
    LeftOut, OperateError,
    calls::{AffectedCalls, Consequence},
};
use crate::{
    row::RowId,
    store::{
        Control, HeaderFilter, OutboxStore, RegisteredHandler, RegistryUpdate,
        catch_up::{Job, KeyNote, Omission, Reached, Repeats, Step},
        delivery::queue_key,
        suggestion,
    },
    tuning::RESTART_GRACE_PERIOD,
};
use chrono::{DateTime, Utc};
use std::{
    collections::{BTreeSet, HashSet},
    time::Duration,
};
use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::xxh3_64;

/// The maximum number of ordering keys in a list of a report.
const MAX_LISTED_KEYS: usize = 1_000;
/// How long deliveries get to finish before they count as waiting. A healthy independent handler nearly always has some.
const WAITING_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a catch-up (delivering past events to one handler) retries ordering keys that relays are handling.
const BUSY_KEYS_TIMEOUT: Duration = Duration::from_mins(1);
/// The delay before retrying the ordering keys whose past events couldn't be queued because relays were handling those
/// keys.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// How long a relay that resumes a catch-up (delivering past events to one handler) retries ordering keys that are in
/// use. The timeout is short, because these retries delay the claims of all relays.
const RESUMED_BUSY_KEYS_TIMEOUT: Duration = Duration::from_secs(5);

/// Selects the past events to deliver to a handler, for [`catch_up`](super::OutboxOperator::catch_up).
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct CatchUp<'a> {
    /// The id of the handler or publication.
    pub handler: &'a str,
    /// The only event name to deliver, without the version. `None` selects all events that the handler subscribes to.
    pub event: Option<&'a str>,
    /// Only the events with this header, such as those of one customer.
    pub header: Option<&'a HeaderFilter>,
    /// The earliest dispatch time of the selected events.
    pub since: DateTime<Utc>,
    /// The latest dispatch time of the selected events; `None` for no limit. With a limit, the last event that the
    /// handler receives for a key can be outdated.
    pub until: Option<DateTime<Utc>>,
    /// Only the received events that were stored while no handler had them, and that no catch-up has given this one.
    pub only_unhandled: bool,
    /// Whether the handler may get events that it has had. **That repeats their effects,** even with `Tx`. Without this, a catch-up is
    /// refused if it would repeat events, or if that isn't recorded.
    pub repeat: bool,
    /// Whether to only count the selected events, without delivering them.
    pub dry_run: bool,
    /// The number of events above which a dry run stops counting.
    pub(super) max_events: u64,
}

impl<'a> CatchUp<'a> {
    /// Selects all events of `handler` that were dispatched at `since` or later.
    pub fn new(handler: &'a str, since: DateTime<Utc>) -> Self {
        Self {
            handler,
            event: None,
            header: None,
            since,
            until: None,
            only_unhandled: false,
            repeat: false,
            dry_run: false,
            max_events: u64::MAX,
        }
    }
}

/// The result of a catch-up, which delivers past events to one handler.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CatchUpReport {
    /// The number of past events that were queued for the handler.
    pub events: u64,
    /// When the oldest of the selected past events was dispatched. Older events may have been purged.
    pub oldest: Option<DateTime<Utc>>,
    /// The ordering keys whose past events aren't all queued yet, because relays were handling those keys for a whole
    /// minute. Relays keep trying to queue the rest.
    pub busy_keys: Vec<String>,
    /// The requested past events that are still stored but aren't delivered to the handler.
    pub left_out: LeftOut,
    /// The queued events that the handler has probably handled before.
    pub repeats: Repeats,
    /// The first thousand ordering keys of which the handler has had a newer event than a selected one, and doesn't get it again. A
    /// handler that overwrites can end on an old event there.
    pub newer_keys: Vec<String>,
    /// The first thousand ordering keys that the handler would get out of order: they are selected only in part and have waiting
    /// deliveries, or an unfinished event precedes a selected one. Only a dry run lists any, because such a catch-up is refused.
    pub waiting_keys: Vec<String>,
    /// The uncertain calls among the queued events. Their deliveries become dead letters again, without a call.
    #[doc(hidden)]
    pub calls: AffectedCalls,
}

/// Collects the notes of a catch-up's steps.
#[derive(Default)]
struct Keys {
    /// The hashes of the keys with a chosen event.
    chosen: HashSet<u64>,
    /// The hashes of the keys with an unfinished event that the handler is owed.
    owed: HashSet<u64>,
    newer: BTreeSet<String>,
    waiting: BTreeSet<String>,
    /// The keys in which a chosen event would overtake an unfinished one.
    overtaking: BTreeSet<String>,
}

impl Keys {
    fn add(&mut self, key: String, note: KeyNote) {
        let hash = xxh3_64(key.as_bytes());
        match note {
            KeyNote::Chosen | KeyNote::ChosenBehindWaiting => self.chosen.extend([hash]),
            KeyNote::Owed => self.owed.extend([hash]),
            KeyNote::Had | KeyNote::FinishedOutOfTurn => {}
        }
        let list = match note {
            KeyNote::ChosenBehindWaiting => &mut self.waiting,
            KeyNote::Had if self.chosen.contains(&hash) => &mut self.newer,
            KeyNote::FinishedOutOfTurn if self.owed.contains(&hash) => &mut self.overtaking,
            _ => return,
        };
        if list.len() < MAX_LISTED_KEYS {
            list.insert(key);
        }
    }
}

impl CatchUpReport {
    fn of(Step { job, repeats, unrecorded, uncertain, .. }: Step, keys: Keys) -> Self {
        let mut calls = AffectedCalls::default();
        for id in uncertain {
            calls.insert(Consequence::StaysUncertain, &job.handler, false, id);
        }
        let rows = job.named.into_iter().map(|(id, why)| (RowId(id), why));
        let rows = rows.chain(unrecorded.into_iter().map(|id| (id, Omission::Unrecorded))).collect();
        let busy_keys = job.busy_keys.unwrap_or_default().into_keys().collect();
        Self {
            events: job.events,
            oldest: job.oldest,
            busy_keys,
            repeats,
            newer_keys: Vec::from_iter(keys.newer),
            waiting_keys: Vec::new(),
            calls,
            left_out: LeftOut { count: job.left_out, rows },
        }
    }

    /// Whether the handler receives every requested event that is still retained.
    pub fn is_complete(&self) -> bool {
        self.busy_keys.is_empty() && self.left_out.count == 0
    }

    /// Checks whether the catch-up that this dry run has counted can start.
    ///
    /// # Errors
    ///
    /// [`OperateError::Repeats`], [`OperateError::WaitingDeliveries`].
    pub fn check(&self, request: &CatchUp<'_>) -> Result<(), OperateError> {
        let id = request.handler.to_owned();
        if self.repeats.are_possible() && !request.repeat {
            return Err(OperateError::Repeats { id, events: self.events, repeats: Box::new(self.repeats) });
        }
        if !self.waiting_keys.is_empty() {
            return Err(OperateError::WaitingDeliveries { id, keys: self.waiting_keys.clone() });
        }
        Ok(())
    }
}

pub(super) async fn catch_up<S: OutboxStore + ?Sized>(
    store: &S,
    request: &CatchUp<'_>,
    by: &str,
    reason: Option<&str>,
) -> Result<CatchUpReport, OperateError> {
    OperateError::check_texts(by, reason)?;
    let CatchUp { handler, event, header, since, until, only_unhandled, repeat, dry_run, .. } = *request;
    let control = store.control().await?;
    let mut job = Job::new(control.handler(handler)?, since, by);
    job.event = event.map(str::to_owned);
    job.until = until;
    job.reason = reason.map(str::to_owned);
    job.header = header.cloned();
    job.only_unhandled = only_unhandled;
    job.skips_repeats = !repeat;
    let mut step = Step::new(job, &control);
    step.max_events = request.max_events;
    step.is_owed().ok_or_else(|| not_owed(&control, &step.job))?;
    // Finish the handler's earlier catch-ups first. Without a long-running relay, nothing else would finish them.
    let id = step.job.handler.clone();
    for earlier in control.catch_ups.iter().filter(|earlier| earlier.handler == id && !dry_run) {
        finish(store, earlier.clone(), &control).await?;
        // Finishing can take seconds, during which a deploy can change the handler's subscriptions.
        step.refresh(&store.control().await?);
    }
    let counted = count(store, step.clone(), &control).await?;
    // A repeat of everything also takes the events that are dispatched meanwhile.
    let repeats_all = repeat && !step.job.is_partial();
    if dry_run || (counted.events == 0 && !repeats_all) {
        return Ok(counted);
    }
    counted.check(request)?;
    let keys = run(store, &mut step, BUSY_KEYS_TIMEOUT).await?;
    match step.reached {
        Reached::TakenOver => Err(OperateError::TakenOver { id }),
        _ if !step.is_owed() => Err(not_owed(&control, &step.job)),
        _ => Ok(CatchUpReport::of(step, keys)),
    }
}

/// Makes a dry run of a catch-up.
async fn count<S: OutboxStore + ?Sized>(
    store: &S,
    mut step: Step,
    control: &Control,
) -> Result<CatchUpReport, OperateError> {
    step.dry_run = true;
    let mut keys = run(store, &mut step, Duration::ZERO).await?;
    let mut waiting = std::mem::take(&mut keys.waiting);
    let handler = &step.job.handler;
    let can_finish = waiting.len() < MAX_LISTED_KEYS && control.runs(handler, |_| true);
    let started = Instant::now();
    while can_finish && !waiting.is_empty() && started.elapsed() < WAITING_TIMEOUT {
        sleep(RETRY_DELAY).await;
        let queued: BTreeSet<_> = waiting.iter().map(|key| queue_key(handler, key)).collect();
        let open = store.open_queue_keys(&queued).await?;
        waiting.retain(|key| open.contains(&queue_key(handler, key)));
    }
    waiting.append(&mut keys.overtaking);
    let waiting_keys = waiting.into_iter().take(MAX_LISTED_KEYS).collect();
    Ok(CatchUpReport { waiting_keys, ..CatchUpReport::of(step, keys) })
}

/// Resumes an interrupted catch-up (delivering past events to one handler), and logs the result if it completes.
pub(crate) async fn finish<S: OutboxStore + ?Sized>(
    store: &S,
    job: Job,
    control: &Control,
) -> Result<(), OperateError> {
    let mut step = Step::new(job, control);
    let keys = run(store, &mut step, RESUMED_BUSY_KEYS_TIMEOUT).await?;
    if step.reached == Reached::End {
        let handler = step.job.handler.clone();
        let CatchUpReport { events, left_out, .. } = CatchUpReport::of(step, keys);
        if left_out.count == 0 {
            tracing::info!(handler, events, "an interrupted catch-up has ended");
        } else {
            tracing::warn!(handler, events, %left_out, "an interrupted catch-up has ended, and has left out events");
        }
    }
    Ok(())
}

/// Queues past events for a handler, step by step, until the job ends or relays have kept the remaining ordering keys
/// busy for `retry_timeout`.
async fn run<S: OutboxStore + ?Sized>(
    store: &S,
    step: &mut Step,
    retry_timeout: Duration,
) -> Result<Keys, OperateError> {
    if !step.dry_run && !step.is_stored {
        step.only_stores = true;
        store.catch_up_step(step).await?;
    }
    let mut keys = Keys::default();
    let mut registered = None::<(Instant, BTreeSet<String>)>;
    let mut first_round_ended = None;
    loop {
        let events = step.selected_events();
        let is_outdated = |(at, known): &(Instant, BTreeSet<String>)| {
            at.elapsed() >= RESTART_GRACE_PERIOD / 2 || *known != events
        };
        if !step.dry_run && step.is_owed() && registered.as_ref().is_none_or(is_outdated) {
            register(store, step).await?;
            registered = Some((Instant::now(), events));
        }
        store.catch_up_step(step).await?;
        for (key, note) in step.notes.drain(..) {
            keys.add(key, note);
        }
        match step.reached {
            Reached::Row if step.job.events <= step.max_events => {}
            Reached::EndOfRound
                if first_round_ended.get_or_insert_with(Instant::now).elapsed() < retry_timeout =>
            {
                sleep(RETRY_DELAY).await;
                // Meanwhile, a deploy can subscribe the handler to another event of these keys.
                step.refresh(&store.control().await?);
            }
            _ => return Ok(keys),
        }
    }
}

fn not_owed(control: &Control, job: &Job) -> OperateError {
    let names = control
        .registered(&job.handler)
        .flat_map(RegisteredHandler::subscriptions)
        .map(|(name, _)| name.as_str());
    let nearest = job.event.as_ref().and_then(|event| suggestion(event, names)).map(str::to_owned);
    OperateError::NotOwed { id: job.handler.clone(), event: job.event.clone(), nearest }
}

/// Opens the handler's queue, and records what the stored job selects. That changes the version of the registry, so each relay reads
/// the job before it starts further rows.
async fn register<S: OutboxStore + ?Sized>(store: &S, step: &mut Step) -> Result<(), OperateError> {
    let change = |control: &mut Control| {
        control.keep_queue_open(&step.job.handler);
        // Events without a handler record in their own rows who has got them.
        if !step.job.only_unhandled {
            control.record_catch_up(&step.job, step.selected_events());
        }
    };
    store.update_registry(&RegistryUpdate { change: &change }).await?;
    // Another catch-up of the handler can have begun at the same time.
    step.refresh(&store.control().await?);
    Ok(())
}
