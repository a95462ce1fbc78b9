//! Gives one handler past events again, for example those of one customer.

use super::Fields;
use crate::{
    access::Permission,
    context::{Context, Cx},
    failure::Failure,
    filter::WEBHOOKS,
    layout::{Page, Tab},
    params::Params,
    parts::{hidden, reason_field},
    text::plural,
};
use axum::{
    Extension, Form,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use chrono::{DateTime, SecondsFormat, Utc};
use maud::{Markup, html};
use outbox_core::{
    OutboxTools,
    operate::{CatchUp, CatchUpReport, HeaderFilter, OperateError},
    spi::{TIME_HINT, parse_time, parse_until},
};

/// The parameters of a catch-up (resending past events to a handler), parsed from a query string or a form.
#[derive(Clone)]
struct CatchUpParams {
    handler: Option<String>,
    header: HeaderFilter,
    since: DateTime<Utc>,
    until: Option<DateTime<Utc>>,
}

impl CatchUpParams {
    fn parse(cx: &Context, fields: &Params) -> Result<Self, Failure> {
        fields.only(&["handler", "header", "since", "until", "reason"])?;
        let header: HeaderFilter = (fields.get("header").unwrap_or_default().parse())
            .map_err(|problem| Failure::bad_request(format!("header {problem}.")))?;
        let now = cx.snapshot()?.now();
        let since = parse_time(fields.get("since").unwrap_or("24h"), now)
            .ok_or_else(|| Failure::bad_request(format!("since {TIME_HINT}.")))?;
        let until =
            |text| parse_until(text, now).ok_or_else(|| Failure::bad_request(format!("until {TIME_HINT}.")));
        let until = fields.get("until").map(until).transpose()?;
        if until.is_some_and(|until| until < since) {
            return Err(Failure::bad_request("until is before since, so no event is selected."));
        }
        let usual = (header.name() == WEBHOOKS.header).then_some(WEBHOOKS.handler);
        Ok(Self { handler: fields.get("handler").or(usual).map(str::to_owned), header, since, until })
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
        request.dry_run = reason.is_none();
        store.catch_up(&request, by, reason).await
    }
}

pub(crate) async fn check(Extension(cx): Cx) -> Result<Response, Failure> {
    cx.require(Permission::Act)?;
    confirmation_page(&cx, CatchUpParams::parse(&cx, &cx.params)?, None).await
}

pub(crate) async fn run(Extension(cx): Cx, Form(fields): Fields) -> Result<Response, Failure> {
    cx.require(Permission::Act)?;
    let fields = Params(fields);
    let params = CatchUpParams::parse(&cx, &fields)?;
    let (Some(reason), Some(handler)) = (fields.get("reason").map(str::to_owned), params.handler.clone())
    else {
        return confirmation_page(&cx, params, Some("Say why they are sent again.")).await;
    };
    let until = params.until.map(|until| format!(" until {until}")).unwrap_or_default();
    let target = format!("{handler} with {} since {}{until}", params.header, params.since);
    let report = cx.change(|cx| async move {
        let report = params.run(&*cx.shared.store, cx.operator.name(), Some(&reason)).await?;
        cx.report("catch-up", &target, Some(&reason));
        Ok(report)
    });
    let report = report.await?;
    let title = format!("{handler} gets {} again", plural(report.events, "event"));
    let main = html! {
        h1 { (title) }
        (warnings(&report))
        p { a href="relays" { "Handlers and their backlog" } }
    };
    Ok(Page::fixed(&title, Tab::Events).show(&cx, &main).into_response())
}

async fn confirmation_page(
    cx: &Context,
    params: CatchUpParams,
    problem: Option<&str>,
) -> Result<Response, Failure> {
    let mut counted = None;
    if let Some(handler) = &params.handler {
        let params = params.clone();
        let by = cx.operator.name().to_owned();
        let report = cx.shared.query(|store| async move { params.run(&*store, &by, None).await });
        counted = Some((&**handler, report.await?));
    }
    let header = params.header.as_str();
    let since = params.since.to_rfc3339_opts(SecondsFormat::Secs, true);
    let until =
        params.until.map(|until| until.to_rfc3339_opts(SecondsFormat::Micros, true)).unwrap_or_default();
    let main = html! {
        h1 { "Send past events again?" }
        p.lead {
            "Nothing has been changed yet. One handler gets the dispatched events with " code { (header) }
            " again, in their order. This repeats their effects."
        }
        form.filter action="catch-up" {
            (hidden([("header", header)]))
            div.field {
                label for="handler" { "Handler" }
                select #handler name="handler" { @for handler in &cx.snapshot()?.signals.handlers {
                    option value=(handler.id) selected[params.handler.as_ref() == Some(&handler.id)] { (handler.name()) }
                } }
            }
            div.field { label for="since" { "Dispatched since" } input #since name="since" value=(since) required; }
            div.field { label for="until" { "Until" } input #until name="until" value=(until); }
            button { "Count" }
        }
        @if let Some((handler, report)) = &counted {
            (warnings(report))
            @if report.events == 0 { p { "No such event of that period is kept." } } @else {
                form.act.narrow method="post" action="catch-up" {
                    (hidden([("handler", *handler), ("header", header), ("since", &since), ("until", &until)]))
                    (reason_field("", true, problem))
                    div.buttons {
                        button.primary { "Send " (plural(report.events, "event")) " to " (handler) }
                        a.button href="events" { "Cancel" }
                    }
                }
            }
        }
    };
    let status = if problem.is_some() { StatusCode::UNPROCESSABLE_ENTITY } else { StatusCode::OK };
    Ok((status, Page::fixed("Send past events again?", Tab::Events).show(cx, &main)).into_response())
}

/// Renders warnings about past events that the handler gets twice, or doesn't get.
fn warnings(report: &CatchUpReport) -> Markup {
    html! {
        @if report.events > 0 {
            p {
                (plural(report.events, "event")) " selected. "
                @for (index, text) in report.repeats.describe("until").split('`').enumerate() {
                    @if index % 2 == 0 { (text) } @else { code { (text) } }
                }
            }
        }
        @if report.left_out.count > 0 {
            p.problem { "Left out: " (report.left_out) ". A dead letter is sent only by its replay." }
        }
        @if !report.busy_keys.is_empty() {
            p.problem {
                "Events of " (plural(report.busy_keys.len() as u64, "ordering key")) " are missing, because relays were handling them. Relays keep trying."
            }
        }
    }
}
