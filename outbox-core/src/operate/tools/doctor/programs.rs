//! Reports stopped programs that have been split into others, or for which other programs can wait.

use super::{Context, Finding, OutboxTools};
use crate::store::{Control, HandlerSets};
use std::collections::BTreeSet;

pub(super) fn stopped(cx: &Context<'_, impl OutboxTools>, control: &Control) -> Vec<Finding> {
    let matters = |(name, theirs): &(&String, &HandlerSets)| {
        let mut others = control.programs.iter().filter(|(other, _)| other != name);
        let is_split = others.all(|(_, ours)| !ids(theirs).is_subset(&ids(ours)))
            && control.handlers_only_in(name).is_empty();
        control.relays.iter().any(|relay| is_split || can_wait_for(control, &relay.handlers, theirs))
    };
    let finding = |(name, _): (&String, _)| {
        Finding::warning(
            "program-stopped",
            format!("the program {name} is registered, and has no running relay"),
            "an event that also has a handler of this program can wait until the program runs again, although its other handlers are running",
            control.advice_on_stopped(name, |arguments| cx.store.command(arguments)),
        )
    };
    control.away().filter(matters).map(finding).collect()
}

fn ids(handlers: &HandlerSets) -> BTreeSet<&String> {
    handlers.values().flatten().collect()
}

/// Whether the other program has all our ordinary handlers of an event, and more.
fn can_wait_for(control: &Control, ours: &HandlerSets, theirs: &HandlerSets) -> bool {
    ours.iter().any(|(event, ours)| {
        let counts = |id: &String| {
            control
                .registered(id)
                .any(|handler| !handler.independent && handler.is_owed(&event.name, event.version))
        };
        theirs
            .get(event)
            .is_some_and(|theirs| !ours.difference(theirs).any(counts) && theirs.difference(ours).any(counts))
    })
}
