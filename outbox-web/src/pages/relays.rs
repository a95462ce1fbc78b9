//! The page of live relays, their handlers, and active pauses.

use super::{handlers_table, overview_findings::pause_title};
use crate::{
    access::Permission,
    context::{Context, Cx},
    failure::Failure,
    layout::{Page, Tab},
    params::link,
    parts::{Tone, badge, event_name, when, with_code},
    shared::Snapshot,
    text::{capitalized, plural},
};
use axum::Extension;
use maud::{Html, html};
use outbox_core::{
    EventName,
    operate::{LiveRelay, Pause},
};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) async fn show(Extension(cx): Cx) -> Result<Html, Failure> {
    let snapshot = cx.snapshot()?;
    let relays = &snapshot.signals.relays;
    let main = html! {
        div #relays data-live {
            div.title {
                h1 { @if relays.is_empty() { "No relay is running" } @else { (plural(relays.len() as u64, "relay")) " running" } }
                @if cx.may(Permission::Act) && !snapshot.is_all_paused() {
                    div.buttons { a.button href="pause?all=1" { "Pause everything…" } }
                }
            }
            (pauses(&cx, snapshot))
            (missing(&cx, snapshot))
            (handlers_table::table(&cx, &snapshot.signals))
            (events(&cx, snapshot))
            (list(relays))
        }
    };
    Ok(Page::live("Relays", Tab::Relays).show(&cx, &main))
}

fn is_paused(snapshot: &Snapshot, pause: &Pause) -> bool {
    snapshot.signals.pauses.iter().any(|entry| entry.pause == *pause)
}

/// Renders a warning for each handler that has waiting events but is missing from the running relays.
fn missing(cx: &Context, snapshot: &Snapshot) -> Html {
    html! {
        @for absence in snapshot.signals.absences() {
            section.card.text {
                h2 { (absence.handler.name()) " is missing" }
                p { (capitalized(&absence.to_string())) "." }
                p { strong { "Fix: " } (with_code(&absence.fix(|arguments| cx.shared.store.command(arguments)))) }
            }
        }
    }
}

fn pauses(cx: &Context, snapshot: &Snapshot) -> Html {
    let pauses = &snapshot.signals.pauses;
    html! {
        @if !pauses.is_empty() {
            section.card {
                div.head { h2 { "Paused" } }
                table.cards {
                    thead { tr { th { "What" } th { "By" } th { "Reason" } th { "Since" } th { span.unseen { "Actions" } } } }
                    tbody { @for entry in pauses {
                        @let (title, fields) = pause_title(&entry.pause);
                        tr {
                            th scope="row" { (title) }
                            td data-title="By" { (entry.by) }
                            td.free { (entry.reason.as_deref().unwrap_or_default()) }
                            td { (when(entry.since, snapshot.now())) }
                            td.actions { @if cx.may(Permission::Act) { a.button.small href=(link("resume", fields)) { "Resume…" } } }
                        }
                    } }
                }
            }
        }
    }
}

/// Renders the table of all events that live relays handle, with their handlers and the relays that lack some of them.
fn events(cx: &Context, snapshot: &Snapshot) -> Html {
    let relays = &snapshot.signals.relays;
    let mut events: BTreeMap<&EventName, BTreeSet<&str>> = BTreeMap::new();
    for (event, ids) in relays.iter().flat_map(|relay| &relay.handlers) {
        events.entry(event).or_default().extend(ids.iter().map(String::as_str));
    }
    let publications: BTreeSet<&str> =
        relays.iter().flat_map(|relay| &relay.publications).map(String::as_str).collect();
    let pause = |pause: Pause| {
        let (title, fields) = pause_title(&pause);
        html! {
            @if is_paused(snapshot, &pause) { " " (badge(Tone::Warning, None, "paused")) }
            @else if cx.may(Permission::Act) { " " a.quiet href=(link("pause", fields)) aria-label={ "Pause " (title) } { "Pause…" } }
        }
    };
    html! {
        @if !events.is_empty() {
            section.card {
                div.head { h2 { "Events and handlers" } }
                table.cards {
                    thead { tr { th { "Event" } th { "Handlers" } th { "Differences" } } }
                    tbody { @for (event, ids) in &events {
                        tr {
                            th scope="row" { (event_name(&event.name, event.version)) (pause(Pause::Event(event.name.to_string()))) }
                            td data-title="Handlers" {
                                @if ids.is_empty() { span.muted { "ignored" } }
                                @for id in ids { div { code { (id) } @if publications.contains(id) { " " (badge(Tone::Plain, None, "publication")) } (pause(Pause::Handler((*id).to_owned()))) } }
                            }
                            (differences(relays, event, ids))
                        }
                    } }
                }
            }
        }
    }
}

fn differences(relays: &[LiveRelay], event: &EventName, all: &BTreeSet<&str>) -> Html {
    let lacks = |relay: &&LiveRelay| relay.handlers.get(event).is_some_and(|own| own.len() < all.len());
    let incomplete: Vec<_> = relays.iter().filter(lacks).collect();
    html! {
        td.zero[incomplete.is_empty()] {
            @if incomplete.is_empty() { "none" }
            @for relay in incomplete { div { code { (relay.name) } " lacks some of the handlers" } }
        }
    }
}

fn list(relays: &[LiveRelay]) -> Html {
    html! {
        @if !relays.is_empty() {
            section.card {
                div.head { h2 { "Relays" } }
                table.cards {
                    thead { tr { th { "Relay" } th.number { "Events" } th { span.unseen { "Claimed events" } } } }
                    tbody { @for relay in relays {
                        tr {
                            th scope="row" { code { (relay.name) } }
                            td.number data-title="Events" { (relay.handlers.len()) }
                            td { a href=(link("events", [("state", "claimed"), ("claimed-by", &*relay.name)])) { "Show claimed events" span.unseen { " of " (relay.name) } } }
                        }
                    } }
                }
            }
        }
    }
}
