//! Counts and deletes finished events and failed attempts.
//!
//! The page has one form, so a submission has the age that the operator sees. It deletes only if that is the counted one.

use super::{
    Fields,
    result::{ActionResult, ResultNote},
};
use crate::{
    access::Permission,
    context::{Context, Cx},
    failure::Failure,
    layout::{Page, Tab},
    params::{Params, link},
    parts::{hidden, submission},
    text::{number, plural, span},
};
use axum::{
    Extension, Form,
    http::StatusCode,
    response::{IntoResponse, Redirect, Response},
};
use maud::{Html, html};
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

/// Why a submitted form is shown again.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PurgeProblem<'a> {
    /// The typed number of this target isn't its count.
    NotConfirmed(&'a str),
    /// The operator has changed the age since the rows were counted.
    NotCounted,
}

pub(crate) async fn check(Extension(cx): Cx) -> Result<Response, Failure> {
    cx.require(Permission::Purge)?;
    cx.params.only(&["older-than"])?;
    page(&cx, cx.params.get("older-than").unwrap_or("7d"), None).await
}

pub(crate) async fn run(Extension(cx): Cx, Form(fields): Fields) -> Result<Response, Failure> {
    cx.require(Permission::Purge)?;
    let fields = Params(fields);
    let age = fields.get("older-than").unwrap_or_default();
    let recount = link("purge", [("older-than", age)]);
    let Some((name, target, noun)) =
        TARGETS.into_iter().find(|(name, ..)| Some(*name) == fields.get("target"))
    else {
        return Ok(Redirect::to(&recount).into_response());
    };
    let Some(older_than) = parse_span(age).filter(|_| fields.get("counted") == Some(age)) else {
        return page(&cx, age, Some(PurgeProblem::NotCounted)).await;
    };
    let typed = fields.get(&format!("typed-{name}")).and_then(|text| text.replace(',', "").parse().ok());
    let Some(limit) = typed.filter(|n: &u32| u64::from(*n) == fields.number(&format!("count-{name}"))) else {
        return page(&cx, age, Some(PurgeProblem::NotConfirmed(name))).await;
    };
    let purge = Purge { target, older_than, limit: limit.min(MAX_ROWS) };
    let purged = cx.change(|cx| async move {
        let (deleted, stop) = purge_in_batches(&*cx.shared.store, purge, BUSY_TIMEOUT).await;
        let what = format!("{}, older than {}", plural(deleted, noun), span(older_than));
        if deleted > 0 {
            cx.report("purge", &what, None);
        }
        Ok((what, stop))
    });
    let (what, stop) = purged.await?;
    let stopped = stop.map(|stop| match stop {
        PurgeStop::Failed(error) => error.to_string(),
        PurgeStop::Busy => {
            "another purge is running, or a catch-up needs the events. Try again later.".to_owned()
        }
    });
    let result = ActionResult {
        title: format!("Deleted {what}"),
        notes: Vec::from_iter(stopped.map(|why| ResultNote::problem(format!("Then it stopped: {why}")))),
        rows: Vec::new(),
        links: vec![("Count what is left".to_owned(), recount)],
    };
    Ok(result.into_response())
}

async fn page(cx: &Context, age: &str, problem: Option<PurgeProblem<'_>>) -> Result<Response, Failure> {
    let older_than = parse_span(age);
    let mut counts = Vec::new();
    if let Some(older_than) = older_than {
        for (name, target, noun) in TARGETS {
            let purge = Purge { target, older_than, limit: MAX_ROWS };
            let count = cx.shared.query(|store| async move { store.purgeable(&purge).await });
            counts.push((name, noun, count.await?));
        }
    }
    let main = html! {
        h1 { "Purge" }
        p.lead { "Relays delete old events by themselves. Here you can do it earlier. It can’t be undone." }
        form.steps method="post" action="purge" {
            (submission())
            (hidden([("counted", age)]))
            // This button comes first in the form, so the Enter key only counts.
            div.filter {
                div.field { label for="age" { "Finished longer ago than" } input #age name="older-than" value=(age) required; }
                button { "Count" }
            }
            @if older_than.is_none() { p.problem role="alert" { "The age " (SPAN_HINT) "." } }
            @else if problem == Some(PurgeProblem::NotCounted) {
                p.problem role="alert" { "Nothing was deleted, because you have changed the age. Check the new counts." }
            }
            @for (name, noun, n) in counts { (target_card((name, noun, n), problem == Some(PurgeProblem::NotConfirmed(name)))) }
        }
    };
    let is_valid = problem.is_none() && older_than.is_some();
    let status = if is_valid { StatusCode::OK } else { StatusCode::UNPROCESSABLE_ENTITY };
    Ok((status, Page::fixed("Purge", Tab::Other).show(cx, &main)).into_response())
}

fn target_card((name, noun, n): (&str, &str, u64), is_mistyped: bool) -> Html {
    let typed = format!("typed-{name}");
    html! {
        section.card.text {
            h2 { (plural(n, noun)) @if n == u64::from(MAX_ROWS) { " or more" } }
            @if n > 0 {
                div.filter data-confirm {
                    input type="hidden" name={ "count-" (name) } value=(n);
                    div.field {
                        label for=(typed) { "Type " (number(n)) " to confirm" }
                        input id=(typed) name=(typed) inputmode="numeric" autocomplete="off"
                            aria-invalid=[is_mistyped.then_some("true")] autofocus[is_mistyped];
                    }
                    button.bad name="target" value=(name) { "Delete " (plural(n, noun)) }
                    @if is_mistyped { p.problem { "Type the number to confirm." } }
                }
            }
        }
    }
}
