//! The detail page of one event: its history, handlers, payload and actions.

use super::{event_handlers::handlers, timeline::timeline};
use crate::{
    access::Permission,
    assets::icons::{EYE, REPLAY, SKIP, icon},
    blocked,
    context::{Context, Cx},
    failure::Failure,
    filter::breadcrumb,
    layout::{Page, Tab},
    params::link,
    parts::{ago, clock, command, current_state, date, event_name, hidden, submission},
    shared::Snapshot,
    text::{counted, indented, plural},
};
use axum::{Extension, extract::Path};
use chrono::{DateTime, Utc};
use maud::{Html, html};
use outbox_core::{
    RowId, Status,
    operate::{Effect, HandlerHistory, ListedRow, RowDetails},
    spi::{RowState, parse_time},
};
use std::borrow::Cow;

/// The most bytes of a payload that the page shows. The download has the whole payload.
const MAX_PAYLOAD_BYTES: usize = 64 * 1_024;

pub(crate) async fn show(Extension(cx): Cx, Path(id): Path<String>) -> Result<Html, Failure> {
    let snapshot = cx.snapshot()?;
    let id = id.parse().map(RowId).map_err(|_| Failure::not_found())?;
    let with_payload = cx.params.get("show") == Some("payload");
    if with_payload {
        super::payload::permit(&cx, id)?;
    }
    let read = cx.shared.query(|store| async move {
        let details = store.show(id, with_payload).await?;
        HandlerHistory::read(&*store, &details).await.map(|histories| (details, histories))
    });
    let (details, histories) = read.await?;
    let cause = cause(&cx, &details.row).await?;
    let row = &details.row;
    let relatives = cx.shared.rows_of(row.message_id).await?;
    let keys = match &row.ordering_key {
        Some(key) if !snapshot.has_all_keys() => Cow::Owned(blocked::of_key(&cx, key).await?),
        _ => Cow::Borrowed(&snapshot.keys),
    };
    let retried = cx.params.get("retried").and_then(|at| parse_time(at, snapshot.now()));
    let main = html! {
        @if let Some(at) = retried {
            p.done role="status" { "Retry requested at " (clock(at, snapshot.now())) ". A relay tries the event as soon as it can." }
        }
        div #event data-live {
            (heading(&cx, row, snapshot))
            div.columns {
                div {
                    (timeline(&details, cause.as_ref(), &relatives, &keys, snapshot))
                    (handlers(&details.row, &histories, snapshot))
                    (effects(&details))
                    (payload(&cx, row))
                }
                div {
                    (facts(row, &relatives))
                    (same_class(row, snapshot))
                    (on_the_command_line(&cx, row, snapshot.now()))
                }
            }
        }
    };
    let title = format!("{} {id}", row.event_type);
    // Refreshing the page would log another view of the payload.
    let page = if with_payload { Page::fixed(&title, Tab::Events) } else { Page::live(&title, Tab::Events) };
    Ok(page.show(&cx, &main))
}

/// Loads the newest row of the message that caused the event in `row`.
async fn cause(cx: &Context, row: &ListedRow) -> Result<Option<ListedRow>, Failure> {
    let Some(message) = row.causation_id else { return Ok(None) };
    Ok(cx.shared.rows_of(message).await?.into_iter().next())
}

fn heading(cx: &Context, row: &ListedRow, snapshot: &Snapshot) -> Html {
    let now = snapshot.now();
    let id = row.id.to_string();
    let row_state = if cx.may(Permission::Act) { RowState::of(row, now) } else { None };
    let allows =
        |rule: fn(RowState) -> Result<(), &'static str>| row_state.is_some_and(|state| rule(state).is_ok());
    let is_waiting = row.known_status() == Some(Status::Pending) && row.available_at > now;
    html! {
        p.path { (breadcrumb(row, now, "../")) " / " (id) }
        div.title {
            div {
                h1 { (event_name(&row.event_type, row.event_version)) " " (current_state(row, snapshot)) }
                p.lead {
                    @if let Some(handler) = &row.handler { "Delivery " code { (id) } " to " code { (handler) } } @else { "Event " code { (id) } }
                    " " (summary(row, now))
                }
            }
            div.buttons {
                @if allows(RowState::replay) { a.button.primary href=(link("../replay", [("id", &*id)])) { (icon(REPLAY)) " Replay…" } }
                @if is_waiting && allows(RowState::retry_now) {
                    form method="post" action="../retry" { (submission()) (hidden([("id", &*id)])) button.primary { "Retry now" } }
                }
                @if allows(RowState::release) { a.button href=(link("../release", [("id", &*id)])) { "Release…" } }
                @if allows(RowState::skip) { a.button.bad href=(link("../skip", [("id", &*id)])) { (icon(SKIP)) " Skip…" } }
            }
        }
    }
}

fn summary(row: &ListedRow, now: DateTime<Utc>) -> String {
    match row.finished_at {
        Some(at) if row.known_status() == Some(Status::Dead) => {
            format!("became a dead letter {}", ago(at, now))
        }
        // Its deliveries can still wait.
        Some(at) if !row.id.is_delivery() => format!("was dispatched {}", ago(at, now)),
        Some(at) => format!("was finished {}", ago(at, now)),
        None => format!("was stored {}", ago(row.created_at, now)),
    }
}

fn effects(details: &RowDetails) -> Html {
    html! {
        @if !details.effects.is_empty() {
            section.card #effects {
                div.head { h2 { "Effects that mustn’t repeat" } }
                table.cards {
                    thead { tr { th { "Handler" } th { "Effect" } th { "Called" } th { "Result" } } }
                    tbody { @for effect in &details.effects {
                        tr {
                            th scope="row" { code { (effect.handler) } }
                            td data-title="Effect" { (effect.label()) }
                            td data-title="Called" { (date(effect.started_at)) }
                            td data-title="Result" { (result(effect)) }
                        }
                    } }
                }
            }
        }
    }
}

fn result(effect: &Effect) -> Html {
    match (effect.settles_at(), effect.receipt.as_deref()) {
        (Some(until), _) => html! { "none yet; no other call until " (date(until)) },
        (None, Some("")) if effect.is_step() => html! { span.muted { "hidden, like the payload" } },
        (None, None | Some("")) => html! { span.muted { "none" } },
        (None, Some(receipt)) => html! { code { (receipt) } },
    }
}

fn payload(cx: &Context, row: &ListedRow) -> Html {
    html! {
        section.card #payload {
            div.head { h2 { "Payload and headers" } }
            @if let Some(contents) = &row.contents {
                @let (shown, is_truncated) = truncate(&contents.payload);
                pre tabindex="0" { (indented(shown)) }
                @if is_truncated { p.note { "These are the first 64 kB. " a href={ (row.id) "/payload" } { "Download the payload" } } }
                pre tabindex="0" { (indented(&contents.headers)) }
            } @else if cx.may(Permission::SeePayloads) {
                div.hidden-payload {
                    span { "Hidden because it may contain personal data. Viewing it is logged under your name." }
                    a.button href={ "?show=payload#payload" } { (icon(EYE)) " Show payload" }
                }
            } @else {
                div.hidden-payload { span { "Hidden because it may contain personal data. You have no right to see it." } }
            }
        }
    }
}

/// Truncates a payload for display. Also returns whether anything was cut off.
fn truncate(payload: &str) -> (&str, bool) {
    (&payload[..payload.floor_char_boundary(MAX_PAYLOAD_BYTES)], payload.len() > MAX_PAYLOAD_BYTES)
}

fn facts(row: &ListedRow, relatives: &[ListedRow]) -> Html {
    let status = match (row.resolved_at, row.replayed_as) {
        _ if row.known_status() == Some(Status::Dispatched) => row.status.clone(),
        (Some(_), _) => format!("{}, resolved", row.status),
        (None, Some(_)) => format!("{}, replayed", row.status),
        (None, None) if row.known_status() == Some(Status::Dead) => "dead, not replayed".to_owned(),
        (None, None) => row.status.clone(),
    };
    let conversation = row.correlation_id.clone().unwrap_or_else(|| row.message_id.to_string());
    html! {
        section.card {
            dl {
                dt { "Status" } dd { (status) }
                @if let Some(event) = relatives.first().filter(|event| row.id.is_delivery() && !event.id.is_delivery()) {
                    dt { "Copy of" } dd { a.id href=(event.id) { "event " (event.id) } }
                }
                @if let Some(key) = &row.ordering_key { dt { "Key" } dd { a.id href=(link("../keys", [("key", &**key)])) { (key) } } }
                @if let (Some(kind), Some(id)) = (&row.aggregate_type, &row.aggregate_id) {
                    @let aggregate = format!("{kind}/{id}");
                    dt { "Aggregate" }
                    dd {
                        a.id href=(link("../events", [("state", "all"), ("aggregate", &*aggregate)])) { (aggregate) }
                        @if let Some(version) = row.aggregate_version { ", version " (version) }
                    }
                }
                dt { "Message" } dd { code { (row.message_id) } }
                dt { "Conversation" }
                dd { a.id href=(link("../events", [("state", "all"), ("correlation", &*conversation)])) { (conversation) } }
                dt { "Attempts" }
                dd {
                    (row.attempts) " used, claimed " (plural(row.claims.unsigned_abs(), "time"))
                    @if row.claims > row.attempts.into() { span.second { "An outage or a shutdown uses no attempts." } }
                }
                dt { "Raised" } dd { (date(row.occurred_at)) }
                @if let Some(at) = row.finished_at {
                    dt { @if row.known_status() == Some(Status::Dead) { "Dead since" } @else if row.id.is_delivery() { "Finished" } @else { "Dispatched" } } dd { (date(at)) }
                } @else { dt { "Due" } dd { (date(row.available_at)) } }
            }
        }
    }
}

/// Renders a link to the dead letters with the same event and error class, if there are others.
fn same_class(row: &ListedRow, snapshot: &Snapshot) -> Html {
    let is_open =
        row.known_status() == Some(Status::Dead) && row.resolved_at.is_none() && row.replayed_as.is_none();
    if !is_open {
        return html! {};
    }
    let Some(class) = row.error_class.as_deref() else { return html! {} };
    let name = row.event_name();
    let event = snapshot.signals.events.iter().find(|event| event.event_name().to_string() == name);
    let dead = event.and_then(|event| event.dead.iter().find(|(other, _)| other.as_str() == class));
    let n = dead.map_or(0, |(_, n)| *n);
    html! {
        @if n > 1 {
            section.card.text {
                h2 { "Same error class" }
                p {
                    a href=(link("../events", [("event", &*name), ("class", class)])) { (counted(n, snapshot.has_all_dead(), "event")) }
                    " failed with class " (class) ", including this one. Replay them together once the cause is fixed."
                }
            }
        }
    }
}

fn on_the_command_line(cx: &Context, row: &ListedRow, now: DateTime<Utc>) -> Html {
    let verb = match RowState::of(row, now) {
        Some(state) if state.replay().is_ok() => "replay",
        Some(state) if state.release().is_ok() => "release",
        _ => "show",
    };
    let text = cx.shared.store.command(&format!("{verb} {}", row.id));
    html! { section.card.text { h2 { "On the command line" } (command(&text)) } }
}
