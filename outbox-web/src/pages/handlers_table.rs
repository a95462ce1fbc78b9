//! The handlers of the registry, with their backlogs.

use super::trends::{of_handler, trend};
use crate::{
    context::Context,
    params::link,
    parts::{Tone, badge, when},
    text::{at_least, span},
};
use maud::{Html, html};
use outbox_core::operate::{HandlerSignals, Signals};

pub(super) fn table(cx: &Context, signals: &Signals) -> Html {
    html! {
        @if !signals.handlers.is_empty() {
            section.card #handlers {
                div.head { h2 { "Handlers" } }
                table.cards {
                    thead { tr {
                        th { "Handler" } th { "State" } th.number { "Backlog" } th.number { "Lag" } th.number { "Dead letters" }
                        th { "Trend" } th { "Last seen" }
                    } }
                    tbody { @for handler in &signals.handlers { (row(cx, signals, handler)) } }
                }
            }
        }
    }
}

fn row(cx: &Context, signals: &Signals, handler: &HandlerSignals) -> Html {
    let is_paused = signals.pause_of(handler).is_some();
    let state = match &handler.retired_by {
        _ if handler.is_running && is_paused => html! {},
        _ if handler.is_running => badge(Tone::Good, None, "running"),
        Some(by) => html! { (badge(Tone::Plain, None, "retired")) span.second { "by " (by) } },
        None => badge(if handler.backlog() > 0 { Tone::Bad } else { Tone::Warning }, None, "stopped"),
    };
    let backlog = handler.backlog();
    let dead = handler.dead_letters();
    html! {
        tr {
            th scope="row" {
                code { (handler.name()) }
                @if handler.is_independent { " " (badge(Tone::Plain, None, "independent")) }
                @if let Some(id) = handler.former_id() { span.second { "formerly " (id) } }
                @if handler.open_deliveries() > 0 {
                    span.second {
                        a href=(link("events", [("state", "all"), ("handler", &*handler.id)])) { "Show deliveries" span.unseen { " of " (handler.name()) } }
                    }
                }
            }
            td data-title="State" { (state) @if is_paused { " " (badge(Tone::Warning, None, "paused")) } }
            td.number.zero[backlog == 0] data-title="Backlog" { (at_least(backlog, handler.is_complete())) }
            td.number data-title="Lag" { (span(signals.age(handler.ready_since()))) }
            td.number.zero[dead == 0] data-title="Dead letters" {
                @if dead > 0 { a href=(link("events", [("handler", &*handler.id)])) { (at_least(dead, signals.has_all_dead())) } } @else { "0" }
            }
            td { (trend(handler, &of_handler(cx, signals, handler))) }
            td data-title="Last seen" {
                @if let Some(at) = handler.seen_at { (when(at.min(signals.at), signals.at)) }
                @if let Some(by) = &handler.registered_by { span.second { "registered by " (by) } }
            }
        }
    }
}
