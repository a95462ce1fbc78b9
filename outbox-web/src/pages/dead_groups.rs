//! The table of dead letters by handler and cause. Each count equals the number of rows behind its link.

use crate::{
    context::Context,
    failure::Failure,
    filter::{DEAD, Filter},
    parts::class,
    shared::Snapshot,
    text::{at_least, number},
};
use maud::{Html, html};
use outbox_core::{
    operate::EventSignals,
    spi::{DeadGroup, DeadGroups},
};
use std::time::{Duration, Instant};

/// The most causes that the page shows for one handler.
const MAX_CAUSES: usize = 20;
/// The time after which no further dead letters are read.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn card(cx: &Context, snapshot: &Snapshot, filter: &Filter) -> Result<Html, Failure> {
    let list = filter.list.clone();
    let handlers = snapshot.signals.handlers.clone();
    let found = cx.shared.query(|store| async move {
        let started = Instant::now();
        let continues = |read| read < EventSignals::MAX_COUNTED.into() && started.elapsed() < READ_TIMEOUT;
        DeadGroups::find(&*store, &list, &handlers, continues).await
    });
    let found = found.await?;
    let row = |handler: Option<&str>, error: Html, conditions: &[(&str, &str)], count: Option<u64>| {
        let conditions = [&[("handler", handler.unwrap_or_default())], conditions].concat();
        html! {
            tr {
                th scope="row" {
                    @if let Some(id) = handler { code { (snapshot.name_of(id)) } } @else { span.muted { "any" } }
                }
                td.error { (error) }
                td.number data-title="Dead letters" {
                    @if let Some(count) = count { a href=(filter.list_link(DEAD.name, &conditions)) { (at_least(count, found.is_complete)) } }
                }
            }
        }
    };
    let by_handler = by_handler(&found);
    Ok(html! {
        @if !by_handler.is_empty() || !found.uncertain_elsewhere.is_empty() { section.card #groups {
            div.head {
                h2 { "By handler and cause" }
                @if !found.is_complete { span.muted { "among the newest " (number(found.read)) } }
            }
            table.cards {
                thead { tr { th { "Handler" } th { "Cause" } th.number { "Dead letters" } } }
                tbody { (uncertain_elsewhere(snapshot, filter, &found)) @for groups in by_handler {
                    @let handler = groups[0].0.handler.as_deref();
                    @for (group, count) in groups.iter().take(MAX_CAUSES) {
                        @let conditions = [("class", &*group.class), ("cause", &*group.cause)];
                        @let values = html! { @if let Some(filled) = found.filled_cause(group) { span.second { (filled) } } };
                        (row(handler, html! { div.two-lines { (class(&group.class)) " " (group.cause) } (values) }, &conditions, Some(*count)))
                    }
                    @if groups.len() > MAX_CAUSES {
                        @let all = html! { "All " (number(groups.len() as u64)) " causes. Filter by a part of their errors, under “More”." };
                        (row(handler, all, &[], handler.and_then(|id| found.by_handler.get(id).copied())))
                    }
                } }
            }
        } }
    })
}

/// Renders a row for each other handler for which listed events are uncertain. The number has no link, because that handler can
/// have further dead letters.
fn uncertain_elsewhere(snapshot: &Snapshot, filter: &Filter, found: &DeadGroups) -> Html {
    html! { @for (id, count) in &found.uncertain_elsewhere {
        @let conditions = [("handler", &**id), ("class", "uncertain"), ("error", ""), ("cause", "")];
        tr {
            th scope="row" { code { (snapshot.name_of(id)) } }
            td.error { (class("uncertain")) " " a href=(filter.list_link(DEAD.name, &conditions)) { "Check these calls first" } }
            td.number data-title="Dead letters" { (at_least(*count, found.is_complete)) }
        }
    } }
}

/// Splits the groups by handler, so that one handler's many causes hide no other handler.
fn by_handler(found: &DeadGroups) -> Vec<Vec<(&DeadGroup, u64)>> {
    let mut all: Vec<Vec<(&DeadGroup, u64)>> = Vec::new();
    for (group, count) in found.largest_first() {
        match all.iter_mut().find(|groups| groups[0].0.handler == group.handler) {
            Some(groups) => groups.push((group, count)),
            None => all.push(vec![(group, count)]),
        }
    }
    all
}
