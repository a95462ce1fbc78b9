//! Ends a pause.

use super::{
    Fields,
    pause::{current, target, version_token},
};
use crate::{
    access::Permission,
    context::{Context, Cx},
    failure::Failure,
    layout::{Page, Tab},
    params::Params,
    parts::{hidden, paused_by, submission},
};
use axum::{
    Extension, Form,
    http::StatusCode,
    response::{IntoResponse, Redirect, Response},
};
use maud::{Html, html};
use outbox_core::operate::PauseEntry;

pub(crate) async fn check(Extension(cx): Cx) -> Result<Html, Failure> {
    cx.require(Permission::Act)?;
    let entry = current(&cx, &target(&cx.params)?.0).await?;
    confirmation_page(&cx, &cx.params, entry.as_ref(), false)
}

pub(crate) async fn run(Extension(cx): Cx, Form(fields): Fields) -> Result<Response, Failure> {
    cx.require(Permission::Act)?;
    let fields = Params(fields);
    let (pause, _) = target(&fields)?;
    let entry = current(&cx, &pause).await?;
    if entry.is_none() {
        return Ok(Redirect::to("relays").into_response());
    }
    if version_token(entry.as_ref()) != fields.get("seen").unwrap_or_default() {
        return Ok(
            (StatusCode::CONFLICT, confirmation_page(&cx, &fields, entry.as_ref(), true)?).into_response()
        );
    }
    let resumed = cx.change(|cx| async move {
        if cx.shared.store.resume(&pause).await? {
            cx.report("resume", &pause.to_string(), None);
        }
        Ok(())
    });
    resumed.await?;
    Ok(Redirect::to("relays").into_response())
}

fn confirmation_page(
    cx: &Context,
    fields: &Params,
    entry: Option<&PauseEntry>,
    is_replaced: bool,
) -> Result<Html, Failure> {
    let (pause, (name, value)) = target(fields)?;
    let now = cx.snapshot()?.now();
    let title = format!("Resume {pause}?");
    let main = html! {
        p.path { a href="relays" { "Relays" } }
        h1 { (title) }
        @if is_replaced { p.problem role="alert" { "Nothing was changed. There is a new pause since you opened the page." } }
        @match entry {
            Some(entry) => {
                p.lead { (paused_by(entry, now)) " When it is resumed, relays deliver the events that waited." }
                form.act method="post" action="resume" {
                    (submission())
                    (hidden([(name, &*value), ("seen", &version_token(Some(entry)))]))
                    div.buttons { button.primary { "Resume " (pause) } a.button href="relays" { "Cancel" } }
                }
            }
            None => p.lead { "It is not paused. Another operator may have resumed it." }
        }
    };
    Ok(Page::fixed(&title, Tab::Relays).show(cx, &main))
}
