//! The history of an event, from its save to what happens next.

use crate::{
    params::link,
    parts::{ago, class, clock, paused_by, since},
    shared::Snapshot,
    text::{counted, plural},
};
use chrono::{DateTime, Utc};
use maud::{Html, html};
use outbox_core::{
    ErrorClass, Status,
    operate::{BlockedKey, ListedAttempt, ListedRow, RowDetails},
};

/// Renders the history of a row. `relatives` are the rows of its message, and `keys` includes its key if that is blocked.
pub(super) fn timeline(
    details: &RowDetails,
    cause: Option<&ListedRow>,
    relatives: &[ListedRow],
    keys: &[BlockedKey],
    snapshot: &Snapshot,
) -> Html {
    let row = &details.row;
    let now = snapshot.now();
    html! {
        section.card {
            div.head { h2 { "What happened" } }
            ol.timeline {
                li {
                    div { h3 { "Raised and stored" } p.muted { (origin(row, cause)) } }
                    (time(row.created_at, now))
                }
                @if details.attempts.len() >= RowDetails::MAX_ATTEMPTS as usize { li { div { h3 { "Earlier failures are not shown" } } } }
                @for attempt in &details.attempts { (failed(attempt, now)) }
                (end(row, keys, snapshot))
                @for later in later_rows(row, relatives) { (repeated(later)) }
                @if let (Some(Status::Dead), Some(at)) = (row.known_status(), row.resolved_at) { (resolved(row, at, now)) }
            }
        }
    }
}

/// Returns the rows that operators have made of this row: its replays, and the deliveries of an event that was sent again.
fn later_rows<'a>(row: &ListedRow, relatives: &'a [ListedRow]) -> Vec<&'a ListedRow> {
    let is_later = |other: &&ListedRow| {
        let is_replay = other.handler == row.handler && other.replay > row.replay;
        is_replay
            || (row.handler.is_none() && other.handler.is_some() && (other.replay > 0 || is_requested(other)))
    };
    let mut later: Vec<_> = relatives.iter().filter(is_later).collect();
    later.sort_by_key(|other| (other.id.is_delivery(), other.id.0.unsigned_abs()));
    later
}

/// Whether the operator of a row is the one who has asked for it. A resolved dead letter names who skipped it instead.
fn is_requested(row: &ListedRow) -> bool {
    row.operated_by.is_some() && (row.resolved_at.is_none() || row.known_status() == Some(Status::Dispatched))
}

/// Renders who has asked for a row, and why. If a later action has replaced that record, the reason of that action repeats it.
fn requested_by(row: &ListedRow) -> Html {
    html! {
        @if is_requested(row) {
            ", by " (row.operated_by.as_deref().unwrap_or_default())
            @if let Some(reason) = &row.operator_reason { ": “" (reason) "”" }
        }
    }
}

/// Renders the timeline entry of a replay, or of a delivery that an operator has asked for.
fn repeated(later: &ListedRow) -> Html {
    html! {
        li { div {
            h3 {
                @if later.replay > 0 { "Replayed as " } @else { "Sent again as " }
                @if later.id.is_delivery() { "delivery " } @else { "event " } a.id href=(later.id) { (later.id) }
            }
            p {
                @if let Some(handler) = &later.handler { "For " code { (handler) } } @else { "Replay " (later.replay) }
                (requested_by(later))
                @if let (false, Some(by)) = (is_requested(later), &later.operated_by) {
                    ", skipped by " (by) @if let Some(reason) = &later.operator_reason { ": “" (reason) "”" }
                }
            }
        } }
    }
}

fn time(at: DateTime<Utc>, now: DateTime<Utc>) -> Html {
    html! { div.at { (clock(at, now)) span.second { (ago(at, now)) } } }
}

fn origin(row: &ListedRow, cause: Option<&ListedRow>) -> Html {
    html! {
        @if row.replay > 0 { "Replay " (row.replay) " of this message" (requested_by(row)) ". " }
        @else if is_requested(row) { "Sent again" (requested_by(row)) ". " }
        @if let (Some(kind), Some(id)) = (&row.aggregate_type, &row.aggregate_id) {
            "By " (kind) "/" (id) @if let Some(version) = row.aggregate_version { ", version " (version) } ". "
        }
        @if let Some(cause) = cause { "Caused by " a.id href=(cause.id) { (cause.event_type) " " (cause.id) } "." }
        @else if let Some(message) = row.causation_id { "Caused by message " code { (message) } ", which was purged or received." }
    }
}

/// Renders the timeline entry of a failure. Attempts with the same error share an entry.
fn failed(attempt: &ListedAttempt, now: DateTime<Utc>) -> Html {
    html! {
        li.failed {
            div {
                h3 {
                    @if attempt.class == ErrorClass::Unavailable.as_str() { (plural(attempt.times.unsigned_abs().into(), "call")) " failed" }
                    @else if attempt.times > 1 { (attempt.times) " attempts failed with the same error" }
                    @else { "Attempt " (attempt.attempt) " failed" }
                    " " (class(&attempt.class))
                }
                p.full { @if let Some(handler) = &attempt.handler { (handler) ": " } (attempt.error) }
                p.muted { code { (attempt.relay) } }
            }
            @if attempt.times > 1 {
                div.at {
                    (clock(attempt.first_failed_at, now)) " to " (clock(attempt.failed_at, now))
                    span.second { "in " (since(attempt.first_failed_at, attempt.failed_at)) }
                }
            } @else { (time(attempt.failed_at, now)) }
        }
    }
}

/// Renders the timeline entry with the row's current state and what happens next.
fn end(row: &ListedRow, keys: &[BlockedKey], snapshot: &Snapshot) -> Html {
    let now = snapshot.now();
    match row.known_status() {
        Some(Status::Dead) => dead(row, keys, snapshot),
        Some(Status::Dispatched) if row.id.is_delivery() => html! {
            li.good { div { h3 { "Succeeded" } } @if let Some(at) = row.finished_at { (time(at, now)) } }
        },
        Some(Status::Dispatched) => html! {
            li.good { div { h3 { "Dispatched" } p { "Each handler has succeeded, or has a delivery." } } @if let Some(at) = row.finished_at { (time(at, now)) } }
        },
        Some(Status::Claimed) => html! {
            li.now {
                div {
                    h3 { "Claimed by " code { (row.claimed_by.as_deref().unwrap_or_default()) } }
                    p { "Its handlers are running. " @if row.lease_expires_at.is_some_and(|at| at <= now) { "The lease has expired, so the relay may be gone." } }
                }
                @if let Some(at) = row.lease_expires_at { div.at { "until " (clock(at, now)) } }
            }
        },
        Some(Status::Pending) => html! { li.now { div { (pending(row, keys, snapshot)) } } },
        _ => html! {},
    }
}

fn pending(row: &ListedRow, keys: &[BlockedKey], snapshot: &Snapshot) -> Html {
    let now = snapshot.now();
    // A blocked key doesn't name its handler, so only rows of the outbox can be matched to a key.
    let is_behind = |key: &&BlockedKey| {
        let is_event = !key.head.is_delivery() && !row.id.is_delivery();
        is_event && Some(&key.key) == row.ordering_key.as_ref() && !key.waits_for(row.id)
    };
    let ahead = keys.iter().find(is_behind);
    html! {
        @if snapshot.is_unroutable(row) {
            h3 { "No live relay handles this event" }
            p { @if let Some(handler) = &row.handler { "It waits until one runs that has " (handler) " for it." } @else { "It waits until one runs that does." } }
        } @else if let Some(ahead) = ahead {
            h3 { "Waiting behind event " a.id href=(ahead.newest) { (ahead.newest) } }
            p { "Events of " (ahead.key) " are delivered in order." }
        } @else if let Some(entry) = snapshot.pause_of(row) {
            h3 { "Waiting until " (entry.pause) " is resumed" } p { (paused_by(entry, now)) }
        } @else if row.available_at > now && row.error_class.as_deref() == Some(ErrorClass::Paused.as_str()) {
            h3 { "Postponed by a pause" } p { "Relays deliver it when the pause has ended." }
        } @else if row.available_at > now {
            h3 { "Next attempt " (ago(row.available_at, now)) } p { "Relays retry it automatically." }
        } @else {
            h3 { "Waiting for a relay" } p { "It is due." @if row.id.is_delivery() && row.ordering_key.is_some() { " Earlier deliveries of its key come first." } }
        }
    }
}

fn dead(row: &ListedRow, keys: &[BlockedKey], snapshot: &Snapshot) -> Html {
    let why = match row.error_class.as_deref().and_then(|class| class.parse().ok()) {
        Some(ErrorClass::Terminal) => "a handler rejected it",
        Some(ErrorClass::Decode | ErrorClass::Unreadable) => "it can't be read",
        Some(ErrorClass::Uncertain) => "the effect may have happened; check before you replay it",
        Some(ErrorClass::Skipped) => "it was skipped",
        Some(ErrorClass::TooLate) => "it was worthless by then, so nothing needs to be done",
        Some(ErrorClass::LeaseExpired) => "its relay crashed each time",
        _ => "all attempts are used up",
    };
    let behind = keys.iter().find(|key| key.waits_for(row.id));
    let is_open = row.resolved_at.is_none() && row.replayed_as.is_none();
    html! {
        li.dead {
            div {
                h3 { "Dead letter: " (why) }
                p {
                    @if let Some(key) = behind.filter(|key| key.followers > 0) {
                        "Waiting behind it: " (counted(key.followers, key.is_counted(), "event")) " of " a.id href=(link("../keys", [("key", &*key.key)])) { (key.key) } ". "
                    }
                    @if is_open { "Nothing happens until you replay or skip it." }
                }
            }
            @if let Some(at) = row.finished_at { (time(at, snapshot.now())) }
        }
    }
}

fn resolved(row: &ListedRow, at: DateTime<Utc>, now: DateTime<Utc>) -> Html {
    html! {
        li.good {
            div {
                @if let (None, Some(by)) = (row.replayed_as, &row.operated_by) {
                    h3 { "Skipped by " (by) }
                    @if let Some(reason) = &row.operator_reason { p { "“" (reason) "”" } }
                } @else {
                    h3 { "Resolved" }
                    @if row.replayed_as.is_some() { p { "A later replay was dispatched or skipped." } }
                }
            }
            (time(at, now))
        }
    }
}
