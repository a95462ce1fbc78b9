//! Runs a catch-up, which gives one handler deliveries of retained past events. `store::catch_up` decides what each
//! step does.

use super::{LeftOut, OperateError};
use crate::{
    row::RowId,
    store::{
        Control, HeaderFilter, OutboxStore, RegisteredHandler, RegistryUpdate,
        catch_up::{Job, Reached, Repeats, Step},
        suggestion,
    },
    tuning::RESTART_GRACE_PERIOD,
};
use chrono::{DateTime, Utc};
use std::time::Duration;
use tokio::time::{Instant, sleep};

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
    /// Whether to only count the selected events, without delivering them.
    pub dry_run: bool,
    /// Replaces the database's clock in tests.
    pub(super) now: Option<DateTime<Utc>>,
}

impl<'a> CatchUp<'a> {
    /// Selects all events of `handler` that were dispatched at `since` or later.
    pub fn new(handler: &'a str, since: DateTime<Utc>) -> Self {
        Self { handler, event: None, header: None, since, until: None, dry_run: false, now: None }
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
}

impl CatchUpReport {
    fn of(Step { job, repeats, .. }: Step) -> Self {
        let rows = job.named.into_iter().map(|(id, why)| (RowId(id), why)).collect();
        let busy_keys = job.busy_keys.unwrap_or_default().into_keys().collect();
        Self {
            events: job.events,
            oldest: job.oldest,
            busy_keys,
            repeats,
            left_out: LeftOut { count: job.left_out, rows },
        }
    }

    /// Whether the handler receives every requested event that is still retained.
    pub fn is_complete(&self) -> bool {
        self.busy_keys.is_empty() && self.left_out.count == 0
    }
}

pub(super) async fn catch_up<S: OutboxStore + ?Sized>(
    store: &S,
    request: &CatchUp<'_>,
    by: &str,
    reason: Option<&str>,
) -> Result<CatchUpReport, OperateError> {
    OperateError::check_texts(by, reason)?;
    let CatchUp { handler, event, header, since, until, dry_run, now } = *request;
    let control = store.control(now).await?;
    let mut job = Job::new(control.handler(handler)?, since, by);
    job.event = event.map(str::to_owned);
    job.until = until;
    job.reason = reason.map(str::to_owned);
    job.header = header.cloned();
    let mut step = Step::new(job, &control, now);
    step.dry_run = dry_run;
    if !step.is_owed() {
        return Err(not_owed(&control, &step.job));
    }
    // Finish the handler's earlier catch-ups first. Without a long-running relay, nothing else would finish them.
    let id = step.job.handler.clone();
    for earlier in control.catch_ups.iter().filter(|earlier| earlier.handler == id && !dry_run) {
        finish(store, earlier.clone(), &control, now).await?;
        // Finishing can take seconds, during which a deploy can change the handler's subscriptions.
        step.refresh(&store.control(now).await?);
    }
    run(store, &mut step, BUSY_KEYS_TIMEOUT).await?;
    match step.reached {
        Reached::TakenOver => Err(OperateError::TakenOver { id }),
        _ if !step.is_owed() => Err(not_owed(&control, &step.job)),
        _ => Ok(CatchUpReport::of(step)),
    }
}

/// Resumes an interrupted catch-up (delivering past events to one handler), and logs the result if it completes.
pub(crate) async fn finish<S: OutboxStore + ?Sized>(
    store: &S,
    job: Job,
    control: &Control,
    now: Option<DateTime<Utc>>,
) -> Result<(), OperateError> {
    let mut step = Step::new(job, control, now);
    run(store, &mut step, RESUMED_BUSY_KEYS_TIMEOUT).await?;
    if step.reached == Reached::End {
        let handler = step.job.handler.clone();
        let CatchUpReport { events, left_out, .. } = CatchUpReport::of(step);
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
) -> Result<(), OperateError> {
    let mut opened = None::<Instant>;
    let mut first_round_ended = None;
    loop {
        if !step.dry_run && step.is_owed() && opened.is_none_or(|at| at.elapsed() >= RESTART_GRACE_PERIOD / 2)
        {
            open_queue(store, step).await?;
            opened = Some(Instant::now());
        }
        store.catch_up_step(step).await?;
        match step.reached {
            Reached::Row => {}
            Reached::EndOfRound
                if first_round_ended.get_or_insert_with(Instant::now).elapsed() < retry_timeout =>
            {
                sleep(RETRY_DELAY).await;
                // Meanwhile, a deploy can subscribe the handler to another event of these keys.
                step.refresh(&store.control(step.now).await?);
            }
            _ => return Ok(()),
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

async fn open_queue<S: OutboxStore + ?Sized>(store: &S, step: &Step) -> Result<(), OperateError> {
    let change = |control: &mut Control| control.keep_queue_open(&step.job.handler);
    store.update_registry(&RegistryUpdate { change: &change, now: step.now }).await?;
    Ok(())
}
