//! Which events the running relays have to deliver while other handlers are absent.

use super::{Broken, Violation, ledger::Ledger};
use crate::{
    history::Process,
    scenario::{Build, Event, Handler, Program},
};
use std::collections::{BTreeMap, BTreeSet};

/// Fails if a handler lacks an event without a documented reason to wait.
pub(super) fn check(
    ledger: &Ledger,
    running: &[(Program, Build)],
    launched: &BTreeMap<Process, Build>,
) -> Result<(), Violation> {
    let is_here = |program: Program| program.side() == ledger.side;
    let is_away = |program: Program| is_here(program) && running.iter().all(|(other, _)| *other != program);
    let away: Vec<_> =
        launched.iter().filter(|(process, _)| is_away(process.program)).map(|(_, build)| build).collect();
    let relays: Vec<_> =
        running.iter().filter(|(program, _)| is_here(*program)).map(|(_, build)| build).collect();
    // Keys behind an event that no relay takes, and handlers behind an event that they can't read.
    let (mut stuck_keys, mut stuck_handlers) = (BTreeSet::new(), BTreeSet::new());
    for account in &ledger.events {
        let event = account.event;
        let takes =
            |relay: &&Build| knows(relay, event) && !away.iter().any(|other| awaits(relay, other, event));
        if !relays.iter().any(takes) || event.key.is_some_and(|key| stuck_keys.contains(&key)) {
            stuck_keys.extend(event.key);
            continue;
        }
        for handler in Handler::ALL.into_iter().filter(|handler| handler.handles(event.kind)) {
            let queue = event.key.map(|key| (handler, key));
            if !relays.iter().any(|relay| relay.handlers.contains(&handler) && reads(relay, event)) {
                stuck_handlers.extend(queue);
            } else if account.owed.contains(&handler)
                && queue.is_none_or(|queue| !stuck_handlers.contains(&queue))
            {
                let (side, number) = (ledger.side, account.number);
                let text = format!("{handler:?} of {side:?} runs, and doesn't get event {number}, {event}");
                return Err(Violation::new(Broken::HeldUp, text));
            }
        }
    }
    Ok(())
}

fn reads(build: &Build, event: Event) -> bool {
    build.reads_v2 || !event.is_v2
}

/// Whether a build handles or ignores the event.
fn knows(build: &Build, event: Event) -> bool {
    if build.handlers_of(event.kind).next().is_some() { reads(build, event) } else { build.ignores_others }
}

/// Whether a relay may wait for a stopped program, because that has all its handlers of the event and more.
fn awaits(relay: &Build, stopped: &Build, event: Event) -> bool {
    relay.handlers_of(event.kind).all(|handler| stopped.handlers.contains(&handler))
        && stopped.handlers_of(event.kind).any(|handler| !relay.handlers.contains(&handler))
}
