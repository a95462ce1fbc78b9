//! Replays selected dead letters, or all that match a filter.

use super::{
    Fields,
    counted::Counted,
    repair::{REPLAY, RepairKind},
    replay_many,
    selected::{self, Confirmation},
};
use crate::{
    access::Permission,
    context::{Context, Cx},
    failure::Failure,
    params::{CALL_AGAIN_FIELD, Params},
};
use axum::{Extension, Form, http::StatusCode, response::Response};
use maud::html;
use outbox_core::{ErrorClass, RowId};
use std::collections::BTreeSet;

pub(crate) async fn check(Extension(cx): Cx) -> Result<Response, Failure> {
    cx.require(Permission::Act)?;
    let ids = cx.params.ids()?;
    if ids.is_empty() {
        replay_many::check(&cx, None).await
    } else {
        confirmation_page(&cx, &ids, None).await
    }
}

pub(crate) async fn run(Extension(cx): Cx, Form(fields): Fields) -> Result<Response, Failure> {
    cx.require(Permission::Act)?;
    let fields = Params(fields);
    let ids = fields.ids()?;
    let reason = fields.get("reason");
    if ids.is_empty() {
        return replay_many::step(&cx, &fields).await;
    }
    if ids.len() > 1 && reason.is_none() {
        return confirmation_page(&cx, &ids, Some("Say why you replay them.")).await;
    }
    if fields.get(CALL_AGAIN_FIELD).is_none()
        && Counted::of_ids(&cx, &ids, Some(REPLAY)).await?.calls.calls_again()
    {
        let text = "The replay would repeat a call that may have had its effect. Go back, reload the page, and tick “Call again”.";
        return Err(Failure::new(StatusCode::UNPROCESSABLE_ENTITY, "Nothing was changed", text));
    }
    RepairKind::Replay.of_selected(&cx, ids, reason).await
}

async fn confirmation_page(
    cx: &Context,
    ids: &BTreeSet<RowId>,
    problem: Option<&str>,
) -> Result<Response, Failure> {
    let counted = Counted::of_ids(cx, ids, Some(REPLAY)).await?;
    let events = &counted.rows;
    let has = |class: ErrorClass| events.iter().any(|row| row.error_class.as_deref() == Some(class.as_str()));
    let note = if has(ErrorClass::Uncertain) {
        "The effect may have happened already. Check the other system first."
    } else if has(ErrorClass::Terminal) {
        "Events with the class terminal were rejected by a handler. They will fail again unless the cause is fixed."
    } else {
        "Handlers that have succeeded don’t run again."
    };
    let facts = html! { section.card { dl { (selected::handlers(cx, events)?) } } };
    let reason = Some(ids.len() > 1);
    let confirmation = Confirmation { path: "replay", verb: "Replay", note, reason, facts };
    selected::check(cx, &counted, &[], &confirmation, problem)
}
