//! Ends the backoff of events.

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
    filter::RETRYING,
    params::{Params, link},
};
use axum::{
    Extension, Form,
    response::{IntoResponse, Redirect, Response},
};
use chrono::{DateTime, SecondsFormat, Utc};
use maud::html;
use outbox_core::operate::ListFilter;

/// Renders the confirmation page for the events that match a filter.
pub(crate) async fn check(Extension(cx): Cx) -> Result<Response, Failure> {
    // A browser can reopen the address of a response to POST.
    if cx.params.get("state").is_none() {
        return Ok(Redirect::to("events").into_response());
    }
    cx.require(Permission::Act)?;
    let now = cx.snapshot()?.now();
    let counted = Counted::read(&cx, &filter(&cx, now)?, None, now).await?;
    let note = "A relay tries them as soon as it can.";
    let confirmation = Confirmation { path: "retry", verb: "Retry", note, reason: None, facts: html! {} };
    selected::check(&cx, &counted, &counted.fields(now), &confirmation, None)
}

fn filter(cx: &Context, now: DateTime<Utc>) -> Result<ListFilter, Failure> {
    let filter = selected::filter(cx, now)?;
    if filter.state != &RETRYING {
        return Err(Failure::bad_request("Only events that wait for a retry can be retried together."));
    }
    Ok(filter.list)
}

pub(crate) async fn run(Extension(cx): Cx, Form(fields): Fields) -> Result<Response, Failure> {
    cx.require(Permission::Act)?;
    let fields = Params(fields);
    let ids = fields.ids()?;
    if fields.get("before").is_some() {
        let list = filter(&cx, steps::opened_at(&cx, &fields)?)?;
        let progress = steps::step(&cx, RepairKind::Retry, &list, &fields).await?;
        return Ok(progress.page(&cx, &fields, &progress.refusals_card()));
    }
    let first = ids.first().copied().ok_or_else(Failure::not_found)?;
    let is_single = ids.len() == 1;
    let results = RepairKind::Retry.of_selected(&cx, ids, None).await?;
    if !is_single {
        return Ok(results);
    }
    let at = cx.snapshot()?.now().to_rfc3339_opts(SecondsFormat::Secs, true);
    Ok(Redirect::to(&link(&format!("events/{first}"), [("retried", &*at)])).into_response())
}
