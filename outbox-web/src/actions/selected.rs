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
    parts::{ago, class, event_name, hidden, reason_field, recipient, state, submission},
    text::plural,
};
use axum::{
    http::StatusCode,
    response::{IntoResponse, Redirect, Response},
};
use chrono::{DateTime, Utc};
use maud::{Markup, html};
use outbox_core::{
    RowId,
    operate::{ListedRow, RowDetails},
    spi::as_listed,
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
    pub(super) facts: Markup,
}

/// Loads the selected events. If several are selected, events that don't exist are left out.
pub(super) async fn read(cx: &Context, ids: &BTreeSet<RowId>) -> Result<Vec<ListedRow>, Failure> {
    let mut found = Vec::new();
    for id in ids {
        match show(cx, *id).await {
            Ok(details) => found.push(as_listed(details)),
            Err(failure) if failure.status == StatusCode::NOT_FOUND && ids.len() > 1 => {}
            Err(failure) => return Err(failure),
        }
    }
    if found.is_empty() {
        return Err(Failure::new(
            StatusCode::BAD_REQUEST,
            "No event is selected",
            "Go back and select some.",
        ));
    }
    Ok(found)
}

/// Parses the filter of an action on all matches. Rejects empty values, for example in the link of an alert, because
/// they would select everything.
pub(super) fn filter(cx: &Context, now: DateTime<Utc>) -> Result<Filter, Failure> {
    let mut filter = Filter::parse(&cx.params, &[], &cx.snapshot()?.signals, now)?;
    filter.list.narrow_backlog();
    let empty = cx.params.0.iter().find(|(_, value)| value.trim().is_empty());
    empty.map_or(Ok(filter), |(name, value)| Err(invalid(name, value)))
}

/// Renders the confirmation page for the events that match a filter. If it can list them all, it holds their ids. Otherwise
/// its form begins the action's [steps](super::steps) with `fields`. Both leave out events that arrive later.
pub(super) fn check_matches(
    cx: &Context,
    counted: &Counted,
    fields: &[(&str, String)],
    confirmation: &Confirmation<'_>,
    problem: Option<&str>,
) -> Result<Response, Failure> {
    if counted.total == 0 {
        return Err(Failure::new(StatusCode::NOT_FOUND, "No event matches", "There is nothing to do."));
    }
    if counted.is_listed() {
        return check(cx, &counted.rows, confirmation, problem);
    }
    let what = format!("{} events", counted.number());
    let form = ConfirmationForm { what, fields, is_complete: false };
    page(cx, &counted.rows[..SAMPLE_EVENTS], &form, confirmation, problem)
}

/// What the form of a confirmation page acts on.
struct ConfirmationForm<'a> {
    /// The object of the verb, such as "3 events".
    what: String,
    fields: &'a [(&'a str, String)],
    /// Whether the page lists all events. If it doesn't, the form is posted to the page's URL, which has the filter.
    is_complete: bool,
}

/// Renders the confirmation page for an action on `events`. `problem` is a validation error for the reason field.
pub(super) fn check(
    cx: &Context,
    events: &[ListedRow],
    confirmation: &Confirmation<'_>,
    problem: Option<&str>,
) -> Result<Response, Failure> {
    let what = match events {
        [only] => format!("event {}", only.id),
        _ => plural(events.len() as u64, "event"),
    };
    let ids: Vec<_> = events.iter().map(|event| ("id", event.id.to_string())).collect();
    page(cx, events, &ConfirmationForm { what, fields: &ids, is_complete: true }, confirmation, problem)
}

fn page(
    cx: &Context,
    events: &[ListedRow],
    form: &ConfirmationForm<'_>,
    confirmation: &Confirmation<'_>,
    problem: Option<&str>,
) -> Result<Response, Failure> {
    let now = cx.snapshot()?.now();
    let what = &form.what;
    let title = format!("{} {what}?", confirmation.verb);
    let is_final = confirmation.path == "skip";
    let main = html! {
        p.path { @if let [first, ..] = events { (breadcrumb(first, now, "")) } }
        h1 { (title) }
        p.lead { "Nothing has been changed yet. " (confirmation.note) }
        div.narrow {
            (confirmation.facts)
            @if !form.is_complete { p { "These are the oldest " (events.len()) " of " (what) "." } }
            section.card { table.cards {
                thead { tr { th { "Event" } th { "State" } th { "Error" } } }
                tbody { @for event in events { (row(event, now)) } }
            } }
            form.act method="post" action=[form.is_complete.then_some(confirmation.path)] {
                (submission())
                (hidden(form.fields.iter().map(|(name, value)| (*name, &**value))))
                @if let Some(is_required) = confirmation.reason { (reason_field("", is_required, problem)) }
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

fn row(row: &ListedRow, now: DateTime<Utc>) -> Markup {
    html! {
        tr {
            td { a.id href={ "events/" (row.id) } { (row.id) } span.second { (event_name(&row.event_type, row.event_version)) } (recipient(row)) }
            td { (state(row, now)) }
            td.error { @if let Some(own) = &row.error_class { (class(own)) " " } (row.displayed_error().unwrap_or_default()) }
        }
    }
}

/// Renders which handlers a replay will run, and which have already succeeded.
pub(super) fn handlers(cx: &Context, events: &[ListedRow]) -> Result<Markup, Failure> {
    let relays = &cx.snapshot()?.signals.relays;
    let mut run = BTreeSet::new();
    let mut done = BTreeSet::new();
    for row in events {
        let progress = row.handler_progress.as_deref().unwrap_or("{}");
        let progress: serde_json::Value = serde_json::from_str(progress).unwrap_or_default();
        let sets = relays.iter().flat_map(|relay| &relay.handlers);
        let own = sets.filter(|(event, _)| event.to_string() == row.event_name()).flat_map(|(_, ids)| ids);
        for id in own.filter(|id| row.handler.as_ref().is_none_or(|only| only == *id)) {
            let has_succeeded = progress[id.as_str()] == "done";
            if has_succeeded { &mut done } else { &mut run }.insert(id.as_str());
        }
    }
    let uncertain = uncertain_handlers(events);
    let is_split = done.intersection(&run).next().is_some();
    Ok(html! {
        dt { "Will run" }
        dd {
            @if run.is_empty() { "nothing: no live relay handles them" }
            @for id in &run { div { code { (id) } } }
            @if is_split { span.muted { "unless it already succeeded" } }
        }
        @if !uncertain.is_empty() {
            dt { "Uncertain" }
            dd { code { (uncertain) } span.second { "The replay repeats a call whose effect may have happened, unless it has a stored result or its provider can be asked." } }
        }
        @if done.difference(&run).next().is_some() {
            dt { "Won’t run" }
            dd { @for id in done.difference(&run) { div { code { (id) } } } span.muted { "already succeeded" } }
        }
    })
}

/// Lists the handlers for which any of the events is uncertain.
fn uncertain_handlers(events: &[ListedRow]) -> String {
    let ids: BTreeSet<_> =
        events.iter().flat_map(|row| &row.uncertain_handlers).map(String::as_str).collect();
    Vec::from_iter(ids).join(", ")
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
