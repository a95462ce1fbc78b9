//! Ends the backoff of events.

use super::{
    Fields,
    selected::{self, Confirmation},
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
use chrono::SecondsFormat;
use outbox_core::RowId;
use std::sync::Arc;

/// Renders the confirmation page for the events that match a filter.
pub(crate) async fn check(Extension(cx): Cx) -> Result<Response, Failure> {
    // A browser can reopen the address of a response to POST.
    if cx.params.get("state").is_none() {
        return Ok(Redirect::to("events").into_response());
    }
    cx.require(Permission::Act)?;
    let filter = selected::filter(&cx)?;
    if filter.state != &RETRYING {
        return Err(Failure::bad_request("Only events that wait for a retry can be retried together."));
    }
    let (events, facts) = selected::matches(&cx, &filter).await?;
    let note = "A relay tries them as soon as it can.";
    selected::check(
        &cx,
        &events,
        &Confirmation { path: "retry", verb: "Retry", note, reason: None, facts },
        None,
    )
}

pub(crate) async fn run(Extension(cx): Cx, Form(fields): Fields) -> Result<Response, Failure> {
    cx.require(Permission::Act)?;
    match Vec::from_iter(Params(fields).ids()?)[..] {
        [] => Err(Failure::not_found()),
        [id] => {
            retry(&cx, id).await?;
            let at = cx.snapshot()?.now().to_rfc3339_opts(SecondsFormat::Secs, true);
            Ok(Redirect::to(&link(&format!("events/{id}"), [("retried", &*at)])).into_response())
        }
        ref ids => {
            let mut outcomes = Vec::new();
            for &id in ids {
                outcomes.push((id, retry(&cx, id).await.map(|()| id)));
            }
            selected::outcome(&cx, "due now", outcomes)
        }
    }
}

async fn retry(cx: &Arc<Context>, id: RowId) -> Result<(), Failure> {
    let retried = cx.change(|cx| async move {
        cx.shared.store.retry_now(id).await?;
        cx.report("retry-now", &id.to_string(), None);
        Ok(())
    });
    retried.await
}
