//! Replays all dead letters that match a filter.

use super::{
    already_replayed,
    counted::Counted,
    repair::{REPLAY, RepairKind},
    selected,
    steps::{self, StepProgress, were},
};
use crate::{
    context::Context,
    failure::Failure,
    filter::{DEAD, Filter, invalid},
    layout::{Page, Tab},
    pages::replays,
    params::Params,
    parts::{class, clock, hidden, reason_field, submission},
    text::{number, plural},
};
use axum::{
    http::StatusCode,
    response::{IntoResponse, Response},
};
use chrono::{DateTime, Utc};
use maud::{Html, html};
use outbox_core::{
    ErrorClass,
    operate::{ListFilter, ListedRow, StateFilter},
};
use std::{collections::BTreeMap, sync::Arc};

/// Parses the request's filter, with time spans relative to `now`. Rejects empty values, for example in the link of an
/// alert, because they would select everything.
fn filter(cx: &Context, now: DateTime<Utc>) -> Result<Filter, Failure> {
    let filter = Filter::parse(&cx.params, &[], &cx.snapshot()?.signals, now)?;
    if filter.state != &DEAD {
        return Err(Failure::bad_request("Only dead letters can be replayed."));
    }
    let empty = cx.params.0.iter().find(|(_, value)| value.trim().is_empty());
    empty.map_or(Ok(filter), |(name, value)| Err(invalid(name, value)))
}

/// Returns the filter for matching dead letters that died before `before`.
fn matching(filter: &Filter, before: DateTime<Utc>) -> ListFilter {
    let mut list = filter.list.clone();
    list.state = StateFilter::Replayable;
    list.dead_before = Some(before);
    list
}

pub(super) async fn check(cx: &Context, problem: Option<&str>) -> Result<Response, Failure> {
    let now = cx.snapshot()?.now();
    let filter = filter(cx, now)?;
    let mut list = matching(&filter, now);
    let left_out = list.exclude_uncertain();
    let counted = Counted::read(cx, &list, Some(REPLAY), now).await?;
    let others = Counted::read(cx, &left_out, Some(REPLAY), now).await?;
    let (uncertain, has_more) = (counted.uncertain + others.total, counted.has_more || others.has_more);
    let (n, some) = (counted.total, counted.number());
    let is_only_uncertain = n == 0 && uncertain > 0;
    let (title, button, described) = if is_only_uncertain {
        ("Only uncertain dead letters match".to_owned(), "Replay the uncertain events".to_owned(), &others)
    } else {
        let s = if n == 1 { "" } else { "s" };
        (format!("Replay {some} dead letter{s}?"), format!("Replay {some} event{s}"), &counted)
    };
    let fields = counted.fields(now);
    let main = html! {
        p.path { a href=(filter.list_link(DEAD.name, &[])) { "Dead letters" } }
        h1 { (title) }
        p.lead { "Nothing has been changed yet." }
        div.narrow {
            @if !described.is_listed() { p { "These facts describe the oldest " (number(described.rows.len() as u64)) "." } }
            (facts(cx, &filter, &described.rows, now)?)
            (selected::calls_card(&[others.calls.lines(), counted.calls.lines()].concat(), has_more))
            p { a href=(filter.list_link(DEAD.name, &[])) { "See the events" } }
            @if n + uncertain > 0 {
                form.act method="post" {
                    (submission())
                    (hidden(fields.iter().map(|(name, value)| (*name, &**value))))
                    (reason_field("", true, problem))
                    @if uncertain > 0 {
                        label.check {
                            input type="checkbox" name="uncertain" value=(uncertain) required[is_only_uncertain];
                            @if is_only_uncertain { " Replay " } @else { " Also replay " }
                            @if has_more { "at least " } (plural(uncertain, "uncertain event"))
                            @if has_more || counted.calls.calls_again() || others.calls.calls_again() { ", and call again. I have checked that these calls may be repeated" } "."
                        }
                    }
                    div.buttons {
                        button.primary { (button) }
                        a.button href=(filter.list_link(DEAD.name, &[])) { "Cancel" }
                    }
                    p.note { "Events that fail after " (clock(now, now)) " are not included." }
                }
            }
        }
    };
    let status = if problem.is_some() { StatusCode::UNPROCESSABLE_ENTITY } else { StatusCode::OK };
    Ok((status, Page::fixed(&title, Tab::Events).show(cx, &main)).into_response())
}

fn facts(cx: &Context, filter: &Filter, rows: &[ListedRow], now: DateTime<Utc>) -> Result<Html, Failure> {
    let died = || rows.iter().filter_map(|row| row.finished_at);
    let classes = rows.iter().filter_map(|row| Some((row.error_class.as_deref()?, row.displayed_error())));
    let classes: BTreeMap<_, _> = classes.collect();
    let mut events: Vec<_> = rows.iter().map(ListedRow::event_name).collect();
    events.sort_unstable();
    events.dedup();
    Ok(html! {
        section.card {
            dl {
                dt { "Event" } dd { @if events.is_empty() { "none" } @for event in &events { div { (event) } } }
                @if !classes.is_empty() {
                    dt { "Error class" }
                    dd { @for (own, example) in classes {
                        div.class {
                            (class(own)) @if let Some(example) = example { " for example: " (example) }
                            @if own == ErrorClass::Terminal.as_str() {
                                strong.second { "A handler rejected these events. They will fail again unless the cause is fixed." }
                            }
                        }
                    } }
                }
                @for (name, value) in filter.fields.iter().filter(|(name, _)| !matches!(*name, "event" | "class")) {
                    dt { (name) } dd { (value) }
                }
                @if let Some((first, last)) = died().min().zip(died().max()) {
                    dt { "Failed" } dd { (clock(first, now)) " to " (clock(last, now)) }
                }
                (selected::handlers(cx, rows)?)
            }
        }
    })
}

/// Replays the next dead letters, and renders the progress page.
pub(super) async fn step(cx: &Arc<Context>, fields: &Params) -> Result<Response, Failure> {
    if fields.get("reason").is_none() {
        return check(cx, Some("Say why you replay them.")).await;
    }
    let before = steps::opened_at(cx, fields)?;
    let mut list = matching(&filter(cx, before)?, before);
    if fields.get("uncertain").is_none() {
        list.exclude_uncertain();
    }
    let progress = steps::step(cx, RepairKind::Replay, &list, fields).await?;
    let mut gone_by = Vec::new();
    if progress.gone() > 0 {
        // The result matters more than these names.
        gone_by = already_replayed::by_operator(cx, &list, before, progress.done).await.unwrap_or_default();
    }
    Ok(progress.page(cx, fields, &results(cx, fields, &progress, &gone_by)))
}

/// Renders the results of a bulk replay, with links to the replays. `gone_by` says who has replayed or
/// skipped dead letters first, such as `5 replayed by ann`.
fn results(cx: &Context, fields: &Params, progress: &StepProgress, gone_by: &[String]) -> Html {
    let StepProgress { done, refusals, .. } = progress;
    let gone = progress.gone();
    let has_no_relay = cx.snapshot().is_ok_and(|snapshot| snapshot.signals.relays.is_empty());
    let filter = cx.snapshot().and_then(|snapshot| filter(cx, snapshot.now())).ok();
    let since = fields.get("before").unwrap_or_default();
    html! {
        section.card.text {
            h2 { "Results" }
            @if *done > 0 {
                p {
                    (plural(*done, "event")) " replayed. Relays handle them like new events. Those that fail again become dead letters again."
                    @if has_no_relay { strong { " No relay is running." } }
                }
            }
            @if gone > 0 {
                p { (were(gone, "event")) " already replayed or skipped" @if !gone_by.is_empty() { ": " (gone_by.join(", ")) } "." }
            }
            @for refusal in refusals { p { (refusal) } }
            @if let Some(filter) = filter { (replays::links(&filter, since)) }
        }
    }
}
