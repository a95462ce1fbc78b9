//! Replays selected dead letters, or all that match a filter.

use super::{
    Fields,
    repair::RepairKind,
    replay_many,
    selected::{self, Confirmation},
};
use crate::{
    access::Permission,
    context::{Context, Cx},
    failure::Failure,
    params::Params,
};
use axum::{Extension, Form, response::Response};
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
    RepairKind::Replay.of_selected(&cx, ids, reason).await
}

async fn confirmation_page(
    cx: &Context,
    ids: &BTreeSet<RowId>,
    problem: Option<&str>,
) -> Result<Response, Failure> {
    let events = selected::read(cx, ids).await?;
    let has = |class: ErrorClass| events.iter().any(|row| row.error_class.as_deref() == Some(class.as_str()));
    let note = if has(ErrorClass::Uncertain) {
        "The effect may have happened already. Check the other system first."
    } else if has(ErrorClass::Terminal) {
        "Events with the class terminal were rejected by a handler. They will fail again unless the cause is fixed."
    } else {
        "Handlers that have succeeded don’t run again."
    };
    let facts = html! { section.card { dl { (selected::handlers(cx, &events)?) } } };
    let reason = Some(ids.len() > 1);
    selected::check(
        cx,
        &events,
        &Confirmation { path: "replay", verb: "Replay", note, reason, facts },
        problem,
    )
}
