//! Presents the active pauses and the doctor's [`DeliveryProblems`] on the overview, worst first, each with a button.
//! Late and failing events get no card if another card already shows their cause.

use crate::{
    access::Permission,
    assets::icons::{ALERT, CLOCK, PAUSE, PLUG},
    context::Context,
    filter::show_events,
    main_causes::has_uncertain,
    params::link,
    parts::{Tone, ago, paused_by, since},
    shared::Snapshot,
    text::{at_least, capitalized, counted},
};
use outbox_core::{
    ErrorClass, EventName,
    consume::Jump,
    doctor::DoctorOptions,
    operate::{Absence, BlockCause, EventSignals, ListFilter, Outage, Pause, PauseEntry, StateFilter},
    spi::{
        DeadGroup,
        doctor::{AffectedRows, DeliveryProblems, LateRows},
    },
};
use std::cmp::Reverse;

/// The number of findings (diagnosed problems) that the overview page shows in full.
const MAX_FIRST_SCREEN_FINDINGS: usize = 6;

/// The longest cause or error that a card shows in full.
const MAX_CAUSE_BYTES: usize = 250;

/// The category of a finding. Findings that don't fit on the first screen are counted by category.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// Nothing is delivered, because no relay is running or everything is paused.
    Standstill,
    /// Dead letters of which some have a call that may have had its effect.
    Uncertain,
    Outage,
    Missing,
    Dead,
    Unroutable,
    Failing,
    Late,
    Paused,
}

impl Kind {
    /// Summarises `n` findings of this kind, such as "3 missing handlers".
    pub(super) fn several(self, n: u64) -> String {
        let (noun, rest) = match self {
            Self::Standstill | Self::Late => ("other problem", ""),
            Self::Uncertain => ("event name", " with uncertain calls"),
            Self::Outage => ("outage", " of handlers or tenants"),
            Self::Missing => ("missing handler", ""),
            Self::Dead => ("event name", " with dead letters"),
            Self::Unroutable => ("event name", " without a relay"),
            Self::Failing => ("event name", " with failures"),
            Self::Paused => ("pause", ""),
        };
        counted(n, true, noun) + rest
    }
}

/// A card on the overview page that shows one diagnosed problem.
pub(super) struct FindingCard {
    pub(super) kind: Kind,
    pub(super) icon: (&'static str, Tone),
    pub(super) title: String,
    pub(super) text: String,
    /// The label and URL of the finding's button.
    pub(super) button: Option<(String, String)>,
    /// The number of affected events, by which findings are sorted.
    events: u64,
}

pub(super) fn findings(cx: &Context, snapshot: &Snapshot) -> Vec<FindingCard> {
    let signals = &snapshot.signals;
    let mut found: Vec<_> = signals.pauses.iter().map(|entry| paused(cx, entry, snapshot)).collect();
    let problems = DeliveryProblems::find(signals, &DoctorOptions::default());
    if problems.without_relay > 0 {
        found.push(no_relay(snapshot));
    }
    found.extend(problems.missing.iter().map(missing));
    found.extend(problems.outages.iter().map(|own| outage(own, snapshot)));
    found.extend(problems.dead.iter().map(|rows| dead(rows, snapshot)));
    found.extend(problems.unroutable.iter().map(|rows| unroutable(rows, snapshot)));
    let unexplained = problems.failing.iter().filter(|rows| !has_outage(rows.event, &problems));
    found.extend(unexplained.map(|rows| failing(rows, snapshot)));
    found.extend(late(&problems, snapshot));
    found.sort_by_key(|found| {
        (found.kind.min(Kind::Outage), found.icon.1 != Tone::Bad, Reverse(found.events), found.kind)
    });
    found
}

/// Splits problem cards into those that the overview shows in full, and the rest. Cards are picked round-robin across
/// their categories, the worst of each category first. Uncertain calls are all in the first round.
pub(super) fn first_screen(found: &[FindingCard]) -> (Vec<&FindingCard>, Vec<&FindingCard>) {
    let mut seen = std::collections::BTreeMap::new();
    let mut turn = |kind| {
        let turn = *seen.entry(kind).and_modify(|n| *n += 1).or_insert(0_usize);
        match kind {
            Kind::Uncertain => 0,
            // Outages have different causes, so three are shown in each turn.
            Kind::Outage => turn / 3,
            _ => turn,
        }
    };
    let mut turns: Vec<_> =
        found.iter().enumerate().map(|(index, found)| (turn(found.kind), index)).collect();
    turns.sort_unstable();
    let is_shown =
        |index: usize| turns.iter().take(MAX_FIRST_SCREEN_FINDINGS).any(|(_, shown)| *shown == index);
    let part = |shown| {
        found
            .iter()
            .enumerate()
            .filter(|(index, _)| is_shown(*index) == shown)
            .map(|(_, found)| found)
            .collect()
    };
    (part(true), part(false))
}

/// Whether a handler's outage explains why rows of this event type are waiting.
fn has_outage(event: &EventSignals, problems: &DeliveryProblems<'_>) -> bool {
    let name = event.event_name();
    problems.outages.iter().any(|outage| {
        outage.event == name || outage.filter.waits_for.iter().any(|own| own.events.contains(&name))
    })
}

fn are(n: u64, is_complete: bool, noun: &str) -> String {
    format!("{} {}", counted(n, is_complete, noun), if n == 1 { "is" } else { "are" })
}

fn title_of(event: &EventSignals) -> String {
    format!("{} v{}", event.event_type, event.event_version)
}

fn no_relay(snapshot: &Snapshot) -> FindingCard {
    // The count must match the linked list, which includes rows that the stopped relays had claimed.
    let events = snapshot.signals.total(EventSignals::backlog);
    let is_complete = snapshot.is_complete();
    let mut filter = ListFilter::default();
    filter.state = StateFilter::Backlog;
    FindingCard {
        kind: Kind::Standstill,
        icon: (PLUG, Tone::Bad),
        title: "No relay is running".to_owned(),
        text: format!(
            "{} waiting. Start a relay, and look at the log of the last one.",
            are(events, is_complete, "event")
        ),
        button: Some(show_events(&filter, events, is_complete)),
        events,
    }
}

/// Builds one overview card for all overdue rows, except rows that wait for a failing or missing handler.
fn late(problems: &DeliveryProblems<'_>, snapshot: &Snapshot) -> Option<FindingCard> {
    let signals = &snapshot.signals;
    let is_explained = |event: &EventSignals| {
        let lag = signals.lag_of(event);
        has_outage(event, problems)
            || problems.missing.iter().any(|absence| signals.age(absence.handler.ready_since()) >= lag)
    };
    let late = problems.late.iter().map(LateRows::event).filter(|event| !is_explained(event));
    let lag = late.map(|event| signals.lag_of(event)).max()?;
    Some(FindingCard {
        kind: Kind::Late,
        icon: (CLOCK, Tone::Warning),
        title: format!("Events have waited for {}", crate::text::span(lag)),
        text: "The relays don't keep up, or don't work.".to_owned(),
        button: Some(("Open the doctor".to_owned(), "doctor".to_owned())),
        events: signals.total(|event| event.ready),
    })
}

fn dead(rows: &AffectedRows<'_>, snapshot: &Snapshot) -> FindingCard {
    let AffectedRows { event, count, is_complete, .. } = *rows;
    let mut classes: Vec<_> = event.dead.iter().collect();
    classes.sort_by_key(|(class, n)| (**class != ErrorClass::Uncertain, Reverse(**n)));
    let classes: Vec<_> =
        classes.iter().map(|(class, n)| format!("{} {class}", at_least(**n, is_complete))).collect();
    let mut text = vec![format!("{}.", classes.join(", "))];
    if let Some(last) = event.last_dead {
        text.push(format!("The last one failed {}.", ago(last, snapshot.now())));
    }
    let name = event.event_name();
    text.extend(main_causes(&name, snapshot));
    if name == Jump::MISSED {
        text = vec!["The broker deleted messages before the consumer received them.".to_owned()];
    } else if name == Jump::REWOUND {
        text = vec!["A partition or stream went back, so events may be repeated or lost.".to_owned()];
    }
    let behind = snapshot.keys.iter().filter(|key| key.cause == BlockCause::Dead && key.event == name);
    let (behind, is_counted) = behind
        .fold((0, snapshot.has_all_keys()), |(n, all), key| (n + key.followers, all && key.is_counted()));
    if behind > 0 {
        text.push(format!("{} waiting behind them.", are(behind, is_counted, "other event")));
    }
    FindingCard {
        kind: if has_uncertain(event) { Kind::Uncertain } else { Kind::Dead },
        icon: (ALERT, Tone::Bad),
        title: format!("{}: {}", counted(count, is_complete, "dead letter"), title_of(event)),
        text: text.join(" "),
        button: Some(show_events(&rows.filter, count, is_complete)),
        events: count + behind,
    }
}

/// Returns a sentence for each main cause of an event's dead letters.
fn main_causes(event: &EventName, snapshot: &Snapshot) -> Vec<String> {
    let Some(causes) = snapshot.causes.get(event) else { return Vec::new() };
    let sentence = |(DeadGroup { handler, cause, .. }, count): &(DeadGroup, u64)| {
        let handler = handler.as_ref().map_or_default(|id| format!(" in {}", snapshot.name_of(id)));
        format!("{} failed{handler} with “{}”.", at_least(*count, causes.is_complete), shortened(cause))
    };
    causes.groups.iter().map(sentence).collect()
}

fn shortened(error: &str) -> String {
    let (shown, rest) = error.split_at(error.floor_char_boundary(MAX_CAUSE_BYTES));
    format!("{shown}{}", if rest.is_empty() { "" } else { "…" })
}

fn unroutable(rows: &AffectedRows<'_>, snapshot: &Snapshot) -> FindingCard {
    let AffectedRows { event, count, is_complete, .. } = *rows;
    let mut text = vec![format!("{} waiting for a build that does.", are(count, is_complete, "event"))];
    if let Some(oldest) = event.oldest {
        text.push(format!("The oldest was stored {} ago.", since(oldest, snapshot.now())));
    }
    FindingCard {
        kind: Kind::Unroutable,
        icon: (PLUG, Tone::Bad),
        title: format!("No relay handles {}", title_of(event)),
        text: text.join(" "),
        button: Some(show_events(&rows.filter, count, is_complete)),
        events: count,
    }
}

fn missing(absence: &Absence<'_>) -> FindingCard {
    FindingCard {
        kind: Kind::Missing,
        icon: (PLUG, if absence.is_lasting() { Tone::Bad } else { Tone::Warning }),
        title: format!("{} is missing", absence.handler.name()),
        text: capitalized(&absence.to_string()) + ".",
        button: Some(("Show handlers".to_owned(), "relays".to_owned())),
        events: absence.waiting,
    }
}

fn outage(outage: &Outage, snapshot: &Snapshot) -> FindingCard {
    let Outage { handler, tenant, backlog, behind, is_complete, error, .. } = outage;
    let handler = snapshot.name_of(handler);
    let who =
        tenant.as_ref().map_or_else(|| handler.to_owned(), |tenant| format!("{handler} for “{tenant}”"));
    let more = if *behind > 0 {
        format!(", and {} more behind them", at_least(*behind, snapshot.has_all_keys()))
    } else {
        String::new()
    };
    FindingCard {
        kind: Kind::Outage,
        icon: (ALERT, Tone::Bad),
        title: format!("{who} has failed for {}", since(outage.since, snapshot.now())),
        text: format!(
            "{} waiting{more}. Last error: {}",
            are(*backlog, *is_complete, "event"),
            shortened(error)
        ),
        button: Some(show_events(&outage.filter, *backlog, *is_complete)),
        events: backlog + behind,
    }
}

fn failing(rows: &AffectedRows<'_>, snapshot: &Snapshot) -> FindingCard {
    let AffectedRows { event, count, is_complete, .. } = *rows;
    let is = if count == 1 { "is" } else { "are" };
    let since = event.failing_since.map_or_default(|at| since(at, snapshot.now()));
    FindingCard {
        kind: Kind::Failing,
        icon: (CLOCK, Tone::Warning),
        title: format!("{} of {} {is} failing", counted(count, is_complete, "event"), title_of(event)),
        text: format!("The first one for {since}. Relays go on trying."),
        button: Some(show_events(&rows.filter, count, is_complete)),
        events: count,
    }
}

/// Returns the title of a pause, and the query parameters that identify it.
pub(crate) fn pause_title(pause: &Pause) -> (String, Vec<(&'static str, &str)>) {
    match pause {
        Pause::Event(name) => (format!("Event {name}"), vec![("event", name)]),
        Pause::Handler(id) => (format!("Handler {id}"), vec![("handler", id)]),
        Pause::Header(header) => (format!("Header {header}"), vec![("header", header.as_str())]),
        _ => ("All delivery".to_owned(), vec![("all", "1")]),
    }
}

fn paused(cx: &Context, entry: &PauseEntry, snapshot: &Snapshot) -> FindingCard {
    let (title, fields) = pause_title(&entry.pause);
    let is_all = entry.pause == Pause::All;
    FindingCard {
        kind: if is_all { Kind::Standstill } else { Kind::Paused },
        icon: (PAUSE, if is_all { Tone::Bad } else { Tone::Warning }),
        title: format!("{title} is paused"),
        text: paused_by(entry, snapshot.now()),
        button: cx.may(Permission::Act).then(|| ("Resume…".to_owned(), link("resume", fields))),
        events: if is_all { u64::MAX } else { 0 },
    }
}
