//! Gives one handler deliveries of events that are still kept. `store::catch_up` has the decisions.

use super::{LeftOut, OperateError};
use crate::{
    row::RowId,
    store::{
        Control, HeaderFilter, OutboxStore, Registered, RegistryUpdate,
        catch_up::{Job, Reached, Step},
        suggestion,
    },
    tuning::LINGER,
};
use chrono::{DateTime, Utc};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a command tries busy keys again, and the pause between two rounds.
const PATIENCE: Duration = Duration::from_mins(1);
const PAUSE: Duration = Duration::from_millis(50);

/// The same for a job that was left unfinished. It is short, because such a round holds up claims.
const SHORT_PATIENCE: Duration = Duration::from_secs(5);

/// Past events that a handler gets, for [`catch_up`](super::OutboxOperator::catch_up).
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct CatchUp<'a> {
    /// The id of the handler or publication.
    pub handler: &'a str,
    /// The name of the only event, without the version; `None`: all that the handler is owed.
    pub event: Option<&'a str>,
    /// Only the events with this header, such as those of one customer.
    pub header: Option<&'a HeaderFilter>,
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
        Self { handler, event: None, header: None, since, until: None, dry_run: false, now: None }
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
    /// Ordering keys that relays were handling for a whole minute. Some of their events are still missing, and relays keep trying.
    pub busy_keys: Vec<String>,
    /// Events that are kept, and that the handler doesn't get.
    pub left_out: LeftOut,
}

impl CatchUpReport {
    fn of(job: Job) -> Self {
        let rows = job.named.into_iter().map(|(id, why)| (RowId(id), why)).collect();
        let busy_keys = job.busy_keys.unwrap_or_default().into_keys().collect();
        Self {
            events: job.events,
            oldest: job.oldest,
            busy_keys,
            left_out: LeftOut { count: job.left_out, rows },
        }
    }

    /// Whether the handler gets all events that were asked for and are kept.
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
    (job.event, job.until, job.reason) = (event.map(str::to_owned), until, reason.map(str::to_owned));
    job.header = header.cloned();
    let mut step = Step::new(job, &control, now);
    step.dry_run = dry_run;
    if !step.is_owed() {
        return Err(not_owed(&control, &step.job));
    }
    // Without a relay that keeps running, nothing else would end them.
    let id = step.job.handler.clone();
    for earlier in control.catch_ups.iter().filter(|earlier| earlier.handler == id && !dry_run) {
        finish(store, earlier.clone(), &control, now).await?;
        // That can take seconds, in which a deploy can give the handler other events.
        step.learn(&store.control(now).await?);
    }
    run(store, &mut step, PATIENCE).await?;
    match step.reached {
        Reached::TakenOver => Err(OperateError::TakenOver { id }),
        _ if !step.is_owed() => Err(not_owed(&control, &step.job)),
        _ => Ok(CatchUpReport::of(step.job)),
    }
}

/// Continues a job that its command has left unfinished, and logs its end.
pub(crate) async fn finish<S: OutboxStore + ?Sized>(
    store: &S,
    job: Job,
    control: &Control,
    now: Option<DateTime<Utc>>,
) -> Result<(), OperateError> {
    let mut step = Step::new(job, control, now);
    run(store, &mut step, SHORT_PATIENCE).await?;
    if step.reached == Reached::End {
        let handler = step.job.handler.clone();
        let CatchUpReport { events, left_out, .. } = CatchUpReport::of(step.job);
        if left_out.count == 0 {
            tracing::info!(handler, events, "an interrupted catch-up has ended");
        } else {
            tracing::warn!(handler, events, %left_out, "an interrupted catch-up has ended, and has left out events");
        }
    }
    Ok(())
}

/// Makes steps until the job ends, or only keys are left that stay busy.
async fn run<S: OutboxStore + ?Sized>(
    store: &S,
    step: &mut Step,
    patience: Duration,
) -> Result<(), OperateError> {
    let (mut opened, mut first_round_ended) = (None::<Instant>, None);
    loop {
        if !step.dry_run && step.is_owed() && opened.is_none_or(|at| at.elapsed() >= LINGER / 2) {
            open_queue(store, step).await?;
            opened = Some(Instant::now());
        }
        store.catch_up_step(step).await?;
        match step.reached {
            Reached::Row => {}
            Reached::EndOfRound
                if first_round_ended.get_or_insert_with(Instant::now).elapsed() < patience =>
            {
                sleep(PAUSE).await;
                // A deploy can give the handler another event of these keys meanwhile.
                step.learn(&store.control(step.now).await?);
            }
            _ => return Ok(()),
        }
    }
}

fn not_owed(control: &Control, job: &Job) -> OperateError {
    let names =
        control.registered(&job.handler).flat_map(Registered::subscriptions).map(|(name, _)| name.as_str());
    let nearest = job.event.as_ref().and_then(|event| suggestion(event, names)).map(str::to_owned);
    OperateError::NotOwed { id: job.handler.clone(), event: job.event.clone(), nearest }
}

async fn open_queue<S: OutboxStore + ?Sized>(store: &S, step: &Step) -> Result<(), OperateError> {
    let change = |control: &mut Control| control.need_queue(&step.job.handler);
    store.update_registry(&RegistryUpdate { change: &change, now: step.now }).await?;
    let control = store.control(step.now).await?;
    if control.queues.contains(&step.job.handler) {
        return Ok(());
    }
    Err(OperateError::OldRelays { relays: control.old_relays.into_iter().collect() })
}
