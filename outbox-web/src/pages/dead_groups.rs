//! Groups dead letters by handler and error. Each count equals the number of rows behind its link.

use crate::{
    context::Context,
    failure::Failure,
    filter::{DEAD, Filter},
    parts::class,
    shared::Snapshot,
    text::{at_least, number},
};
use maud::{Markup, html};
use outbox_core::operate::{HandlerState, ListRequest, ListedRow};
use std::{cmp::Reverse, collections::BTreeMap};

/// The most groups that the page shows.
const MAX_GROUPS: usize = 8;
/// The most bytes of an error that tell groups apart. They are a part of a link.
const MAX_ERROR_BYTES: usize = 200;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Group<'a> {
    /// Empty if no known handler waits for the dead letters.
    handler: &'a str,
    class: &'a str,
    error: &'a str,
}

pub(super) async fn card(cx: &Context, snapshot: &Snapshot, filter: &Filter) -> Result<Markup, Failure> {
    let request =
        ListRequest { newest_first: true, limit: ListRequest::MAX_LIMIT, ..ListRequest::new(&filter.list) };
    let page = cx.shared.list(&request).await?;
    let rows: Vec<_> = page.rows.iter().map(|row| (row, waiting_handlers(row, snapshot, filter))).collect();
    let (groups, others) = largest_groups(&rows);
    let link = |Group { handler, class, error }: Group<'_>| {
        let mut conditions = vec![("handler", handler), ("class", class), ("error", error)];
        conditions.retain(|(_, value)| !value.is_empty());
        filter.list_link(DEAD.name, &conditions)
    };
    Ok(html! {
        section.card #groups {
            div.head {
                h2 { "By handler and error" }
                @if page.next.is_some() { span.muted { "among the newest " (number(ListRequest::MAX_LIMIT.into())) } }
            }
            table.cards {
                thead { tr { th { "Handler" } th { "Error" } th.number { "Dead letters" } } }
                tbody { @for (group, count) in groups {
                    tr {
                        th scope="row" {
                            @if group.handler.is_empty() { span.muted { "unknown" } } @else { code { (snapshot.name_of(group.handler)) } }
                        }
                        td.error { div.two-lines { (class(group.class)) " " (group.error) } }
                        td.number data-title="Dead letters" { a href=(link(group)) { (at_least(count, page.next.is_none())) } }
                    }
                } }
            }
            @if others > 0 { p.note { "Smaller groups not shown: " (number(others as u64)) ". Filter by a part of their errors, under “More”." } }
        }
    })
}

/// Returns the handlers that haven't finished this dead letter, so that their filters select it.
fn waiting_handlers<'a>(row: &'a ListedRow, snapshot: &'a Snapshot, filter: &'a Filter) -> Vec<&'a str> {
    if let Some(handler) = row.handler.as_ref().or(filter.list.handler.as_ref()) {
        return vec![handler];
    }
    let progress = row.progress();
    let subscribed = snapshot.signals.handlers.iter().filter(|handler| {
        handler
            .versions
            .iter()
            .any(|event| event.name == row.event_type && i32::from(event.version) == row.event_version)
    });
    subscribed
        .map(|handler| &*handler.id)
        .filter(|id| progress.get(*id) != Some(&HandlerState::Done))
        .collect()
}

/// Returns the largest groups with their counts, and the number of other groups.
fn largest_groups<'a>(rows: &[(&'a ListedRow, Vec<&'a str>)]) -> (Vec<(Group<'a>, u64)>, usize) {
    let mut sizes = BTreeMap::<_, u64>::new();
    for (row, handlers) in rows {
        let class = row.error_class.as_deref().unwrap_or_default();
        let line = row.last_error.as_deref().and_then(|error| error.lines().next()).unwrap_or_default();
        let error = line[..line.floor_char_boundary(MAX_ERROR_BYTES)].trim();
        // If handlers have rejected the event, the error is theirs, and the others only wait.
        let progress = row.progress();
        let has_refused = |id: &&str| progress.get(*id) == Some(&HandlerState::Refused);
        let refusing: Vec<_> = handlers.iter().copied().filter(has_refused).collect();
        let blamed = if refusing.is_empty() { handlers } else { &refusing };
        for handler in if blamed.is_empty() { &[""] } else { &blamed[..] } {
            *sizes.entry(Group { handler, class, error }).or_default() += 1;
        }
    }
    let mut groups = Vec::from_iter(sizes);
    groups.sort_by_key(|(_, size)| Reverse(*size));
    let others = groups.len().saturating_sub(MAX_GROUPS);
    groups.truncate(MAX_GROUPS);
    // The link also selects the errors that contain the group's error.
    for (group, count) in &mut groups {
        let selected = rows.iter().filter(|(row, handlers)| {
            (group.handler.is_empty() || handlers.contains(&group.handler))
                && row.error_class.as_deref().unwrap_or_default() == group.class
                && row.last_error.as_deref().unwrap_or_default().contains(group.error)
        });
        *count = selected.count() as u64;
    }
    (groups, others)
}
