//! The table of events.

use crate::{
    access::Permission,
    context::Context,
    filter::{DEAD, Filter, SKIPPED},
    params::link,
    parts::{Tone, badge, class, current_state, event_name, recipient, when},
    shared::Snapshot,
    text::at_least,
};
use maud::{Html, html};
use outbox_core::operate::{ListPage, ListedRow};

pub(super) fn table(cx: &Context, snapshot: &Snapshot, filter: &Filter, page: &ListPage) -> Html {
    if page.rows.is_empty() && page.unreadable.is_empty() {
        return empty_message(cx, filter, page);
    }
    let is_selectable = is_selectable(cx, filter);
    let is_dead = filter.state == &DEAD;
    let is_skipped = filter.state == &SKIPPED;
    html! {
        div.scroll {
            table.cards.events {
                thead { tr {
                    @if is_selectable {
                        th.check { label { input.script type="checkbox" data-all aria-label="Select all events on this page"; } }
                    }
                    th { "Event" }
                    th { @if is_dead { "Error class" } @else { "State" } }
                    th { @if is_skipped { "Skipped by" } @else { "Error" } }
                    th.number { "Attempts" }
                    th { "Key" }
                    th { @if is_dead { "Dead since" } @else if is_skipped { "Skipped" } @else { "Stored" } }
                } }
                tbody {
                    @for event in &page.rows { (row(snapshot, filter, event, is_selectable)) }
                    @for event in &page.unreadable {
                        tr {
                            @if is_selectable { td {} }
                            td data-title="Event" { (event.id) }
                            td colspan="5" { "This event can't be read: " (event.error) }
                        }
                    }
                }
            }
        }
    }
}

/// Renders who skipped an event, and why.
fn operator(event: &ListedRow) -> Html {
    html! {
        (event.operated_by.as_deref().unwrap_or_default())
        @if let Some(reason) = &event.operator_reason { ": “" (reason) "”" }
    }
}

fn empty_message(cx: &Context, filter: &Filter, page: &ListPage) -> Html {
    let what = match filter.state.name {
        "replayable" => "dead letters".to_owned(),
        "all" => "events".to_owned(),
        "backlog" => "backlog".to_owned(),
        "expired" => "events with an expired lease".to_owned(),
        state => format!("{state} events"),
    };
    html! {
        p.empty {
            "No " @if cx.params.get("after").is_some() { "older " } (what) @if page.next.is_some() { " found so far" } "."
            @if !filter.fields.is_empty() { " " a href=(link("events", [("state", filter.state.name)])) { "Clear the filter" } }
        }
    }
}

fn row(snapshot: &Snapshot, filter: &Filter, event: &ListedRow, is_selectable: bool) -> Html {
    let id = event.id.to_string();
    let now = snapshot.now();
    let is_dead = filter.state == &DEAD;
    let behind = snapshot.keys.iter().find(|key| key.waits_for(event.id)).filter(|key| key.followers > 0);
    let is_skipped = filter.state == &SKIPPED;
    let at = if is_skipped {
        event.resolved_at
    } else if is_dead {
        event.finished_at
    } else {
        None
    };
    let at = at.unwrap_or(event.created_at);
    html! {
        tr {
            @if is_selectable {
                td.check { label { input type="checkbox" name="id" value=(id) aria-label={ "Select event " (id) }; } }
            }
            td data-title="Event" {
                a.id href={ "events/" (id) } { (id) }
                @if filter.list.event_version.is_none() {
                    span.second { (event_name(&event.event_type, event.event_version)) }
                }
                (recipient(event))
            }
            td data-title="State" {
                @if is_dead { (class(event.error_class.as_deref().unwrap_or_default())) }
                @else { (current_state(event, snapshot)) }
                @if snapshot.is_unroutable(event) { " " (badge(Tone::Bad, None, "no relay handles it")) }
            }
            td.error { div.two-lines {
                @if is_skipped { (operator(event)) } @else { (event.displayed_error().unwrap_or_default()) }
            } }
            td.number data-title="Attempts" { (event.attempts) }
            td data-title="Key" {
                @if let Some(key) = &event.ordering_key {
                    a.id href=(link("keys", [("key", &**key)])) { (key) }
                    @if let Some(behind) = behind { span.second { (at_least(behind.followers, behind.is_counted())) " waiting" } }
                }
            }
            td { (when(at, now)) }
        }
    }
}

/// Whether events can be selected, to be replayed or skipped.
pub(super) fn is_selectable(cx: &Context, filter: &Filter) -> bool {
    cx.may(Permission::Act) && filter.state == &DEAD
}
