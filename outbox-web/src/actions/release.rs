//! Releases claimed events whose lease has expired.

use super::{
    Fields,
    counted::Counted,
    selected::{self, Confirmation},
};
use crate::{access::Permission, context::Cx, failure::Failure, params::Params, parts::when};
use axum::{Extension, Form, response::Response};
use maud::html;

pub(crate) async fn check(Extension(cx): Cx) -> Result<Response, Failure> {
    cx.require(Permission::Act)?;
    let events = Counted::of_ids(&cx, &cx.params.ids()?, None).await?;
    let now = cx.snapshot()?.now();
    let claims =
        events.rows.iter().filter_map(|event| Some((event.claimed_by.as_ref()?, event.lease_expires_at?)));
    let facts = html! {
        section.card { dl { @for (relay, expired) in claims {
            dt { "Relay" } dd { code { (relay) } " left it. The lease expired " (when(expired, now)) }
        } } }
    };
    let note = "Another relay will handle it again. The lost attempt counts.";
    let confirmation = Confirmation { path: "release", verb: "Release", note, reason: None, facts };
    selected::check(&cx, &events, &[], &confirmation, None)
}

pub(crate) async fn run(Extension(cx): Cx, Form(fields): Fields) -> Result<Response, Failure> {
    cx.require(Permission::Act)?;
    let mut outcomes = Vec::new();
    for id in Params(fields).ids()? {
        let released = cx.change(|cx| async move {
            cx.shared.store.release(id).await?;
            cx.report("release", &id.to_string(), None);
            Ok(id)
        });
        outcomes.push((id, released.await));
    }
    selected::outcome(&cx, "released", outcomes)
}
