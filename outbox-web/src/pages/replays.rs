//! The replays that a bulk replay has stored, with their states.
//!
//! A replay has neither the error nor the age of its dead letter, and a dispatched one doesn't name its handlers. So the page
//! finds the dead letters by the same filter again, and follows each one to its replay.

use crate::{
    context::{Context, Cx},
    failure::Failure,
    filter::{DEAD, Filter, invalid},
    layout::{Page, Tab},
    params::link,
    parts::{Tone, badge, clock, current_state, event_name, recipient},
    search,
    shared::Snapshot,
};
use axum::{Extension, http::StatusCode};
use maud::{Html, html};
use outbox_core::{
    RowId, Status,
    operate::{ListRequest, ListedRow, StateFilter},
    spi::parse_time,
};

/// The number of replays on one page.
const PAGE_SIZE: u32 = 50;

/// Renders the links to the replays of the dead letters that matched `filter` at the time `before`.
pub(crate) fn links(filter: &Filter, before: &str) -> Html {
    let dropped = ["class", "error", "cause", "older-than", "newer-than"].map(|name| (name, ""));
    let failed_again = [&dropped[..], &[("dead-since", before)]].concat();
    html! {
        div.chips {
            a.chip href=(link("replays", filter.with(&[("before", before)]))) { "See what became of them" }
            a.chip href=(filter.list_link(DEAD.name, &failed_again)) { "New dead letters" }
        }
    }
}

pub(crate) async fn show(Extension(cx): Cx) -> Result<Html, Failure> {
    let snapshot = cx.snapshot()?;
    let time = cx.params.get("before").unwrap_or_default();
    let before = parse_time(time, snapshot.now()).ok_or_else(|| invalid("before", time))?;
    let mut filter = Filter::parse(&cx.params, &["before", "after"], &snapshot.signals, before)?;
    filter.list.state = StateFilter::Status(Status::Dead);
    filter.list.dead_before = Some(before);
    let after = cx.params.get("after").and_then(|id| id.parse().ok()).map(RowId);
    let request = ListRequest {
        newest_first: true,
        after,
        limit: PAGE_SIZE,
        as_of: Some(before),
        ..ListRequest::new(&filter.list)
    };
    // Only a skip leaves an operator's name on a resolved row.
    let is_replayed = |dead: &ListedRow| match dead.resolved_at {
        Some(at) => at >= before && dead.operated_by.is_none(),
        None => dead.replayed_as.is_some(),
    };
    let found = search::run(&cx, &request, is_replayed).await?;
    let mut rows = Vec::new();
    for dead in &found.page.rows {
        let replay = replay_of(&cx, dead).await?;
        if replay.as_ref().is_none_or(|replay| replay.created_at >= before) {
            rows.push(row(snapshot, dead, replay.as_ref()));
        }
    }
    let rest =
        found.rest(&cx, |next| link("replays", filter.with(&[("before", time), ("after", next)]))).await;
    let main = html! {
        p.path { a href="events" { "Dead letters" } }
        h1 { "Replays" }
        p.lead { "The matching dead letters that were replayed since " (clock(before, snapshot.now())) "." }
        section.card {
            @if rows.is_empty() { p.empty { "No replays" @if found.page.next.is_some() { " found so far" } "." } } @else {
                table.cards.events {
                    thead { tr { th { "Dead letter" } th { "Replay" } th { "State" } th { "Error" } } }
                    tbody { @for row in rows { (row) } }
                }
            }
        }
        p.pages { (rest) }
    };
    Ok(Page::fixed("Replays", Tab::Events).show(&cx, &main))
}

/// Loads the replay of a dead letter. Returns `None` if it has finished, and isn't kept.
async fn replay_of(cx: &Context, dead: &ListedRow) -> Result<Option<ListedRow>, Failure> {
    let Some(id) = dead.replayed_as else { return Ok(None) };
    match cx.shared.query(|store| async move { store.show(id, false).await }).await {
        Err(failure) if failure.status == StatusCode::NOT_FOUND => Ok(None),
        shown => Ok(Some(shown?.row)),
    }
}

fn row(snapshot: &Snapshot, dead: &ListedRow, replay: Option<&ListedRow>) -> Html {
    html! {
        tr {
            td {
                a.id href={ "events/" (dead.id) } { (dead.id) }
                span.second { (event_name(&dead.event_type, dead.event_version)) } (recipient(dead))
            }
            @if let Some(replay) = replay {
                td { a.id href={ "events/" (replay.id) } { (replay.id) } }
                td { (current_state(replay, snapshot)) }
                td.error { div.two-lines { (replay.displayed_error().unwrap_or_default()) } }
            } @else {
                td { span.muted { "not kept" } } td { (badge(Tone::Plain, None, "Finished")) } td {}
            }
        }
    }
}
