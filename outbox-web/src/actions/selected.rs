//! Actions on selected events.

use super::{
    counted::Counted,
    result::{ActionResult, ResultNote, RowResult},
};
use crate::{
    context::Context,
    failure::Failure,
    filter::{Filter, breadcrumb, invalid},
    layout::{Page, Tab},
    params::CALL_AGAIN_FIELD,
    parts::{ago, class, event_name, hidden, reason_field, recipient, state, submission},
    text::plural,
};
use axum::{
    http::StatusCode,
    response::{IntoResponse, Redirect, Response},
};
use chrono::{DateTime, Utc};
use maud::{Html, html};
use outbox_core::{
    RowId,
    operate::{HandlerState, ListedRow, RowDetails},
};
use std::collections::BTreeSet;

/// The number of events that a confirmation page shows if it can't list all.
const SAMPLE_EVENTS: usize = 20;

/// The contents of the confirmation page for an action on selected events.
pub(super) struct Confirmation<'a> {
    /// The path to which the form is posted.
    pub(super) path: &'static str,
    /// The verb in the heading and on the submit button.
    pub(super) verb: &'static str,
    /// A sentence that explains the consequences of the action.
    pub(super) note: &'a str,
    /// Whether the reason field is required; `None` if the form has no such field.
    pub(super) reason: Option<bool>,
    /// Additional details, shown above the list of events.
    pub(super) facts: Html,
}

/// Parses the filter of an action on all matches. Rejects empty values, for example in the link of an alert, because
/// they would select everything.
pub(super) fn filter(cx: &Context, now: DateTime<Utc>) -> Result<Filter, Failure> {
    let mut filter = Filter::parse(&cx.params, &[], &cx.snapshot()?.signals, now)?;
    filter.list.narrow_backlog();
    let empty = cx.params.0.iter().find(|(_, value)| value.trim().is_empty());
    empty.map_or(Ok(filter), |(name, value)| Err(invalid(name, value)))
}

/// Renders the confirmation page for an action. If it can list all events, it holds their ids. Otherwise its form is posted to the
/// page's URL, which has the filter, and begins the action's [steps](super::steps) with `fields`. Both leave out events that arrive
/// later. `problem` is a validation error for the reason field.
pub(super) fn check(
    cx: &Context,
    counted: &Counted,
    fields: &[(&str, String)],
    confirmation: &Confirmation<'_>,
    problem: Option<&str>,
) -> Result<Response, Failure> {
    let (now, is_listed) = (cx.snapshot()?.now(), counted.is_listed());
    let what = match &counted.rows[..] {
        [] => return Err(Failure::new(StatusCode::NOT_FOUND, "No event matches", "There is nothing to do.")),
        [only] => format!("event {}", only.id),
        _ => format!("{} events", counted.number()),
    };
    let ids: Vec<_> = counted.rows.iter().map(|event| ("id", event.id.to_string())).collect();
    let (events, fields) =
        if is_listed { (&counted.rows[..], &ids[..]) } else { (&counted.rows[..SAMPLE_EVENTS], fields) };
    let title = format!("{} {what}?", confirmation.verb);
    let is_final = confirmation.path == "skip";
    let main = html! {
        p.path { @if let [first, ..] = events { (breadcrumb(first, now, "")) } }
        h1 { (title) }
        p.lead { "Nothing has been changed yet. " (confirmation.note) }
        div.narrow {
            (confirmation.facts)
            (calls_card(&counted.calls.lines(), counted.has_more))
            @if !is_listed { p { "These are the oldest " (events.len()) " of " (what) "." } }
            section.card { table.cards {
                thead { tr { th { "Event" } th { "State" } th { "Error" } } }
                tbody { @for event in events { (row(event, now)) } }
            } }
            form.act method="post" action=[is_listed.then_some(confirmation.path)] {
                (submission())
                (hidden(fields.iter().map(|(name, value)| (*name, &**value))))
                @if let Some(is_required) = confirmation.reason { (reason_field("", is_required, problem)) }
                @if counted.calls.calls_again() {
                    label.check { input type="checkbox" name=(CALL_AGAIN_FIELD) required; " Call again. I have checked that these calls may be repeated." }
                }
                div.buttons {
                    button.primary[!is_final].bad[is_final] { (confirmation.verb) " " (what) }
                    a.button href="events" { "Cancel" }
                }
            }
        }
    };
    let page = Page::fixed(&title, Tab::Events).show(cx, &main);
    let status = if problem.is_some() { StatusCode::UNPROCESSABLE_ENTITY } else { StatusCode::OK };
    Ok((status, page).into_response())
}

/// Renders what an action does with the calls that mustn't repeat. `has_more` means that not all events were examined.
pub(super) fn calls_card(lines: &[String], has_more: bool) -> Html {
    html! { @if !lines.is_empty() { section.card.text #calls {
        h2 { "Calls that mustn’t repeat" }
        @for line in lines { p { (line) "." } }
        @if has_more { p { "The events that weren’t counted can have further calls." } }
    } } }
}

fn row(row: &ListedRow, now: DateTime<Utc>) -> Html {
    html! {
        tr {
            td { a.id href={ "events/" (row.id) } { (row.id) } span.second { (event_name(&row.event_type, row.event_version)) } (recipient(row)) }
            td { (state(row, now)) }
            td.error { @if let Some(own) = &row.error_class { (class(own)) " " } (row.displayed_error().unwrap_or_default()) }
        }
    }
}

/// Renders which handlers a replay will run, and which have already succeeded.
pub(super) fn handlers(cx: &Context, events: &[ListedRow]) -> Result<Html, Failure> {
    let relays = &cx.snapshot()?.signals.relays;
    let mut run = BTreeSet::new();
    let mut done = BTreeSet::new();
    for row in events {
        let progress = row.progress();
        let sets = relays.iter().flat_map(|relay| &relay.handlers);
        let own = sets.filter(|(event, _)| event.to_string() == row.event_name()).flat_map(|(_, ids)| ids);
        for id in own.filter(|id| row.handler.as_ref().is_none_or(|only| only == *id)) {
            let has_succeeded = progress.get(id) == Some(&HandlerState::Done);
            if has_succeeded { &mut done } else { &mut run }.insert(id.as_str());
        }
    }
    let is_split = done.intersection(&run).next().is_some();
    Ok(html! {
        dt { "Will run" }
        dd {
            @if run.is_empty() { "nothing: no live relay handles them" }
            @for id in &run { div { code { (id) } } }
            @if is_split { span.muted { "unless it already succeeded" } }
        }
        @if done.difference(&run).next().is_some() {
            dt { "Won’t run" }
            dd { @for id in done.difference(&run) { div { code { (id) } } } span.muted { "already succeeded" } }
        }
    })
}

async fn show(cx: &Context, id: RowId) -> Result<RowDetails, Failure> {
    cx.shared.query(|store| async move { store.show(id, false).await }).await
}

/// Adds context to a failed action. A conflict names who acted first: `already replayed as 124 by ann`. After a
/// database outage the result is unknown, so the failure links to the event.
pub(super) async fn explain(cx: &Context, id: RowId, failure: Failure) -> Failure {
    if failure.is_outage() {
        return Failure { event: Some(id), ..failure };
    }
    if failure.status != StatusCode::CONFLICT {
        return failure;
    }
    let Ok(row) = show(cx, id).await.map(|details| details.row) else { return failure };
    let now = cx.snapshot().map_or(row.created_at, crate::shared::Snapshot::now);
    let text = match (row.replayed_as, &row.operated_by, row.resolved_at) {
        (Some(new), ..) => {
            let replay = show(cx, new).await;
            let by = replay.ok().and_then(|replay| Some((replay.row.operated_by?, replay.row.created_at)));
            let by = by.map_or_default(|(by, at)| format!(" by {by}, {}", ago(at, now)));
            return Failure {
                text: format!("Event {id} was already replayed as {new}{by}."),
                event: Some(new),
                ..failure
            };
        }
        (None, Some(by), Some(at)) => format!("Event {id} was already skipped by {by}, {}.", ago(at, now)),
        _ => return failure,
    };
    Failure { text, ..failure }
}

/// The id of a selected row, with the id of the row that the action produced or with its failure.
pub(super) type Outcome = (RowId, Result<RowId, Failure>);

/// Builds the response to an action: a redirect for a single event, otherwise a table of results with the refusals
/// first.
pub(super) fn outcome(cx: &Context, done: &str, mut outcomes: Vec<Outcome>) -> Result<Response, Failure> {
    if outcomes.len() == 1
        && let Some((_, result)) = outcomes.pop()
    {
        return result.map(|id| Redirect::to(&format!("events/{id}")).into_response());
    }
    let n = outcomes.iter().filter(|(_, result)| result.is_ok()).count() as u64;
    let title = format!("{} {done}", plural(n, "event"));
    let refused = outcomes.len() as u64 - n;
    outcomes.sort_by_key(|(_, result)| result.is_ok());
    let at = cx.snapshot()?.now().format("%Y-%m-%d %H:%M:%S UTC");
    let refused = if refused > 0 { format!("{} refused. ", plural(refused, "event")) } else { String::new() };
    let row = |(id, result): Outcome| {
        let (text, other) = match result {
            Ok(new) if new != id => (format!("{done} as"), Some(new)),
            Ok(_) => (done.to_owned(), None),
            Err(failure) => (failure.text, failure.event),
        };
        RowResult { id: id.0, text, other: other.map(|other| other.0) }
    };
    let result = ActionResult {
        title,
        notes: vec![ResultNote::plain(format!("{refused}Finished at {at}."))],
        rows: outcomes.into_iter().map(row).collect(),
        links: vec![("Dead letters".to_owned(), "events".to_owned())],
    };
    Ok(result.into_response())
}
