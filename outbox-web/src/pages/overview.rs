//! The overview page: current problems, key figures, trends and the counts of each event.

use super::{
    backfills_table, outages_table,
    overview_findings::{FindingCard, findings, first_screen},
    trends,
};
use crate::{
    context::{Context, Cx},
    failure::Failure,
    filter::DEAD,
    history::Sample,
    layout::{Page, Tab},
    params::link,
    parts::{Tone, ago, badge, event_name, first_rows, show_all, shows_all},
    shared::Snapshot,
    text::{at_least, number, plural},
};
use axum::Extension;
use maud::{Html, html};
use outbox_core::operate::EventSignals;
use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

pub(crate) async fn show(Extension(cx): Cx) -> Result<Html, Failure> {
    let snapshot = cx.snapshot()?;
    let found = findings(&cx, snapshot);
    let title = title(found.len(), snapshot.is_all_paused(), cx.cached.failure.is_some());
    let main = html! {
        div #overview data-live {
            h1 { (title) }
            p.lead { (lead(&cx, snapshot, !found.is_empty())) }
            @if !found.is_empty() { (worst(&cx, &found)) }
            h2 { "Now" }
            div.figures { @for figure in FIGURES { (tile(snapshot, &figure)) } }
            (outages_table::table(&cx, snapshot, None, "./"))
            (backfills_table::table(snapshot))
            (trends::charts(&cx.shared.history.until(None, Sample::of_all(&snapshot.signals))))
            (trends::behind(&cx, &snapshot.signals))
            (table(&cx, snapshot))
        }
    };
    Ok(Page::live(&title, Tab::Overview).show(&cx, &main))
}

fn title(findings: usize, is_all_paused: bool, is_old: bool) -> String {
    let title = match (findings, is_old) {
        (0, false) => "All good".to_owned(),
        (0, true) => "All was good".to_owned(),
        (1, false) => "1 thing needs attention".to_owned(),
        (1, true) => "1 thing needed attention".to_owned(),
        (n, false) => format!("{n} things need attention"),
        (n, true) => format!("{n} things needed attention"),
    };
    match (is_all_paused, is_old) {
        (false, _) => title,
        (true, false) => format!("Nothing is delivered: {title}"),
        (true, true) => format!("Nothing was delivered: {title}"),
    }
}

fn lead(cx: &Context, snapshot: &Snapshot, has_findings: bool) -> Html {
    let signals = &snapshot.signals;
    let now = snapshot.now();
    if let Some(failure) = &cx.cached.failure {
        return html! { (ago(signals.at, now)) ". " (failure.text) };
    }
    let rest = if has_findings { " everything else" } else { "" };
    html! {
        @match signals.relays.len() {
            0 => "No relay is running. ",
            _ if snapshot.is_all_paused() => "The relays wait until you resume delivery. ",
            1 => { "1 relay is delivering" (rest) ". " }
            n => { (n) " relays are delivering" (rest) ". " }
        }
        @match signals.throughput.last {
            Some(at) => { "The last event was dispatched " (ago(at, now)) "." }
            None => "No event has been dispatched yet.",
        }
    }
}

/// Renders the findings that fit on the first screen, and a one-line summary of the rest.
fn worst(cx: &Context, found: &[FindingCard]) -> Html {
    let (shown, others) =
        if shows_all(cx) { (found.iter().collect(), Vec::new()) } else { first_screen(found) };
    let mut kinds = BTreeMap::new();
    for other in &others {
        *kinds.entry(other.kind).or_insert(0) += 1;
    }
    let kinds: Vec<_> = kinds.into_iter().map(|(kind, n)| kind.several(n)).collect();
    html! {
        div.card.findings {
            @for (index, card) in shown.iter().enumerate() { (finding(card, index == 0)) }
            @if !others.is_empty() {
                p.rest { "Also " (kinds.join(", ")) ". " a href="./?all=1" { "Show all " (number(found.len() as u64)) } }
            }
        }
    }
}

fn finding(card: &FindingCard, is_first: bool) -> Html {
    let (path, tone) = card.icon;
    html! {
        div.finding {
            span class={ "sign " (tone.class()) } { (crate::assets::icons::icon(path)) }
            div { h2 { (card.title) } p { (card.text) } }
            @if let Some((label, href)) = &card.button {
                a.button.primary[is_first] href=(href) { (label) }
            }
        }
    }
}

#[derive(Clone, Copy)]
enum Figure {
    Lag,
    Dispatched,
    Ready,
    Retrying,
    Blocked,
    Dead,
}

struct Tile {
    figure: Figure,
    title: &'static str,
    note: &'static str,
    /// The state of the event list that the tile links to, if any.
    state: Option<&'static str>,
    tone: Tone,
}

const fn figure(
    figure: Figure,
    title: &'static str,
    note: &'static str,
    state: Option<&'static str>,
    tone: Tone,
) -> Tile {
    Tile { figure, title, note, state, tone }
}

const FIGURES: [Tile; 6] = [
    figure(Figure::Lag, "Lag", "oldest due event", None, Tone::Plain),
    figure(Figure::Dispatched, "Dispatched", "in the last minute", None, Tone::Plain),
    figure(Figure::Ready, "Ready", "due, and wait for a relay", Some("ready"), Tone::Plain),
    figure(Figure::Retrying, "Retrying", "retried automatically", Some("retrying"), Tone::Plain),
    figure(Figure::Blocked, "Blocked", "found behind others", Some("blocked"), Tone::Waiting),
    figure(Figure::Dead, "Dead letters", "need your decision", Some(DEAD.name), Tone::Bad),
];

fn tile(snapshot: &Snapshot, tile: &Tile) -> Html {
    let signals = &snapshot.signals;
    let count = |n| at_least(n, snapshot.is_complete());
    let (value, unit) = match tile.figure {
        Figure::Lag => lag(signals.lag()),
        Figure::Dispatched => {
            let n = signals.throughput.last_minute;
            (at_least(n, n < u64::from(EventSignals::MAX_COUNTED)), " / min")
        }
        Figure::Ready => (count(signals.total(|event| event.ready)), ""),
        Figure::Retrying => (count(signals.total(|event| event.retrying)), ""),
        Figure::Blocked => (count(signals.total(|event| event.blocked)), ""),
        Figure::Dead => (at_least(signals.total(EventSignals::dead_letters), snapshot.has_all_dead()), ""),
    };
    let tone = if value == "0" { Tone::Plain } else { tile.tone };
    let content = html! {
        span.title { @if matches!(tile.figure, Figure::Retrying) { (snapshot.retrying_title()) } @else { (tile.title) } }
        span class={ "value " (tone.class()) } { (value) small { (unit) } }
        span.note { (tile.note) }
    };
    html! {
        @if let Some(state) = tile.state { a.figure href=(link("events", [("state", state)])) { (content) } }
        @else { div.figure { (content) } }
    }
}

fn lag(lag: Duration) -> (String, &'static str) {
    match lag.as_secs() {
        0 if lag.is_zero() => ("0".to_owned(), " s"),
        0..10 => (format!("{:.1}", lag.as_secs_f64()), " s"),
        _ => (crate::text::span(lag), ""),
    }
}

fn table(cx: &Context, snapshot: &Snapshot) -> Html {
    let signals = &snapshot.signals;
    let mut events: Vec<_> = signals.events.iter().collect();
    events.sort_by_key(|event| Reverse((event.backlog() + event.dead_letters(), event.scheduled)));
    html! {
        section.card #unfinished {
            div.head { h2 { "Unfinished events" } span.muted { "Each event is counted once: as ready, until a relay finds an earlier one of its key" } }
            @if signals.events.is_empty() { p.empty { "No event is waiting, and there are no dead letters." } }
            @else {
                div.scroll tabindex="0" role="region" aria-label="Unfinished events" {
                    table.cards {
                        thead { tr {
                            th { "Event" }
                            @for title in ["Ready", "Blocked", snapshot.retrying_title(), "Scheduled", "Claimed", "Dead letters", "Lag"] {
                                th.number { (title) }
                            }
                        } }
                        tbody { @for event in first_rows(cx, &events) { (row(snapshot, event)) } }
                    }
                }
                (show_all(cx, events.len(), "./", "unfinished"))
            }
        }
    }
}

fn row(snapshot: &Snapshot, event: &EventSignals) -> Html {
    let name = event.event_name().to_string();
    let cells = [
        ("Ready", "ready", event.ready),
        ("Blocked", "blocked", event.blocked),
        (snapshot.retrying_title(), "retrying", event.retrying),
        ("Scheduled", "scheduled", event.scheduled),
        ("Claimed", "claimed", event.claimed + event.expired),
        ("Dead letters", DEAD.name, event.dead_letters()),
    ];
    let lag = snapshot.signals.lag_of(event);
    html! {
        tr {
            th scope="row" {
                (event_name(&event.event_type, event.event_version))
                @if event.unroutable() > 0 { " " (badge(Tone::Bad, None, "no relay handles it")) }
                @if event.expired > 0 { " " (badge(Tone::Warning, None, &plural(event.expired, "expired lease"))) }
            }
            @for (title, state, n) in cells {
                td.number.zero[n == 0] data-title=(title) {
                    @if n == 0 { "0" }
                    @else {
                        a.bad[state == DEAD.name] href=(link("events", [("state", state), ("event", &name)])) {
                            (at_least(n, if state == DEAD.name { snapshot.has_all_dead() } else { event.is_complete }))
                        }
                    }
                }
            }
            td.number.zero[lag.is_zero()] data-title="Lag" {
                @if lag.is_zero() { "–" }
                @else { @let (value, unit) = self::lag(lag); (value) (unit) }
            }
        }
    }
}
