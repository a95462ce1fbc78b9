//! Checks live relays and pauses.

use super::{
    Context, Diagnosis, Finding, OutboxTools, Subject, programs,
    text::{prose, shell, time},
};
use crate::{
    EventName,
    store::{Control, LiveRelay, Pause},
};
use std::collections::BTreeSet;

pub(super) async fn check(cx: &Context<'_, impl OutboxTools>, diagnosis: &mut Diagnosis) {
    match cx.store.control().await {
        Ok(control) => {
            diagnosis.add("handlers of the live relays", Ok(differences(&control.relays)));
            diagnosis.add("stopped programs", Ok(programs::stopped(cx, &control)));
            diagnosis.add("pauses", Ok(pauses(cx, &control)));
        }
        Err(error) => {
            diagnosis.add("live relays and pauses", Err(error.into()));
        }
    }
}

/// Reports events for which relays of one service have different handlers, or for which relays disagree on whether a
/// dead letter blocks its ordering key.
fn differences(relays: &[LiveRelay]) -> Vec<Finding> {
    let events: BTreeSet<&EventName> = relays.iter().flat_map(|relay| relay.handlers.keys()).collect();
    let mut findings = Vec::new();
    for event in events {
        let readers = || relays.iter().filter(|relay| relay.handlers.contains_key(event));
        let mut groups: Vec<(&BTreeSet<String>, Vec<&str>)> = Vec::new();
        for (relay, ids) in readers().filter_map(|relay| Some((relay, relay.handlers.get(event)?))) {
            match groups.iter_mut().find(|(others, _)| *others == ids) {
                Some((_, names)) => names.push(&relay.name),
                None => groups.push((ids, vec![&relay.name])),
            }
        }
        // Different programs are expected to have different handlers.
        let differs = |one: &LiveRelay| {
            readers()
                .any(|other| other.program == one.program && other.handlers[event] != one.handlers[event])
        };
        if readers().any(differs) {
            findings.push(handlers_differ(event, &groups));
        }
        let (proceed, block): (Vec<_>, Vec<_>) =
            readers().partition(|relay| relay.proceed.contains(&*event.name));
        if let (Some(one), Some(other)) = (proceed.first(), block.first()) {
            findings.push(on_dead_differs(event, one, other));
        }
    }
    findings
}

fn handlers_differ(event: &EventName, groups: &[(&BTreeSet<String>, Vec<&str>)]) -> Finding {
    let describe = |(ids, relays): &(&BTreeSet<String>, Vec<&str>)| {
        let more = match relays.len() {
            1 => String::new(),
            n => format!(" and {} more", n - 1),
        };
        let ids: Vec<_> = ids.iter().map(String::as_str).collect();
        format!("[{}] in relay {}{more}", ids.join(", "), relays[0])
    };
    let texts: Vec<_> = groups.iter().map(describe).collect();
    let all: BTreeSet<_> = groups.iter().flat_map(|(ids, _)| ids.iter()).collect();
    let has_complete = groups.iter().any(|(ids, _)| ids.len() == all.len());
    let why = if has_complete {
        "the event is left to the relays that have all of them; this is normal during a deploy"
    } else {
        "each relay calls its own and hands the others over, so they can overtake each other; this is normal during a deploy"
    };
    let message = format!("{event} has different handlers: {}", texts.join(", "));
    Finding::warning("handlers-differ", message, why, "stop the older relays".to_owned()).about(event.clone())
}

fn on_dead_differs(event: &EventName, proceeds: &LiveRelay, blocks: &LiveRelay) -> Finding {
    let one = &proceeds.name;
    let other = &blocks.name;
    Finding::warning(
        "on-dead-differs",
        format!("{event} has `on_dead = proceed` in relay {one} but not in relay {other}"),
        "whether a dead letter blocks its ordering key depends on the relay that handled it",
        format!("deploy the same build of {} to all relays", prose(event)),
    )
    .about(event.clone())
}

fn pauses(cx: &Context<'_, impl OutboxTools>, control: &Control) -> Vec<Finding> {
    let paused = |entry: &crate::store::PauseEntry| {
        let flag = match &entry.pause {
            Pause::Event(name) => format!("--event {}", shell(name)),
            Pause::Handler(id) => format!("--handler {}", shell(id)),
            Pause::Header(header) => format!("--header {}", shell(header.as_str())),
            _ => "--all".to_owned(),
        };
        let reason = entry.reason.as_ref().map_or_default(|reason| format!(": {reason}"));
        Finding::warning(
            "paused",
            format!("{} has been paused since {} by {}{reason}", entry.pause, time(entry.since), entry.by),
            "its rows wait until you resume it",
            cx.store.command(&format!("resume {flag}")),
        )
        .about(Subject { pause: Some(entry.pause.clone()), ..Subject::default() })
    };
    control.pauses.iter().map(paused).collect()
}
