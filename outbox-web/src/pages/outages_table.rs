//! The handlers and tenants that fail, each with its backlog and its last error.

use crate::{
    context::Context,
    filter::{UNFINISHED, WEBHOOKS, link_of},
    params::link,
    parts::{first_rows, show_all, when},
    shared::Snapshot,
    text::{at_least, number},
};
use maud::{Html, html};
use outbox_core::operate::Outage;

/// Renders the outages of one handler, or of all handlers for `None`. `page` is the URL of the page that contains the
/// table.
pub(super) fn table(cx: &Context, snapshot: &Snapshot, handler: Option<&str>, page: &str) -> Html {
    let is_chosen = |outage: &&Outage| handler.is_none_or(|id| outage.handler == id);
    let outages: Vec<_> = snapshot.signals.outages.iter().filter(is_chosen).collect();
    html! {
        @if outages.iter().any(|outage| outage.tenant.is_some() || handler.is_some()) {
            section.card #outages {
                div.head { h2 { "Failing handlers and tenants" } span.muted { "The endpoint of a webhook is a tenant" } }
                table.cards {
                    thead { tr { th { "Handler" } th { "Tenant" } th.number { "Backlog" } th { "Last error" } th { "Since" } } }
                    tbody { @for outage in first_rows(cx, &outages) { (row(snapshot, outage)) } }
                }
                (show_all(cx, outages.len(), page, "outages"))
                @if outages.iter().any(|outage| outage.tenant.is_some() && !outage.is_complete) {
                    p.empty { "Only " (number(Outage::MAX_READ.into())) " failing events were read, so more tenants may fail." }
                }
            }
        }
    }
}

fn row(snapshot: &Snapshot, outage: &Outage) -> Html {
    html! {
        tr {
            th scope="row" { code { (snapshot.name_of(&outage.handler)) } }
            td data-title="Tenant" { @if let Some(tenant) = &outage.tenant { (tenant_name(&outage.handler, tenant)) } @else { span.muted { "all" } } }
            td.number data-title="Backlog" {
                a href=(link_of(&outage.filter)) { (at_least(outage.backlog, outage.is_complete)) }
                @if outage.behind > 0 { span.second { (at_least(outage.behind, snapshot.has_all_keys())) " more behind them" } }
            }
            td.error { div.two-lines { (outage.error) } }
            td { (when(outage.since, snapshot.now())) }
        }
    }
}

/// Renders a tenant's name. A webhook endpoint links to its unfinished requests, where an operator can pause or repair
/// them.
fn tenant_name(handler: &str, tenant: &str) -> Html {
    let header = format!("{}={tenant}", WEBHOOKS.header);
    html! {
        @if handler == WEBHOOKS.handler {
            a href=(link("events", [("state", UNFINISHED.name), ("header", &*header)])) { code { (tenant) } }
        } @else { code { (tenant) } }
    }
}
