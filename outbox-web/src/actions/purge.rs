//! Counts and deletes finished events and failed attempts.

use super::Fields;
use crate::{
    access::Permission,
    context::{Context, Cx},
    failure::Failure,
    layout::{Page, Tab},
    params::Params,
    parts::hidden,
    text::{number, plural, span},
};
use axum::{
    Extension, Form,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use maud::{Markup, html};
use outbox_core::{
    operate::{Purge, PurgeTarget},
    spi::{PurgeStop, SPAN_HINT, parse_span, purge_in_batches},
};
use std::time::Duration;

/// The most rows that one submitted form deletes.
const MAX_ROWS: u32 = 10_000;
/// The maximum time that a purge waits for another one. It is shorter than the timeout of the page.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);

const TARGETS: [(&str, PurgeTarget, &str); 3] = [
    ("dispatched", PurgeTarget::Dispatched, "dispatched event"),
    ("resolved", PurgeTarget::Resolved, "resolved dead letter"),
    ("history", PurgeTarget::History, "failed attempt"),
];

fn purge(fields: &Params, target: PurgeTarget) -> Result<Purge, Failure> {
    fields.only(&["older-than", "target", "count", "typed"])?;
    let age = fields.get("older-than").unwrap_or("7d");
    let invalid = || Failure::bad_request(format!("{age:?} is not a valid age. It {SPAN_HINT}."));
    Ok(Purge { target, older_than: parse_span(age).ok_or_else(invalid)?, limit: MAX_ROWS, now: None })
}

pub(crate) async fn check(Extension(cx): Cx) -> Result<Response, Failure> {
    cx.require(Permission::Purge)?;
    page(&cx, &cx.params, None).await
}

pub(crate) async fn run(Extension(cx): Cx, Form(fields): Fields) -> Result<Response, Failure> {
    cx.require(Permission::Purge)?;
    let fields = Params(fields);
    let named = fields.get("target").unwrap_or_default();
    let (_, target, noun) =
        TARGETS.into_iter().find(|(name, ..)| *name == named).ok_or_else(Failure::not_found)?;
    let typed = fields.get("typed").map(|text| text.replace(',', ""));
    if typed.as_deref() != fields.get("count") {
        return page(&cx, &fields, Some((named, "Type the number to confirm.".to_owned()))).await;
    }
    let purge = purge(&fields, target)?;
    let limit = u32::try_from(fields.number("count")).unwrap_or(MAX_ROWS).min(MAX_ROWS);
    let deleted = cx.change(|cx| async move {
        let (deleted, stop) =
            purge_in_batches(&*cx.shared.store, Purge { limit, ..purge }, BUSY_TIMEOUT).await;
        let what = format!("{}, older than {}", plural(deleted, noun), span(purge.older_than));
        if deleted > 0 {
            cx.report("purge", &what, None);
        }
        let failure = match stop {
            None => return Ok(what),
            Some(PurgeStop::Failed(error)) => error.into(),
            Some(PurgeStop::Busy) => {
                let text = "another purge is running, or a catch-up needs the events.";
                Failure::new(StatusCode::CONFLICT, "Try again later", text)
            }
        };
        Err(Failure { text: format!("Deleted {what}. Then it stopped: {}", failure.text), ..failure })
    });
    let what = deleted.await?;
    page(&cx, &fields, Some(("", format!("Deleted {what}.")))).await
}

async fn page(cx: &Context, fields: &Params, message: Option<(&str, String)>) -> Result<Response, Failure> {
    let age = fields.get("older-than").unwrap_or("7d");
    let mut counts = Vec::new();
    for (name, target, noun) in TARGETS {
        let purge = purge(fields, target)?;
        let count = cx.shared.query(|store| async move { store.purgeable(&purge).await });
        counts.push((name, noun, count.await?));
    }
    let of = |own: &str| message.as_ref().filter(|(name, _)| *name == own).map(|(_, text)| &**text);
    let main = html! {
        h1 { "Purge" }
        p.lead { "Relays delete old events by themselves. Here you can do it earlier. It can’t be undone." }
        @if let Some(text) = of("") { p.done role="status" { (text) } }
        form.filter action="purge" {
            div.field { label for="age" { "Finished longer ago than" } input #age name="older-than" value=(age) required; }
            button { "Count" }
        }
        @for (name, noun, n) in counts { (target_form(age, (name, noun, n), of(name))) }
    };
    let status = if message.is_some_and(|(name, _)| !name.is_empty()) {
        StatusCode::UNPROCESSABLE_ENTITY
    } else {
        StatusCode::OK
    };
    Ok((status, Page::fixed("Purge", Tab::Other).show(cx, &main)).into_response())
}

fn target_form(age: &str, (name, noun, n): (&str, &str, u64), problem: Option<&str>) -> Markup {
    let count = n.to_string();
    html! {
        section.card.text {
            h2 { (plural(n, noun)) @if n == u64::from(MAX_ROWS) { " or more" } }
            @if n > 0 {
                form.filter method="post" action="purge" {
                    (hidden([("target", name), ("older-than", age), ("count", &count)]))
                    div.field {
                        label for={ "typed-" (name) } { "Type " (number(n)) " to confirm" }
                        input id={ "typed-" (name) } name="typed" inputmode="numeric" autocomplete="off"
                            aria-invalid=[problem.map(|_| "true")] autofocus[problem.is_some()];
                    }
                    button.bad { "Delete " (plural(n, noun)) }
                    @if let Some(problem) = problem { p.problem { (problem) } }
                }
            }
        }
    }
}
