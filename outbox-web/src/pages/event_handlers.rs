//! The table of an event's handlers, with what is recorded about each.

use crate::{
    assets::icons::{ALERT, CHECK, CLOCK, PAUSE},
    parts::{Tone, badge, class, clock},
    shared::Snapshot,
    text::plural,
};
use maud::{Html, html};
use outbox_core::{
    Status,
    operate::{HandlerHistory, HandlerOutcome, ListedRow},
};
use std::collections::BTreeSet;

pub(super) fn handlers(row: &ListedRow, histories: &[HandlerHistory], snapshot: &Snapshot) -> Html {
    let sets = snapshot.signals.relays.iter().flat_map(|relay| &relay.handlers);
    let of_event = sets
        .filter(|(event, _)| event.name == row.event_type && i32::from(event.version) == row.event_version);
    let mut live: BTreeSet<_> = of_event.flat_map(|(_, ids)| ids).collect();
    live.retain(|id| row.handler.as_ref().is_none_or(|own| own == *id));
    let is_open = row.known_status() != Some(Status::Dispatched) && row.resolved_at.is_none();
    let next = if row.known_status() == Some(Status::Dead) { "On replay" } else { "Next attempt" };
    html! {
        section.card #handlers {
            div.head { h2 { "Handlers" } span.muted { (live.len()) " in the live relays" } }
            @if histories.is_empty() { p.empty { "No live relay handles this event." } }
            @else {
                table.cards {
                    thead { tr { th { "Handler" } th { "State" } th { "Failures" } @if is_open { th { (next) } } } }
                    tbody { @for history in histories {
                        tr {
                            th scope="row" { code { (snapshot.name_of(&history.handler)) } }
                            td data-title="State" { (state(row, history, snapshot)) }
                            td data-title="Failures" { (failures(history, snapshot)) }
                            @if is_open {
                                td data-title=(next) {
                                    @if !runs_again(row, history) { span.muted { "won’t run" } }
                                    @else if live.contains(&history.handler) { "will run" }
                                    @else { span.muted { "no live relay has it" } }
                                }
                            }
                        }
                    } }
                }
            }
        }
    }
}

/// Whether the next attempt or a replay of this row calls the handler.
fn runs_again(row: &ListedRow, history: &HandlerHistory) -> bool {
    match history.outcome {
        _ if history.row.is_delivery() != row.id.is_delivery() => false,
        HandlerOutcome::Dead => row.finished_at.is_some(),
        outcome => {
            matches!(
                outcome,
                HandlerOutcome::Waiting
                    | HandlerOutcome::Claimed
                    | HandlerOutcome::Retrying
                    | HandlerOutcome::Paused
            )
        }
    }
}

fn state(row: &ListedRow, history: &HandlerHistory, snapshot: &Snapshot) -> Html {
    let (tone, icon) = match history.outcome {
        HandlerOutcome::Succeeded | HandlerOutcome::Finished => (Tone::Good, Some(CHECK)),
        HandlerOutcome::Waiting | HandlerOutcome::Claimed => (Tone::Waiting, Some(CLOCK)),
        HandlerOutcome::Retrying => (Tone::Warning, Some(CLOCK)),
        HandlerOutcome::Paused => (Tone::Warning, Some(PAUSE)),
        HandlerOutcome::Dead => (Tone::Bad, Some(ALERT)),
        _ => (Tone::Plain, None),
    };
    html! {
        (badge(tone, icon, &history.outcome.as_str().replace('-', " ")))
        span.second { (history.remark) @if let Some(at) = history.at { " " (clock(at, snapshot.now())) } }
        @if history.row != row.id {
            span.second {
                @if history.row.is_delivery() && !row.id.is_delivery() { "handed over as " } @else { "replayed as " }
                a.id href=(history.row) { (history.row) }
            }
        }
    }
}

fn failures(history: &HandlerHistory, snapshot: &Snapshot) -> Html {
    let Some(last) = history.failures.iter().max_by_key(|failure| failure.failed_at) else {
        return html! { span.muted { "none recorded" } };
    };
    html! {
        "failed " (plural(history.failure_count(), "time")) " " (class(&last.class))
        span.second { "last at " (clock(last.failed_at, snapshot.now())) }
        div.two-lines { (last.error) }
    }
}
