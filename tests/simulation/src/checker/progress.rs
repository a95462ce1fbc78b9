//! Which events the running relays have to deliver while other handlers are absent or down.

use super::{Broken, Violation, ledger::Ledger};
use crate::{
    history::{OpenRow, Process},
    scenario::{Build, Event, Handler, Program, Side},
};
use std::collections::{BTreeMap, BTreeSet};

/// The system after the faults have stopped.
pub(crate) struct Calm {
    pub(crate) running: Vec<(Program, Build)>,
    /// Independent handlers that may still fail or be paused.
    pub(crate) down: Vec<(Side, Handler)>,
    /// Whether relays wait for a stopped program without a limit.
    pub(crate) waits_for_programs: bool,
}

/// Fails if a handler lacks an event without a documented reason to wait.
pub(super) fn check(
    ledger: &Ledger,
    calm: &Calm,
    launched: &BTreeMap<Process, Build>,
    open: &[OpenRow],
) -> Result<(), Violation> {
    let side = ledger.side;
    let relays = || calm.running.iter().filter(|(program, _)| program.side() == side).map(|(_, build)| build);
    let launched: Vec<_> = launched.iter().filter(|(process, _)| process.program.side() == side).collect();
    let independent: BTreeSet<_> =
        launched.iter().flat_map(|(_, build)| &build.independent).copied().collect();
    let is_awaited =
        |program| calm.waits_for_programs && calm.running.iter().all(|(other, _)| *other != program);
    let awaited =
        || launched.iter().filter(|(process, _)| is_awaited(process.program)).map(|(_, build)| *build);
    // Keys behind an event that no relay takes, and handlers behind an event that they can't read.
    let (mut stuck_keys, mut stuck_handlers) = (BTreeSet::new(), BTreeSet::new());
    for account in &ledger.events {
        let (event, number) = (account.event, account.number);
        let is_open =
            |handler| open.iter().any(|row| (row.side, row.event, row.handler) == (side, number, handler));
        let takes =
            |relay| knows(relay, event) && !awaited().any(|other| awaits(relay, other, event, &independent));
        // Without a consumer, its events wait in the broker.
        let is_stuck = relays().next().is_none() || (is_open(None) && !relays().any(takes));
        if is_stuck || (is_open(None) && event.key.is_some_and(|key| stuck_keys.contains(&key))) {
            stuck_keys.extend(event.key);
            stuck_handlers.extend(Handler::ALL.into_iter().filter_map(|handler| Some((handler, event.key?))));
            continue;
        }
        for handler in Handler::ALL.into_iter().filter(|handler| !calm.down.contains(&(side, *handler))) {
            let queue = event.key.map(|key| (handler, key));
            let is_dead = |row: &OpenRow| (row.side, row.event) == (side, number) && row.status == "dead";
            if !relays().any(|relay| readers(relay, event).any(|own| own == handler)) {
                stuck_handlers.extend(queue.filter(|_| is_open(Some(handler))));
            } else if account.passed.contains(&handler) && open.iter().any(is_dead) {
                // A dead letter that proceeds waits for its replay.
            } else if account.owed.contains(&handler)
                && queue.is_none_or(|queue| !stuck_handlers.contains(&queue))
            {
                let text = format!("{handler:?} of {side:?} runs, and doesn't get event {number}, {event}");
                return Err(Violation::new(Broken::HeldUp, text));
            }
        }
    }
    Ok(())
}

/// The handlers of a build that read this version of the event.
fn readers(build: &Build, event: Event) -> impl Iterator<Item = Handler> {
    build.handlers_of(event.kind).filter(move |_| build.reads_v2 || !event.is_v2)
}

/// Whether a build handles or ignores the event.
fn knows(build: &Build, event: Event) -> bool {
    readers(build, event).next().is_some()
        || (build.ignores_v2 && event.is_v2)
        || (build.ignores_others && build.whole().handlers_of(event.kind).next().is_none())
}

/// Whether a relay may wait for a stopped program, because that has all its ordinary handlers of the event and more.
fn awaits(relay: &Build, stopped: &Build, event: Event, independent: &BTreeSet<Handler>) -> bool {
    let [ours, theirs] = [relay, stopped].map(|build| readers(build, event).collect::<BTreeSet<_>>());
    ours.difference(&theirs).all(|handler| independent.contains(handler)) && !theirs.is_subset(&ours)
}
