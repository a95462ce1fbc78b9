//! The search page. A UUID can be a message id. Any text can be an aggregate, its id, an ordering key or part of a name, and a number
//! can also be the id of a row.

use crate::{
    context::{Context, Cx},
    failure::Failure,
    filter::Filter,
    layout::{Page, Tab},
    params::{Params, link},
    parts::{current_state, recipient, when},
    search,
    shared::Snapshot,
};
use axum::{
    Extension,
    http::StatusCode,
    response::{IntoResponse, Redirect, Response},
};
use maud::{Html, html};
use outbox_core::{
    EventName, RowId,
    operate::{ListRequest, ListedRow},
};
use std::collections::{BTreeMap, BTreeSet};

/// The most events that are shown for an aggregate, and for an ordering key.
const MAX_EVENTS: u32 = 50;

pub(crate) async fn show(Extension(cx): Cx) -> Result<Response, Failure> {
    let Some(text) = cx.params.get("q") else { return Ok(Redirect::to("events").into_response()) };
    if let Ok(message) = text.parse::<uuid::Uuid>()
        && let Some(row) = cx.shared.rows_of(message.into()).await?.first()
    {
        return Ok(Redirect::to(&format!("events/{}", row.id)).into_response());
    }
    let row = row_with_id(&cx, text).await?;
    if let Some(delivery) = row.as_ref().filter(|row| row.id.is_delivery()) {
        return Ok(Redirect::to(&format!("events/{}", delivery.id)).into_response());
    }

    let has_type = text.split_once('/').is_some_and(|(kind, id)| !kind.is_empty() && !id.is_empty());
    let aggregate = (if has_type { "aggregate" } else { "aggregate-id" }, text);
    // A key that the application has named is stored with `=` in front.
    let key = if text.contains(['/', '=']) { text.to_owned() } else { format!("={text}") };
    let mut shown = BTreeSet::new();
    let of_aggregate = matches(&cx, "Events of this aggregate", aggregate, &mut shown).await?;
    let title = if shown.is_empty() {
        "Events with this ordering key"
    } else {
        "Other events with this ordering key"
    };
    let of_key = matches(&cx, title, ("key", &key), &mut shown).await?;
    let snapshot = cx.snapshot()?;
    let of_row = row.map(|row| {
        html! { section.card #row { div.head { h2 { "The event whose row id is " (row.id) } } (table(snapshot, &[row])) } }
    });
    let cards: Vec<_> = [of_aggregate, of_key, of_row, names(snapshot, text)].into_iter().flatten().collect();
    let main = html! {
        h1 { "Search for " code { (text) } }
        @if cards.is_empty() {
            section.card { p.empty { "No stored event has this as its aggregate, ordering key or id, and no event or handler has it in its name." } }
        }
        @for card in cards { (card) }
        p { a href=(link("events", [("state", "all"), ("correlation", text)])) { "Search conversations" } }
        @if cx.shared.settings.has_received {
            @let (path, label) = if cx.shared.is_received { ("../find", "Search own events") } else { ("received/find", "Search received events") };
            p { a href=(link(path, [("q", text)])) { (label) } }
        }
    };
    Ok(Page::fixed("Search", Tab::Other).show(&cx, &main).into_response())
}

async fn row_with_id(cx: &Context, text: &str) -> Result<Option<ListedRow>, Failure> {
    let Ok(id) = text.parse().map(RowId) else { return Ok(None) };
    match cx.shared.query(|store| async move { store.show(id, false).await }).await {
        Err(failure) if failure.status == StatusCode::NOT_FOUND => Ok(None),
        shown => Ok(Some(shown?.row)),
    }
}

/// Renders the newest events and deliveries that match a condition of the event list, except those in `shown`, and adds them
/// to it. Returns `None` if it is certain that there are none.
async fn matches(
    cx: &Context,
    title: &str,
    (name, value): (&str, &str),
    shown: &mut BTreeSet<RowId>,
) -> Result<Option<Html>, Failure> {
    let snapshot = cx.snapshot()?;
    let params =
        Params([("state", "all"), (name, value)].map(|(name, value)| (name.into(), value.into())).into());
    let filter = Filter::parse(&params, &[], &snapshot.signals, snapshot.now())?;
    let request = ListRequest { newest_first: true, limit: MAX_EVENTS, ..ListRequest::new(&filter.list) };
    let mut found = search::run(cx, &request, |_| true).await?;
    let rest = found.rest(cx, |next| filter.list_link("all", &[("after", next)])).await;
    found.page.rows.retain(|row| shown.insert(row.id));
    let page = found.page;
    let is_empty = page.rows.is_empty() && page.unreadable.is_empty() && page.next.is_none();
    Ok((!is_empty).then(|| {
        html! {
            section.card id=(name) {
                div.head { h2 { (title) } a href=(filter.list_link("all", &[])) { "Open as a list" } }
                @if !page.rows.is_empty() { (table(snapshot, &page.rows)) }
                @for row in &page.unreadable { p.rest { "Event " (row.id) " can't be read: " (row.error) } }
                @if page.next.is_some() { p.rest { (rest) } }
            }
        }
    }))
}

fn table(snapshot: &Snapshot, rows: &[ListedRow]) -> Html {
    html! {
        table.cards {
            thead { tr { th { "Event" } th { "Name" } th { "Aggregate" } th { "State" } th { "Stored" } } }
            tbody { @for row in rows {
                tr {
                    td { a.id href={ "events/" (row.id) } { (row.id) } }
                    td { (row.event_name()) (recipient(row)) }
                    td { @if let (Some(kind), Some(id)) = (&row.aggregate_type, &row.aggregate_id) { code { (kind) "/" (id) } } }
                    td { (current_state(row, snapshot)) }
                    td { (when(row.created_at, snapshot.now())) }
                }
            } }
        }
    }
}

/// Renders the events and handlers that have `text` in their names, if there are any.
fn names(snapshot: &Snapshot, text: &str) -> Option<Html> {
    let (events, handlers) = named(snapshot, text);
    (!events.is_empty() || !handlers.is_empty()).then(|| {
        html! {
            section.card.text {
                @if !events.is_empty() { h2 { "Events" } }
                @for event in &events {
                    p { a.id href=(link("events", [("state", "all"), ("event", &**event)])) { (event) } }
                }
                @if !handlers.is_empty() { h2 { "Handlers" } }
                @for (handler, events) in &handlers {
                    @let events: Vec<_> = events.iter().map(ToString::to_string).collect();
                    p { a.id href="relays" { (handler) } span.second { "handles " (events.join(", ")) } }
                }
            }
        }
    })
}

/// Finds the event names and handler ids in the snapshot that contain `text`. Each handler is returned with its events.
fn named<'a>(
    snapshot: &'a Snapshot,
    text: &str,
) -> (BTreeSet<String>, BTreeMap<&'a str, BTreeSet<&'a EventName>>) {
    let text = text.to_lowercase().replace(" v", ".v");
    let is_named = |name: &str| name.to_lowercase().contains(&text);
    let signals = &snapshot.signals;
    let mut events: BTreeSet<_> = signals.events.iter().map(|event| event.event_name().to_string()).collect();
    let mut handlers: BTreeMap<&str, BTreeSet<&EventName>> = BTreeMap::new();
    for (event, ids) in signals.relays.iter().flat_map(|relay| &relay.handlers) {
        events.insert(event.to_string());
        for id in ids.iter().filter(|id| is_named(id)) {
            handlers.entry(id).or_default().insert(event);
        }
    }
    events.retain(|event| is_named(event));
    (events, handlers)
}
