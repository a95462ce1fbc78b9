//! The event list page, with its state tabs, filter form and bulk actions.

use super::{
    dead_groups,
    events_table::{is_selectable, table},
};
use crate::{
    access::Permission,
    assets::icons::{REPLAY, icon},
    context::{Context, Cx},
    failure::Failure,
    filter::{DEAD, Filter, Mistake, RETRYING, SKIPPED},
    layout::{Page, Tab},
    params::link,
    search,
    shared::Snapshot,
    text::at_least,
};
use axum::{Extension, http::StatusCode};
use chrono::{DateTime, SecondsFormat, Utc};
use maud::{Html, html};
use outbox_core::{
    ErrorClass, RowId,
    operate::{EventSignals, ListRequest},
    spi::parse_time,
};
use std::collections::{BTreeMap, BTreeSet};

/// The number of events on one page of the list.
const PAGE_SIZE: u32 = 50;

pub(crate) async fn show(Extension(cx): Cx) -> Result<(StatusCode, Html), Failure> {
    let snapshot = cx.snapshot()?;
    let now = snapshot.now();
    let (filter, mistake) = Filter::parse_for_form(&cx.params, &["after", "opened"], &snapshot.signals, now);
    let title = filter.state.title;
    if mistake.is_some() {
        let main = html! { h1 { "Events" } (form(snapshot, &filter, mistake.as_ref())) };
        return Ok((StatusCode::BAD_REQUEST, Page::fixed(title, Tab::Events).show(&cx, &main)));
    }
    let frame = Page { opened: Some(now), ..Page::live(title, Tab::Events) };
    if let Some(opened) = cx.params.get("opened").and_then(|text| parse_time(text, now)) {
        // This is a poll from an open list. Its rows stay in place, so only the tabs and the notice are refreshed.
        let later = if filter.state == &DEAD {
            new_dead_letters(&cx, &filter, opened).await?
        } else {
            html! {}
        };
        let main = html! { (tabs(snapshot, &filter)) (later) };
        return Ok((StatusCode::OK, frame.show(&cx, &main)));
    }
    let after = cx.params.get("after").and_then(|id| id.parse().ok()).map(RowId);
    let request =
        ListRequest { newest_first: true, after, limit: PAGE_SIZE, ..ListRequest::new(&filter.list) };
    let found = search::run(&cx, &request, |_| true).await?;
    let page = &found.page;
    let rest = found.rest(&cx, |next| filter.list_link(filter.state.name, &[("after", next)])).await;
    let groups = if filter.state == &DEAD && after.is_none() && page.rows.len() > 1 {
        dead_groups::card(&cx, snapshot, &filter).await?
    } else {
        html! {}
    };
    let main = html! {
        h1 { "Events" }
        (tabs(snapshot, &filter))
        @if matches!(filter.state.name, "backlog" | "unfinished") {
            p.lead { "All unfinished events that match" @if filter.state.name == "backlog" { ", except scheduled ones" } "." }
        }
        (form(snapshot, &filter, None))
        (groups)
        form method="get" action="replay" {
            section.card {
                (header_actions(&cx, snapshot, &filter))
                (toolbar(&cx, snapshot, &filter))
                @if !page.rows.is_empty() { (actions_on_matches(&cx, &filter)) }
                div #later data-live {}
                (table(&cx, snapshot, &filter, page))
            }
            p.pages {
                @if after.is_some() { a href=(filter.list_link(filter.state.name, &[])) { "Newest events" } " " }
                (rest)
            }
            @if is_selectable(&cx, &filter) { (selection()) }
        }
    };
    Ok((StatusCode::OK, frame.show(&cx, &main)))
}

/// Renders a notice with the number of matching dead letters that have appeared since the list was opened.
async fn new_dead_letters(cx: &Context, filter: &Filter, opened: DateTime<Utc>) -> Result<Html, Failure> {
    let mut list = filter.list.clone();
    list.dead_since = list.dead_since.max(Some(opened));
    let request = ListRequest { limit: 1_000, ..ListRequest::new(&list) };
    let page = cx.shared.list(&request).await?;
    let n = page.rows.len() as u64;
    let since = opened.to_rfc3339_opts(SecondsFormat::Micros, true);
    let link = filter.list_link(DEAD.name, &[("dead-since", &since)]);
    Ok(html! {
        div #later data-live {
            @if n > 0 {
                div.later {
                    (at_least(n, page.next.is_none())) " more dead letter" @if n != 1 { "s" } " since you opened this list. "
                    a.button.small href=(link) { "Show them" }
                }
            }
        }
    })
}

/// Returns the snapshot's counts for the events that match the filter's event name and version.
fn events_of<'a>(snapshot: &'a Snapshot, filter: &'a Filter) -> impl Iterator<Item = &'a EventSignals> {
    snapshot.signals.events.iter().filter(|event| {
        filter.list.event_type.as_ref().is_none_or(|name| *name == event.event_type)
            && filter.list.event_version.is_none_or(|version| version == event.event_version)
    })
}

/// Renders the tabs that list events by state. Their links keep the current filter, except `dead-since` and
/// `newer-than`. A tab shows a count only if `snapshot` has a count for the linked filter.
fn tabs(snapshot: &Snapshot, filter: &Filter) -> Html {
    let times = [("dead-since", ""), ("newer-than", "")];
    let has_only = |names: &[&str]| filter.with(&times).iter().all(|(name, _)| names.contains(name));
    let total = |count: fn(&EventSignals) -> u64| {
        has_only(&["event"]).then(|| events_of(snapshot, filter).map(count).sum())
    };
    let dead = events_of(snapshot, filter).flat_map(|event| &event.dead);
    let dead = dead.filter(|(class, _)| filter.list.errors.class.is_none_or(|chosen| chosen == **class));
    let tabs: [(_, _, Option<u64>); 7] = [
        (DEAD.name, "Dead letters", has_only(&["event", "class"]).then(|| dead.map(|(_, n)| n).sum())),
        ("retrying", snapshot.retrying_title(), total(|event| event.retrying)),
        ("waiting", "Waiting", total(|event| event.ready + event.blocked + event.scheduled)),
        ("claimed", "Claimed", total(|event| event.claimed + event.expired)),
        ("dispatched", "Dispatched", None),
        (SKIPPED.name, SKIPPED.title, None),
        ("all", "All", None),
    ];
    let own = match filter.state.name {
        "ready" | "blocked" | "scheduled" => "waiting",
        "expired" => "claimed",
        name => name,
    };
    html! {
        nav.tabs #tabs aria-label="States" data-live {
            @for (state, title, n) in tabs {
                a href=(filter.list_link(state, &times)) aria-current=[(state == own).then_some("true")] {
                    (title)
                    @if let Some(n) = n.filter(|n| *n > 0) {
                        @let (tone, is_complete) = if state == DEAD.name { ("bad", snapshot.has_all_dead()) } else { ("plain", events_of(snapshot, filter).all(|event| event.is_complete)) };
                        " " span class={ "badge " (tone) } { (at_least(n, is_complete)) }
                    }
                }
            }
        }
    }
}

/// The name, label and example of each field under "More".
const MORE_FIELDS: [(&str, &str, &str); 17] = [
    ("handler", "Handler", "mail.send"),
    ("error", "Error contains", "550"),
    ("cause", "Cause", "no such order *"),
    ("aggregate", "Aggregate", "order/48112"),
    ("aggregate-id", "Id of any aggregate", "48112"),
    ("correlation", "Conversation", ""),
    ("header", "Header", "webhook-endpoint=17"),
    ("message", "Message id", ""),
    ("claimed-by", "Relay", ""),
    ("waits-for", "Waits for handler", "mail.send"),
    ("tenant", "Its tenant or endpoint", ""),
    ("failing-for", "Failing for", "10m"),
    ("older-than", "Older than", "7d"),
    ("newer-than", "Newer than", "24h"),
    ("dead-since", "Dead since", "1h"),
    ("deliveries", "With deliveries", "no"),
    ("failed", "Has failed", "yes"),
];

/// The fields that only links set.
const RARE_FIELDS: [&str; 4] = ["aggregate-id", "dead-since", "deliveries", "failed"];

fn form(snapshot: &Snapshot, filter: &Filter, mistake: Option<&Mistake>) -> Html {
    let signals = &snapshot.signals;
    let mut events: BTreeSet<String> =
        signals.events.iter().map(|event| event.event_name().to_string()).collect();
    events.extend(signals.relays.iter().flat_map(|relay| relay.handlers.keys()).map(ToString::to_string));
    events.extend(filter.get("event").map(str::to_owned));
    let events = events.iter().map(|event| (&**event, &**event));
    let classes = ErrorClass::ALL.iter().map(|class| class.as_str());
    let mistyped = filter.get("class").filter(|class| class.parse::<ErrorClass>().is_err());
    let classes = classes.map(|class| (class, class)).chain(mistyped.map(|class| (class, class)));
    let (field, label) =
        if filter.state == &DEAD { ("dead-since", "Dead since") } else { ("newer-than", "Stored") };
    let spans =
        [("15m", "15 minutes ago"), ("1h", "1 hour ago"), ("24h", "24 hours ago"), ("7d", "7 days ago")];
    let exact = filter.get(field).filter(|value| spans.iter().all(|(span, _)| span != value));
    let dead_since = if field == "dead-since" { filter.list.dead_since } else { None };
    let instant = dead_since.map(|at| at.format("%Y-%m-%d %H:%M:%S UTC").to_string());
    let exact = exact.map(|value| (value, instant.as_deref().unwrap_or(value)));
    // A rare field is shown while it is set, so the form drops no condition.
    let is_shown = |name: &str| name != field && (!RARE_FIELDS.contains(&name) || filter.get(name).is_some());
    let others = || MORE_FIELDS.iter().filter(|(name, ..)| is_shown(name));
    let invalid = mistake.and_then(|mistake| mistake.field);
    let chosen: Vec<_> = filter.fields.iter().map(|(_, value)| &**value).collect();
    let chosen = if chosen.is_empty() { "none".to_owned() } else { chosen.join(", ") };
    html! {
        @if let Some(mistake) = mistake { p #problem.problem role="alert" { (mistake.text) } }
        // On a phone the fields are folded. The style sheet opens them elsewhere.
        details.folded open[mistake.is_some()] { summary { "Filter: " (chosen) } form.filter action="events" {
            input type="hidden" name="state" value=(filter.state.name);
            (select(filter, "event", "Event", "Any", events))
            (select(filter, "class", "Error class", "Any", classes))
            (text(filter, "key", "Ordering key", "order/48112", invalid))
            (select(filter, field, label, "Any time", spans.into_iter().chain(exact)))
            details open[others().any(|(name, ..)| filter.get(name).is_some())] {
                summary { "More" }
                div { @for (name, label, example) in others() { (text(filter, name, label, example, invalid)) } }
            }
            button { "Filter" }
            @if !filter.fields.is_empty() { a.clear href=(link("events", [("state", filter.state.name)])) { "Clear" } }
        } }
    }
}

fn select<'a>(
    filter: &Filter,
    name: &str,
    label: &str,
    any: &str,
    options: impl Iterator<Item = (&'a str, &'a str)>,
) -> Html {
    let chosen = filter.get(name);
    html! {
        div.field {
            label for={ "f-" (name) } { (label) }
            select id={ "f-" (name) } name=(name) {
                option value="" { (any) }
                @for (value, text) in options { option value=(value) selected[chosen == Some(value)] { (text) } }
            }
        }
    }
}

fn text(filter: &Filter, name: &str, label: &str, example: &str, invalid: Option<&str>) -> Html {
    let is_invalid = invalid == Some(name);
    let value = filter.get(name).unwrap_or_default();
    html! {
        div.field {
            label for={ "f-" (name) } { (label) }
            input id={ "f-" (name) } name=(name) value=(value) placeholder=(example) autocomplete="off" autofocus[is_invalid]
                aria-invalid=[is_invalid.then_some("true")] aria-describedby=[is_invalid.then_some("problem")];
        }
    }
}

/// Renders the buttons that pause or resend the events with the filter's header, such as one customer's events.
fn header_actions(cx: &Context, snapshot: &Snapshot, filter: &Filter) -> Html {
    if !cx.may(Permission::Act) {
        return html! {};
    }
    let Some(header) = &filter.list.header else { return html! {} };
    let is_paused = snapshot.signals.pauses.iter().any(|entry| entry.pause.header() == Some(header));
    let (path, verb) = if is_paused { ("resume", "Resume…") } else { ("pause", "Pause…") };
    let only = [("header", header.as_str())];
    html! {
        div.toolbar #header-actions {
            span.muted { "Events with " code { (header) } }
            a.button href=(link(path, only)) { (verb) }
            a.button href=(link("catch-up", only)) { "Send again…" }
        }
    }
}

/// Renders the buttons that retry or skip all events that match the filter.
fn actions_on_matches(cx: &Context, filter: &Filter) -> Html {
    let state = [("state", filter.state.name)];
    html! {
        @if cx.may(Permission::Act) && (filter.is_skippable() || filter.state == &RETRYING) {
            div.toolbar {
                @if filter.state == &RETRYING { a.button href=(link("retry", filter.with(&state))) { "Retry all matches now…" } }
                @if filter.is_skippable() { a.button href=(link("skip", filter.with(&state))) { "Skip all matches…" } }
            }
        }
    }
}

/// Renders the bar above the list: error classes and "Replay all" for dead letters, or the sub-states for waiting
/// events.
fn toolbar(cx: &Context, snapshot: &Snapshot, filter: &Filter) -> Html {
    if filter.state != &DEAD {
        return waiting(filter);
    }
    let mut classes = BTreeMap::new();
    for (class, n) in events_of(snapshot, filter).flat_map(|event| &event.dead) {
        *classes.entry(class.as_str()).or_insert(0) += n;
    }
    let all: u64 = classes.values().sum();
    let chosen = filter.get("class");
    let matching = chosen.map_or(all, |class| classes.get(class).copied().unwrap_or(0));
    let is_counted = filter.is_counted();
    let count = |n| at_least(n, snapshot.has_all_dead());
    let chip = |class: &str, text: String| {
        let is_chosen = chosen.unwrap_or_default() == class;
        html! {
            a.chip href=(filter.list_link(DEAD.name, &[("class", class)])) aria-current=[is_chosen.then_some("true")] { (text) }
        }
    };
    html! {
        div.toolbar {
            @if is_counted && all > 0 {
                span.muted { "By class" }
                (chip("", format!("All {}", count(all))))
                @for (class, n) in &classes { (chip(class, format!("{class} {}", count(*n)))) }
            }
            @if cx.may(Permission::Act) && (matching > 0 || !is_counted) {
                a.button.end href=(link("replay", filter.with(&[]))) {
                    (icon(REPLAY)) " Replay all " (if is_counted { count(matching) } else { "matches".to_owned() }) "…"
                }
            }
        }
    }
}

fn waiting(filter: &Filter) -> Html {
    let kinds = [("waiting", "All"), ("ready", "Ready"), ("blocked", "Blocked"), ("scheduled", "Scheduled")];
    html! {
        @if kinds.iter().any(|(state, _)| *state == filter.state.name) {
            div.toolbar {
                span.muted { "Waiting" }
                @for (state, title) in kinds {
                    a.chip href=(filter.list_link(state, &[])) aria-current=[(state == filter.state.name).then_some("true")] { (title) }
                }
            }
        }
    }
}

/// Renders the action bar for selected events. CSS reveals the bar, so it works without JavaScript.
fn selection() -> Html {
    html! {
        div.selection role="group" aria-label="Selected events" {
            strong #selected { "Selected events" }
            button.primary { (icon(REPLAY)) span { "Replay " span data-count {} "…" } }
            button formaction="skip" { (icon(crate::assets::icons::SKIP)) span { "Skip " span data-count {} "…" } }
            button type="reset" { "Clear" }
        }
    }
}
