//! Charts and trends of the backlog, for the overview and for each handler's page.

use super::outages_table;
use crate::{
    chart::{Chart, Line, MAX_GAP, Unit},
    context::{Context, Cx},
    failure::Failure,
    history::Sample,
    layout::{Page, Tab},
    params::link,
    parts::{Tone, ago, badge, first_rows, paused_by, show_all},
    text::{at_least, span},
    trend::{Trend, current},
};
use axum::{Extension, http::StatusCode};
use maud::{Html, html};
use outbox_core::operate::{HandlerSignals, Signals};
use std::cmp::Reverse;

/// Serves the page with the charts of one handler.
pub(crate) async fn show(Extension(cx): Cx) -> Result<Html, Failure> {
    cx.params.only(&["id", "all"])?;
    let id = cx.params.get("id").unwrap_or_default();
    let signals = &cx.snapshot()?.signals;
    let handler = signals.handlers.iter().find(|handler| handler.id == id || handler.name() == id);
    let unknown = || {
        Failure::new(
            StatusCode::NOT_FOUND,
            format!("There is no handler {id:?}"),
            "The page of the relays lists all handlers.",
        )
    };
    let handler = handler.ok_or_else(unknown)?;
    let main = html! {
        p.path { a href="relays#handlers" { "Handlers" } }
        h1 { (handler.name()) }
        div #handler data-live {
            @if let Some(entry) = signals.pause_of(handler) {
                p { (badge(Tone::Warning, None, "paused")) " " (paused_by(entry, cx.snapshot()?.now())) }
            }
            (outages_table::table(&cx, cx.snapshot()?, Some(&handler.id), &link("handler", [("id", id)])))
            (charts(&of_handler(&cx, signals, handler)))
            @if !handler.shared.is_empty() && !cx.snapshot()?.is_complete() {
                p.muted { "Its backlog includes the events that it shares with other handlers. It may have handled some of them." }
            }
        }
    };
    Ok(Page::live(handler.name(), Tab::Relays).show(&cx, &main))
}

pub(super) fn of_handler(cx: &Context, signals: &Signals, handler: &HandlerSignals) -> Vec<Sample> {
    cx.shared.history.until(Some(&handler.id), Sample::of_handler(signals, handler))
}

/// Renders the trend of a handler's backlog, as a link to its charts.
pub(super) fn trend(handler: &HandlerSignals, samples: &[Sample]) -> Html {
    html! { a href=(link("handler", [("id", &*handler.id)])) { span.unseen { (handler.name()) ": " } (Trend::of(samples).short()) } }
}

/// Renders the backlog's trend, and the charts of backlog, lag and failures.
pub(super) fn charts(samples: &[Sample]) -> Html {
    let (Some(first), Some(last)) = (samples.first(), samples.last()) else { return html! {} };
    let now = current(samples);
    let line = |name, tone, is_dashed, value: &dyn Fn(&Sample) -> Option<u64>| {
        let values = samples.iter().filter_map(|sample| Some((sample.at, value(sample)?))).collect();
        Line { name, tone, is_dashed, values }
    };
    let is_near_count = |sample: &Sample| {
        samples.iter().any(|full| {
            full.is_complete && full.backlog >= sample.backlog && (sample.at - full.at).abs() <= MAX_GAP
        })
    };
    let backlog = vec![
        line("Events", Tone::Plain, false, &|sample| sample.is_complete.then_some(sample.backlog)),
        line("At least, where counting stopped", Tone::Plain, true, &|sample| {
            (!sample.is_complete && !is_near_count(sample)).then_some(sample.backlog)
        }),
    ];
    let lag = vec![line("Lag", Tone::Waiting, false, &|sample| Some(sample.lag.as_secs()))];
    let failures = vec![
        line("Dead letters", Tone::Bad, false, &|sample| Some(sample.dead)),
        line("Retrying", Tone::Warning, true, &|sample| Some(sample.retrying)),
    ];
    let failed = format!(
        "{} dead, {} retrying",
        at_least(last.dead, last.has_all_dead),
        at_least(last.retrying, last.is_complete)
    );
    let charts = [
        Chart {
            title: "Backlog",
            value: at_least(now.backlog, now.is_complete),
            unit: Unit::Events,
            lines: backlog,
        },
        Chart { title: "Lag", value: span(last.lag), unit: Unit::Seconds, lines: lag },
        Chart { title: "Failures", value: failed, unit: Unit::Events, lines: failures },
    ];
    html! {
        section.card.trends {
            div.head { h2 { "Is it getting better?" } p.outlook { (Trend::of(samples).sentence(now))
                @if now.at < last.at { " " span.muted { "Counted " (ago(now.at, last.at)) "." } } } }
            div.charts { @for chart in &charts { (chart.show(first.at, last.at)) } }
        }
    }
}

/// Renders the table of handlers that don't keep up or have dead letters.
pub(super) fn behind(cx: &Context, signals: &Signals) -> Html {
    let all = signals.handlers.iter().map(|handler| (handler, of_handler(cx, signals, handler)));
    let is_fine = |samples: &[Sample]| {
        matches!(Trend::of(samples), Trend::Empty | Trend::InTime) && current(samples).dead == 0
    };
    let mut behind: Vec<_> = all.filter(|(_, samples)| !is_fine(samples)).collect();
    behind.sort_by_key(|(_, samples)| Reverse(current(samples).backlog + current(samples).dead));
    html! {
        @if !behind.is_empty() {
            section.card #behind {
                div.head { h2 { "Handlers that are behind" } span.muted { "Each trend links to the handler's charts" } }
                table.cards {
                    thead { tr { th { "Handler" } th.number { "Backlog" } th.number { "Dead letters" } th { "Trend" } } }
                    tbody { @for (handler, samples) in first_rows(cx, &behind) {
                        @let now = current(samples);
                        tr {
                            th scope="row" {
                                code { (handler.name()) }
                                @if signals.pause_of(handler).is_some() { " " (badge(Tone::Warning, None, "paused")) }
                            }
                            td.number.zero[now.backlog == 0] data-title="Backlog" { (at_least(now.backlog, now.is_complete)) }
                            td.number.zero[now.dead == 0] data-title="Dead letters" { (at_least(now.dead, now.has_all_dead)) }
                            td { (trend(handler, samples)) }
                        }
                    } }
                }
                (show_all(cx, behind.len(), "./", "behind"))
            }
        }
    }
}
