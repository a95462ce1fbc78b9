//! Resolves selected events without delivering them.

use super::{
    Fields,
    selected::{self, Confirmation},
};
use crate::{
    access::Permission,
    context::{Context, Cx},
    failure::Failure,
    params::Params,
    text::plural,
};
use axum::{Extension, Form, response::Response};
use maud::{Markup, html};
use outbox_core::{RowId, operate::ListedRow};
use std::sync::Arc;

pub(crate) async fn check(Extension(cx): Cx) -> Result<Response, Failure> {
    cx.require(Permission::Act)?;
    if cx.params.0.iter().any(|(name, _)| name != "id" && name != "reason") && cx.params.get("id").is_none() {
        return confirm_matches(&cx).await;
    }
    confirmation_page(&cx, &selected::read(&cx, &cx.params.ids()?).await?, html! {}, None)
}

/// Renders the confirmation page for the oldest events that match the filter.
async fn confirm_matches(cx: &Context) -> Result<Response, Failure> {
    let filter = selected::filter(cx)?;
    if !filter.is_skippable() {
        return Err(Failure::bad_request(
            "Only dead letters and unfinished events that match a filter can be skipped.",
        ));
    }
    let (mut events, more) = selected::matches(cx, &filter).await?;
    let is_shared = |event: &ListedRow| filter.list.handler.is_some() && !event.id.is_delivery();
    let shared = events.iter().filter(|event| is_shared(event)).count();
    // Skipping a shared row ends it for all its handlers, so that needs a confirmation of its own.
    let leaves_out = shared < events.len();
    events.retain(|event| !(leaves_out && is_shared(event)));
    let facts = html! {
        (more)
        @if shared > 0 {
            p.problem {
                "The handler shares " (plural(shared as u64, "event")) " with other handlers. "
                @if leaves_out { "These are left out; repeat this to skip them too." } @else { "None of them will get it." }
            }
        }
    };
    confirmation_page(cx, &events, facts, None)
}

pub(crate) async fn run(Extension(cx): Cx, Form(fields): Fields) -> Result<Response, Failure> {
    cx.require(Permission::Act)?;
    let fields = Params(fields);
    let ids = fields.ids()?;
    let Some(reason) = fields.get("reason") else {
        return confirmation_page(
            &cx,
            &selected::read(&cx, &ids).await?,
            html! {},
            Some("Say why it is not delivered."),
        );
    };
    let mut outcomes = Vec::new();
    for id in ids {
        outcomes.push((id, skip(&cx, id, reason).await.map(|()| id)));
    }
    selected::outcome(&cx, "skipped", outcomes)
}

fn confirmation_page(
    cx: &Context,
    events: &[ListedRow],
    facts: Markup,
    problem: Option<&str>,
) -> Result<Response, Failure> {
    let note = match events.len() {
        1 => "It will never be delivered. Later events of its key continue.",
        _ => "They will never be delivered. Later events of their keys continue.",
    };
    let confirmation = Confirmation { path: "skip", verb: "Skip", note, reason: Some(true), facts };
    selected::check(cx, events, &confirmation, problem)
}

async fn skip(cx: &Arc<Context>, id: RowId, reason: &str) -> Result<(), Failure> {
    let reason = reason.to_owned();
    let skipped = cx.change(|cx| async move {
        cx.shared.store.skip(id, cx.operator.name(), Some(&reason)).await?;
        cx.report("skip", &id.to_string(), Some(&reason));
        Ok(())
    });
    match skipped.await {
        Ok(()) => Ok(()),
        Err(failure) => Err(selected::explain(cx, id, failure).await),
    }
}
