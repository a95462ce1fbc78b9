//! Gives one handler past events again, for example those of one customer.
//!
//! The page has one form, so a submission has the values that the operator sees. It sends only if those are the counted ones.

use super::{
    Fields,
    result::{ActionResult, ResultNote},
};
use crate::{
    access::Permission,
    context::{Context, Cx},
    failure::Failure,
    filter::WEBHOOKS,
    layout::{Page, Tab},
    params::{Params, encoded, link},
    parts::{hidden, reason_field, submission},
    shared::Snapshot,
    text::plural,
};
use axum::{
    Extension, Form,
    http::StatusCode,
    response::{IntoResponse, Redirect, Response},
};
use chrono::{DateTime, SecondsFormat, SubsecRound, Utc};
use maud::{Html, html};
use outbox_core::{
    OutboxTools,
    operate::{CatchUp, CatchUpReport, HeaderFilter, OperateError},
    spi::{TIME_HINT, key_list, parse_time, parse_until},
};

/// The fields that select the events.
const SELECTION: [&str; 4] = ["handler", "header", "since", "until"];

/// The parameters of a catch-up (resending past events to a handler), parsed from a query string or a form.
#[derive(Clone)]
struct CatchUpParams {
    handler: Option<String>,
    header: HeaderFilter,
    since: DateTime<Utc>,
    until: Option<DateTime<Utc>>,
}

/// Why a submitted form is shown again.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SendProblem {
    NoReason,
    /// The operator has changed a field since the events were counted.
    NotCounted,
}

fn header(fields: &Params) -> Result<HeaderFilter, Failure> {
    fields.only(&[&SELECTION[..], &["reason", "counted", "send"]].concat())?;
    let header = fields.get("header").unwrap_or_default().parse();
    header.map_err(|problem| Failure::bad_request(format!("header {problem}.")))
}

impl CatchUpParams {
    /// Parses the handler and the times. The error is for the operator, who can correct the form.
    fn parse(fields: &Params, header: HeaderFilter, now: DateTime<Utc>) -> Result<Self, String> {
        let since = parse_time(fields.get("since").unwrap_or("24h"), now.trunc_subsecs(0));
        let since = since.ok_or_else(|| format!("since {TIME_HINT}."))?;
        let until = |text| parse_until(text, now).ok_or_else(|| format!("until {TIME_HINT}."));
        let until = fields.get("until").map(until).transpose()?;
        if until.is_some_and(|until| until < since) {
            return Err("until is before since, so no event is selected.".to_owned());
        }
        let usual = (header.name() == WEBHOOKS.header).then_some(WEBHOOKS.handler);
        Ok(Self { handler: fields.get("handler").or(usual).map(str::to_owned), header, since, until })
    }

    /// Returns the values of the form's fields. The times are absolute, so they select the same events later.
    fn shown(&self) -> Params {
        let values = [
            self.handler.clone().unwrap_or_default(),
            self.header.to_string(),
            self.since.to_rfc3339_opts(SecondsFormat::AutoSi, true),
            self.until.map_or_default(|until| until.to_rfc3339_opts(SecondsFormat::Micros, true)),
        ];
        Params(SELECTION.map(str::to_owned).into_iter().zip(values).collect())
    }

    /// Resends the selected past events to the handler. Without a `reason`, this is a dry run that only counts them.
    async fn run(
        &self,
        store: &dyn OutboxTools,
        by: &str,
        reason: Option<&str>,
    ) -> Result<CatchUpReport, OperateError> {
        let mut request = CatchUp::new(self.handler.as_deref().unwrap_or_default(), self.since);
        request.header = Some(&self.header);
        request.until = self.until;
        request.repeat = true;
        request.dry_run = reason.is_none();
        store.catch_up(&request, by, reason).await
    }
}

/// Returns the non-empty fields with these names.
fn pairs<'a>(fields: &'a Params, names: &'a [&'a str]) -> impl Iterator<Item = (&'a str, &'a str)> {
    names.iter().filter_map(|name| Some((*name, fields.get(name)?)))
}

pub(crate) async fn check(Extension(cx): Cx) -> Result<Response, Failure> {
    cx.require(Permission::Act)?;
    confirmation_page(&cx, &cx.params, None).await
}

pub(crate) async fn run(Extension(cx): Cx, Form(fields): Fields) -> Result<Response, Failure> {
    cx.require(Permission::Act)?;
    let fields = Params(fields);
    let params = CatchUpParams::parse(&fields, header(&fields)?, cx.snapshot()?.now());
    if fields.get("send").is_none() {
        let count = link("catch-up", pairs(&fields, &SELECTION).chain(pairs(&fields, &["reason"])));
        return Ok(Redirect::to(&count).into_response());
    }
    let is_counted = fields.get("counted") == Some(&encoded(pairs(&fields, &SELECTION)));
    let (Ok(params), true) = (params, is_counted) else {
        return confirmation_page(&cx, &fields, Some(SendProblem::NotCounted)).await;
    };
    let (Some(reason), Some(handler)) = (fields.get("reason").map(str::to_owned), params.handler.clone())
    else {
        return confirmation_page(&cx, &fields, Some(SendProblem::NoReason)).await;
    };
    let until = params.until.map_or_default(|until| format!(" until {until}"));
    let target = format!("{handler} with {} since {}{until}", params.header, params.since);
    let report = cx.change(|cx| async move {
        let report = params.run(&*cx.shared.store, cx.operator.name(), Some(&reason)).await?;
        cx.report("catch-up", &target, Some(&reason));
        Ok(report)
    });
    let report = report.await?;
    let result = ActionResult {
        title: format!("{handler} gets {} again", plural(report.events, "event")),
        notes: warnings(&report),
        rows: Vec::new(),
        links: vec![("Handlers and their backlog".to_owned(), "relays".to_owned())],
    };
    Ok(result.into_response())
}

async fn confirmation_page(
    cx: &Context,
    fields: &Params,
    problem: Option<SendProblem>,
) -> Result<Response, Failure> {
    let snapshot = cx.snapshot()?;
    let header = header(fields)?;
    let params = CatchUpParams::parse(fields, header.clone(), snapshot.now());
    let shown = params.as_ref().map_or_else(|_| fields.clone(), CatchUpParams::shown);
    let mut report = None;
    if let Some(params) = params.clone().ok().filter(|params| params.handler.is_some()) {
        let by = cx.operator.name().to_owned();
        report = Some(cx.shared.query(|store| async move { params.run(&*store, &by, None).await }).await?);
    }
    let missing = (problem == Some(SendProblem::NoReason)).then_some("Say why they are sent again.");
    let main = html! {
        h1 { "Send past events again?" }
        p.lead {
            "Nothing has been changed yet. One handler gets the dispatched events with " code { (header) }
            " again, in their order. This repeats their effects."
        }
        form.steps method="post" action="catch-up" {
            (submission())
            (hidden([("header", header.as_str()), ("counted", &encoded(pairs(&shown, &SELECTION)))]))
            (selection(snapshot, &shown))
            @if let Err(mistake) = &params { p.problem role="alert" { (mistake) } }
            @else if problem == Some(SendProblem::NotCounted) {
                p.problem role="alert" { "Nothing was sent, because you have changed the selection. Check the new count." }
            }
            @if let Some(report) = &report {
                @for note in warnings(report) { (note.show()) }
                @if report.events == 0 { p { "No such event of that period is kept." } } @else if report.waiting_keys.is_empty() {
                    div.act.narrow data-confirm {
                        (reason_field(fields.get("reason").unwrap_or_default(), true, missing))
                        div.buttons {
                            button.primary name="send" value="1" {
                                "Send " (plural(report.events, "event")) " to " (shown.get("handler").unwrap_or_default())
                            }
                            a.button href="events" { "Cancel" }
                        }
                    }
                }
            }
        }
    };
    let is_valid = problem.is_none() && params.is_ok();
    let status = if is_valid { StatusCode::OK } else { StatusCode::UNPROCESSABLE_ENTITY };
    Ok((status, Page::fixed("Send past events again?", Tab::Events).show(cx, &main)).into_response())
}

/// Renders the fields that select the events. Their button comes first in the form, so the Enter key only counts.
fn selection(snapshot: &Snapshot, shown: &Params) -> Html {
    let handlers = &snapshot.signals.handlers;
    let chosen = shown.get("handler");
    let value = |name| shown.get(name).unwrap_or_default();
    html! {
        div.filter {
            div.field {
                label for="handler" { "Handler" }
                select #handler name="handler" {
                    @if let Some(name) = chosen.filter(|name| handlers.iter().all(|handler| handler.id != *name)) {
                        option value=(name) selected { (name) }
                    }
                    @for handler in handlers { option value=(handler.id) selected[chosen == Some(&handler.id)] { (handler.name()) } }
                }
            }
            div.field { label for="since" { "Dispatched since" } input #since name="since" value=(value("since")) required; }
            div.field { label for="until" { "Until" } input #until name="until" value=(value("until")); }
            button formnovalidate { "Count" }
        }
    }
}

/// Returns warnings about past events that the handler gets twice, or doesn't get.
fn warnings(report: &CatchUpReport) -> Vec<ResultNote> {
    let mut notes = Vec::new();
    if report.events > 0 {
        let repeats = report.repeats.describe("until");
        notes.push(ResultNote::plain(format!("{} selected. {repeats}", plural(report.events, "event"))));
    }
    notes.extend(report.calls.lines().into_iter().map(|line| ResultNote::problem(line + ".")));
    if !report.newer_keys.is_empty() {
        let keys = key_list(&report.newer_keys);
        notes.push(ResultNote::plain(format!(
            "These keys have newer events, which come before the selected ones: {keys}"
        )));
    }
    if !report.waiting_keys.is_empty() {
        notes.push(ResultNote::problem(format!(
            "Nothing can be sent, because it would reorder the waiting deliveries or unfinished earlier events of these \
             keys: {}. Leave “Until” empty, or try again when the deliveries are finished or skipped.",
            key_list(&report.waiting_keys)
        )));
    }
    if report.left_out.count > 0 {
        let left_out = &report.left_out;
        notes.push(ResultNote::problem(format!(
            "Left out: {left_out}. A dead letter is sent only by its replay."
        )));
    }
    if !report.busy_keys.is_empty() {
        notes.push(ResultNote::problem(format!(
            "Events of {} are missing, because relays were handling them. Relays keep trying.",
            plural(report.busy_keys.len() as u64, "ordering key")
        )));
    }
    notes
}
