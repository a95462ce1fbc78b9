//! Resolves selected events, or all that match a filter, without delivering them.

use super::{
    Fields,
    counted::Counted,
    repair::RepairKind,
    selected::{self, Confirmation},
    steps,
};
use crate::{
    access::Permission,
    context::{Context, Cx},
    failure::Failure,
    params::Params,
};
use axum::{Extension, Form, response::Response};
use chrono::{DateTime, Utc};
use maud::{Html, html};
use outbox_core::{RowId, operate::ListFilter, spi::CallAction};
use std::collections::BTreeSet;

const NO_REASON: &str = "Say why it is not delivered.";

pub(crate) async fn check(Extension(cx): Cx) -> Result<Response, Failure> {
    cx.require(Permission::Act)?;
    if cx.params.0.iter().any(|(name, _)| name != "id" && name != "reason") && cx.params.get("id").is_none() {
        return confirm_matches(&cx, None).await;
    }
    confirm_selected(&cx, &cx.params.ids()?, None).await
}

async fn confirm_selected(
    cx: &Context,
    ids: &BTreeSet<RowId>,
    problem: Option<&str>,
) -> Result<Response, Failure> {
    let events = Counted::of_ids(cx, ids, Some(CallAction::Abandon)).await?;
    selected::check(cx, &events, &[], &confirmation(events.rows.len(), html! {}), problem)
}

/// Parses the request's filter. If it names a handler, it selects either that handler's deliveries or its shared events. Skipping a
/// shared event ends it for all its handlers, so that needs a confirmation of its own.
fn filter(cx: &Context, now: DateTime<Utc>, takes_shared: bool) -> Result<ListFilter, Failure> {
    let filter = selected::filter(cx, now)?;
    if !filter.is_skippable() {
        return Err(Failure::bad_request(
            "Only dead letters and unfinished events that match a filter can be skipped.",
        ));
    }
    let mut list = filter.list;
    if takes_shared {
        list.without_deliveries = true;
    } else {
        list.handler_events.clear();
    }
    Ok(list)
}

/// Renders the confirmation page for the events that match the filter.
async fn confirm_matches(cx: &Context, problem: Option<&str>) -> Result<Response, Failure> {
    let now = cx.snapshot()?.now();
    let list = filter(cx, now, false)?;
    let own = Counted::read(cx, &list, Some(CallAction::Abandon), now).await?;
    let mut shared = Counted::default();
    if list.handler.is_some() {
        shared = Counted::read(cx, &filter(cx, now, true)?, Some(CallAction::Abandon), now).await?;
    }
    let takes_shared = own.total == 0;
    let of_shared = html! {
        @if shared.total > 0 {
            p.problem {
                "The handler shares " (shared.number()) " event" @if shared.total != 1 { "s" } " with other handlers. "
                @if takes_shared { "None of them will get it." } @else { "These are left out; repeat this to skip them too." }
            }
        }
    };
    let mut counted = if takes_shared { shared } else { own };
    let needs_ids = steps::needs_ids(RepairKind::Skip, &list);
    let has_more = needs_ids && counted.limit_to_ids();
    let facts = html! {
        (of_shared)
        @if has_more { p.problem { "More events match. They are left out; repeat this to skip them too." } }
    };
    let mut fields = counted.fields(now);
    fields.extend(needs_ids.then(|| counted.confirmed_field()));
    fields.extend(takes_shared.then(|| ("shared", "1".to_owned())));
    selected::check(cx, &counted, &fields, &confirmation(counted.rows.len(), facts), problem)
}

pub(crate) async fn run(Extension(cx): Cx, Form(fields): Fields) -> Result<Response, Failure> {
    cx.require(Permission::Act)?;
    let fields = Params(fields);
    let ids = fields.ids()?;
    let reason = fields.get("reason");
    if fields.get("before").is_some() {
        if reason.is_none() {
            return confirm_matches(&cx, Some(NO_REASON)).await;
        }
        let list = filter(&cx, steps::opened_at(&cx, &fields)?, fields.get("shared").is_some())?;
        let progress = steps::step(&cx, RepairKind::Skip, &list, &fields).await?;
        return Ok(progress.page(&cx, &fields, &progress.refusals_card()));
    }
    if reason.is_none() {
        return confirm_selected(&cx, &ids, Some(NO_REASON)).await;
    }
    RepairKind::Skip.of_selected(&cx, ids, reason).await
}

fn confirmation(events: usize, facts: Html) -> Confirmation<'static> {
    let note = match events {
        1 => "It will never be delivered. Later events of its key continue.",
        _ => "They will never be delivered. Later events of their keys continue.",
    };
    Confirmation { path: "skip", verb: "Skip", note, reason: Some(true), facts }
}
