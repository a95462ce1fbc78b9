//! Logs the events, handlers and schedules that no running relay has. A forgotten or deleted handler would otherwise go unnoticed.

use crate::{
    event::EventName,
    operate::{UndeclaredOccurrence, undeclared_occurrences},
    origin::{Origin, log},
    relay::peers::Peers,
    row::RowId,
    store::{
        Control, RegisteredHandler, STORE_TIMEOUT, StoreError, delivery::split_queue_name, with_time_limit,
    },
    tuning::{HEARTBEAT_EXPIRY, LOG_REPEAT_INTERVAL},
};
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

/// The unhandled events and missing handlers that were already logged.
#[derive(Debug, Default)]
pub(super) struct Unhandled {
    /// The event types that were logged as unhandled. Each is logged once.
    events: BTreeSet<EventName>,
    /// When each missing handler was last logged. The warning is repeated every ten minutes.
    handlers: BTreeMap<String, Instant>,
    /// The occurrences of undeclared schedules that were logged. Each is logged once.
    occurrences: BTreeSet<RowId>,
}

impl Unhandled {
    pub(super) async fn report(&mut self, peers: &Peers) -> Result<(), StoreError> {
        self.report_events(peers).await?;
        with_time_limit(STORE_TIMEOUT, self.report_schedules(peers)).await
    }

    async fn report_schedules(&mut self, peers: &Peers) -> Result<(), StoreError> {
        let shared = peers.shared();
        let mut cursors = shared.store.schedule_cursors().await?;
        cursors.retain(|name, _| shared.router.recurring().iter().all(|own| own.name != *name));
        if cursors.is_empty() {
            return Ok(());
        }
        let found = undeclared_occurrences(&*shared.store, cursors, &peers.control().await?).await?;
        for UndeclaredOccurrence { schedule, row, due } in &found {
            if self.occurrences.insert(*row) {
                log!(
                    warn,
                    schedule,
                    %due,
                    "no running relay declares this schedule, but its next occurrence is stored and will be delivered; if you removed or renamed the schedule, run `{}`",
                    command(&format!("skip {row}"))
                );
            }
        }
        Ok(())
    }

    async fn report_events(&mut self, peers: &Peers) -> Result<(), StoreError> {
        let mut waiting = with_time_limit(STORE_TIMEOUT, peers.shared().store.unfinished_events()).await?;
        waiting.retain(|event| !peers.shared().router.routes().contains(event));
        if waiting.is_empty() && peers.plan().needed.is_empty() {
            self.events.clear();
            self.handlers.clear();
            return Ok(());
        }
        let control = peers.control().await?;
        waiting.retain(|event| control.is_read(event) != Some(true));
        let (deliveries, events): (BTreeSet<_>, _) =
            waiting.into_iter().partition(|event| split_queue_name(&event.name).is_some());
        for event in events.difference(&self.events) {
            log!(
                warn,
                %event,
                "no running relay handles this event; it waits, and so do later events of its aggregate; start the relay that handles it, add a handler, or `.ignore` it; if you renamed the event, add `alias = \"…\"` with the old name"
            );
        }
        self.events = events;
        let problems = problems(&control, &peers.plan().needed, &deliveries);
        self.handlers.retain(|id, at| problems.contains_key(id) && at.elapsed() < LOG_REPEAT_INTERVAL);
        for (handler, problem) in problems {
            self.handlers.entry(handler.clone()).or_insert_with(|| {
                log!(warn, handler, "{problem}");
                Instant::now()
            });
        }
        Ok(())
    }
}

/// Returns a warning for each handler whose queue no relay reads, or that isn't running and will have events queued.
fn problems(
    control: &Control,
    needed: &BTreeSet<String>,
    unread: &BTreeSet<EventName>,
) -> BTreeMap<String, String> {
    let mut problems = BTreeMap::new();
    let [skip, retire] = ["skip", "retire"].map(command);
    for event in unread {
        let Some((id, name)) = split_queue_name(&event.name) else { continue };
        let problem = if control.runs(id, |_| true) {
            format!(
                "no running relay has handler {id} for {name}.v{0}; these events wait for it, and so do later ones of their keys. Deploy a build in which it reads them, or `.ignore` them, or run `{skip} --handler {id} --live --event {name}.v{0}`. If it has dropped all versions, run `{retire} {id} --event {name}`",
                event.version
            )
        } else {
            absent(control, id)
        };
        problems.insert(id.to_owned(), problem);
    }
    for id in needed.iter().filter(|id| !control.runs(id, |_| true)) {
        let seen_at = control.registry.handlers.get(id).and_then(RegisteredHandler::seen_at);
        if seen_at.is_some_and(|at| control.age(at) >= HEARTBEAT_EXPIRY) {
            problems.insert(id.clone(), absent(control, id));
        }
    }
    problems
}

fn command(arguments: &str) -> String {
    Origin::current().command(arguments)
}

fn absent(control: &Control, id: &str) -> String {
    let [handlers, retire] = ["handlers", "retire"].map(command);
    if control.registered(id).any(RegisteredHandler::has_never_run) {
        return format!(
            "handler {id} is left to another process, and has never run; its events are kept for it, and `{handlers}` counts them. Start a process with it, or run `{retire} {id}` if it runs nowhere on purpose"
        );
    }
    let registered = control.registry.handlers.get(id).and_then(|handler| {
        let seen_at = handler.seen_at()?.format("%Y-%m-%d %H:%M UTC");
        Some(format!(" (last seen {seen_at}, registered by {})", handler.registered_by))
    });
    format!(
        "no running relay has handler {id}{}; its events are kept for it, and `{handlers}` counts them. Start it, or add `.retired({id:?})`, or run `{retire} {id}`",
        registered.unwrap_or_default()
    )
}
