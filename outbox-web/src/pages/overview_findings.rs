//! What needs attention, with one button each.

use crate::{
    access::Right,
    assets::icons::{ALERT, CLOCK, PAUSE, PLUG},
    context::Context,
    params::link,
    parts::{Tone, ago, paused_by, since},
    shared::Snapshot,
    text::{at_least, capitalized, counted},
};
use outbox_core::{
    consume::Jump,
    operate::{Absence, BlockCause, EventSignals, HandlerFailures, Pause, PauseEntry},
};
use std::time::Duration;

/// Events that have been due for this long are late.
const LATE: Duration = Duration::from_mins(5);

pub(super) struct Attention {
    pub(super) icon: (&'static str, Tone),
    pub(super) title: String,
    pub(super) text: String,
    /// The label and the link of its button.
    pub(super) button: Option<(&'static str, String)>,
    pub(super) is_first: bool,
}

pub(super) fn findings(cx: &Context, snapshot: &Snapshot) -> Vec<Attention> {
    let signals = &snapshot.signals;
    let (all, some): (Vec<_>, Vec<_>) = signals.pauses.iter().partition(|entry| entry.pause == Pause::All);
    let mut found: Vec<_> = all.into_iter().map(|entry| paused(cx, entry, snapshot)).collect();
    let waiting = signals.total(|event| event.unfinished() - event.scheduled);
    if signals.relays.is_empty() && waiting > 0 {
        let text = format!(
            "{} waiting. Start a relay, and look at the log of the last one.",
            are(waiting, snapshot.is_complete(), "event")
        );
        found.push(attention((PLUG, Tone::Bad), "No relay is running".to_owned(), text, None));
    }
    found.extend(signals.absences().map(|absence| missing(&absence)));
    found.extend(signals.lasting_failures().map(|failures| failing_handler(failures, snapshot)));
    found.extend(
        signals.events.iter().filter(|event| !event.dead.is_empty()).map(|event| dead(event, snapshot)),
    );
    found.extend(
        signals.in_outbox.iter().filter(|event| event.unroutable() > 0).map(|event| unread(event, snapshot)),
    );
    let is_named = |event: &EventSignals| {
        signals.lasting_failures().any(|failures| failures.event == event.event_name())
    };
    let others = signals.events.iter().filter(|event| event.failing > 0 && !is_named(event));
    found.extend(others.map(|event| failing(event, snapshot)));
    let is_explained =
        signals.absences().any(|absence| signals.age(absence.handler.ready_since()) >= signals.lag());
    if signals.lag() > LATE && !is_explained && signals.pauses.is_empty() && !signals.relays.is_empty() {
        let title = format!("Events have waited for {}", crate::text::span(signals.lag()));
        let text = "The relays don't keep up, or don't work.".to_owned();
        found.push(attention(
            (CLOCK, Tone::Warning),
            title,
            text,
            Some(("Open the doctor", "doctor".to_owned())),
        ));
    }
    found.extend(some.into_iter().map(|entry| paused(cx, entry, snapshot)));
    if let Some(first) = found.first_mut() {
        first.is_first = true;
    }
    found
}

fn attention(
    icon: (&'static str, Tone),
    title: String,
    text: String,
    button: Option<(&'static str, String)>,
) -> Attention {
    Attention { icon, title, text, button, is_first: false }
}

fn are(n: u64, is_complete: bool, noun: &str) -> String {
    format!("{} {}", counted(n, is_complete, noun), if n == 1 { "is" } else { "are" })
}

fn title_of(event: &EventSignals) -> String {
    format!("{} v{}", event.event_type, event.event_version)
}

fn dead(event: &EventSignals, snapshot: &Snapshot) -> Attention {
    let mut classes: Vec<_> = event.dead.iter().collect();
    classes.sort_by_key(|(_, n)| std::cmp::Reverse(**n));
    let classes: Vec<_> = classes
        .iter()
        .map(|(class, n)| format!("{} {class}", at_least(**n, snapshot.has_all_dead())))
        .collect();
    let mut text = vec![format!("{}.", classes.join(", "))];
    if let Some(last) = event.last_dead {
        text.push(format!("The last one failed {}.", ago(last, snapshot.now())));
    }
    let name = event.event_name();
    if name == Jump::MISSED {
        text = vec!["The broker deleted messages before the consumer received them.".to_owned()];
    } else if name == Jump::REWOUND {
        text = vec!["A partition or stream went back, so events may be repeated or lost.".to_owned()];
    }
    let behind = snapshot.keys.iter().filter(|key| key.cause == BlockCause::Dead && key.event == name);
    let (behind, is_counted) =
        behind.fold((0, true), |(n, all), key| (n + key.followers, all && key.is_counted()));
    if behind > 0 {
        text.push(format!("{} waiting behind them.", are(behind, is_counted, "other event")));
    }
    let title = format!(
        "{}: {}",
        counted(event.dead_letters(), snapshot.has_all_dead(), "dead letter"),
        title_of(event)
    );
    let link = link("events", [("event", &*name.to_string())]);
    attention((ALERT, Tone::Bad), title, text.join(" "), Some(("Show dead letters", link)))
}

fn unread(event: &EventSignals, snapshot: &Snapshot) -> Attention {
    let mut text = vec![format!(
        "{} waiting for a build that does.",
        are(event.unroutable(), event.is_complete, "event")
    )];
    if let Some(oldest) = oldest(event, snapshot) {
        text.push(format!("The oldest was stored {oldest} ago."));
    }
    let link = link("events", [("state", "waiting"), ("event", &event.event_name().to_string())]);
    let title = format!("No relay handles {}", title_of(event));
    attention((PLUG, Tone::Bad), title, text.join(" "), Some(("Show events", link)))
}

fn missing(absence: &Absence<'_>) -> Attention {
    let tone = if absence.is_lasting() { Tone::Bad } else { Tone::Warning };
    let (title, text) = (format!("{} is missing", absence.handler.name()), capitalized(&absence.to_string()));
    attention((PLUG, tone), title, text + ".", Some(("Show handlers", "relays".to_owned())))
}

fn failing_handler(failures: &HandlerFailures, snapshot: &Snapshot) -> Attention {
    let title = format!("{} has failed for {}", failures.handler, since(failures.since, snapshot.now()));
    let of_event = snapshot.signals.events.iter().find(|event| event.event_name() == failures.event);
    let waiting = of_event.map_or(failures.events, |event| event.retrying.max(failures.events));
    let text = format!(
        "{}. {} retried. Last error: {}",
        failures.event,
        are(waiting, snapshot.is_complete(), "event"),
        failures.error
    );
    let link = link("events", [("state", "retrying"), ("event", &failures.event.to_string())]);
    attention((ALERT, Tone::Bad), title, text, Some(("Show events", link)))
}

fn failing(event: &EventSignals, snapshot: &Snapshot) -> Attention {
    let is = if event.failing == 1 { "is" } else { "are" };
    let is_complete = snapshot.signals.total(|event| event.failing) < EventSignals::MAX_COUNTED.into();
    let title =
        format!("{} of {} {is} failing", counted(event.failing, is_complete, "event"), title_of(event));
    let since = event.failing_since.map(|at| since(at, snapshot.now())).unwrap_or_default();
    let text = format!("The first one for {since}. Relays go on trying.");
    let link = link("events", [("state", "retrying"), ("event", &event.event_name().to_string())]);
    attention((CLOCK, Tone::Warning), title, text, Some(("Show events", link)))
}

/// The words for a pause, and its fields in a link.
pub(crate) fn pause_title(pause: &Pause) -> (String, Vec<(&'static str, &str)>) {
    match pause {
        Pause::Event(name) => (format!("Event {name}"), vec![("event", name)]),
        Pause::Handler(id) => (format!("Handler {id}"), vec![("handler", id)]),
        _ => ("All delivery".to_owned(), vec![("all", "1")]),
    }
}

fn paused(cx: &Context, entry: &PauseEntry, snapshot: &Snapshot) -> Attention {
    let (title, fields) = pause_title(&entry.pause);
    let text = paused_by(entry, snapshot.now());
    let button = cx.may(Right::Act).then(|| ("Resume…", link("resume", fields)));
    let tone = if entry.pause == Pause::All { Tone::Bad } else { Tone::Warning };
    attention((PAUSE, tone), format!("{title} is paused"), text, button)
}

/// Since when the oldest event of this kind has waited.
fn oldest(event: &EventSignals, snapshot: &Snapshot) -> Option<String> {
    event.oldest.map(|oldest| since(oldest, snapshot.now()))
}
