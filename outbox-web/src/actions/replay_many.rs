//! Replays all dead letters that match a filter, in steps of up to 100. The browser requests each step, so the server
//! keeps no state, and closing the page stops the replay.

use super::{
    already_replayed,
    selected::{self, replay},
};
use crate::{
    context::Context,
    failure::Failure,
    filter::{DEAD, Filter, invalid},
    layout::{Page, Tab},
    params::Params,
    parts::{class, clock, hidden, reason_field},
    text::{number, plural},
};
use axum::{
    http::StatusCode,
    response::{IntoResponse, Response},
};
use chrono::{DateTime, SecondsFormat, Utc};
use maud::{Markup, html};
use outbox_core::{
    ErrorClass, RowId,
    operate::{ListFilter, ListedRow, ReplayPlan, StateFilter},
    spi::parse_time,
};
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

/// The most dead letters that one request replays.
const STEP_SIZE: u32 = 100;
/// The time after which a request stops replaying. The browser script times out after 30 s.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// The most dead letters that the confirmation page counts.
const MAX_COUNTED: u32 = 1_000;
/// The most refused replays that the progress page lists.
const MAX_LISTED_REFUSALS: usize = 20;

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

/// Finds the oldest matching dead letters after the row `after`. Time spans are relative to when the confirmation page
/// was opened, so every step uses the same selection.
async fn find(
    cx: &Context,
    list: ListFilter,
    after: Option<RowId>,
    limit: u32,
) -> Result<ReplayPlan, Failure> {
    let plan = cx.shared.query(|store| async move {
        let now = list.dead_before;
        ReplayPlan::find_at(&*store, after, &list, limit, now).await
    });
    plan.await
}

pub(super) async fn check(cx: &Context, problem: Option<&str>) -> Result<Response, Failure> {
    let now = cx.snapshot()?.now();
    let filter = filter(cx, now)?;
    let mut list = matching(&filter, now);
    let left_out = list.exclude_uncertain();
    let plan = find(cx, list, None, MAX_COUNTED).await?;
    let mut uncertain = plan.uncertain_in_history().to_vec();
    if let Some(left_out) = left_out {
        uncertain.extend_from_slice(find(cx, left_out, None, MAX_COUNTED).await?.rows());
    }
    let (repeated, uncertain) = (selected::uncertain_handlers(&uncertain), uncertain.len() as u64);
    let n = plan.rows().len() as u64;
    let some = if plan.is_complete() { number(n) } else { format!("more than {}", number(n)) };
    let title = format!("Replay {some} dead letter{}?", if n == 1 { "" } else { "s" });
    let before = now.to_rfc3339_opts(SecondsFormat::Micros, true);
    let total = n.to_string();
    let main = html! {
        p.path { a href=(filter.list_link(DEAD.name, &[])) { "Dead letters" } }
        h1 { (title) }
        p.lead { "Nothing has been changed yet." }
        div.narrow {
            (facts(cx, &filter, plan.rows(), now)?)
            p { a href=(filter.list_link(DEAD.name, &[])) { "See the events" } }
            @if n + uncertain > 0 {
                form.act method="post" {
                    (hidden([("before", &*before), ("total", &total), ("more", if plan.is_complete() { "" } else { "1" })]))
                    (reason_field("", true, problem))
                    @if uncertain > 0 {
                        label.check {
                            input type="checkbox" name="uncertain" value=(uncertain);
                            " Also replay " (plural(uncertain, "uncertain event"))
                            @if !repeated.is_empty() { ", which calls " (repeated) " again" }
                            ". The effect may have happened: check the other system first."
                        }
                    }
                    div.buttons {
                        button.primary { "Replay " (some) " event" @if n != 1 { "s" } }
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

fn facts(cx: &Context, filter: &Filter, rows: &[ListedRow], now: DateTime<Utc>) -> Result<Markup, Failure> {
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

/// The progress of a bulk replay. Hidden form fields carry it from one request to the next.
struct Progress {
    /// The cursor: the last row that has been replayed or refused.
    after: Option<RowId>,
    done: u64,
    refused: u64,
    total: u64,
    /// Whether more dead letters matched than the confirmation page counted.
    has_more: bool,
    /// The error messages of the first refused replays.
    refusals: Vec<String>,
    /// The number of dead letters selected for this bulk replay that another request replayed or skipped first.
    gone: u64,
    /// Summaries of who replayed or skipped dead letters first, such as `5 replayed by ann`.
    gone_by: Vec<String>,
}

/// Replays the next batch of dead letters, and renders the progress page.
pub(super) async fn step(cx: &Arc<Context>, fields: &Params) -> Result<Response, Failure> {
    let Some(reason) = fields.get("reason") else {
        return check(cx, Some("Say why you replay them.")).await;
    };
    let before = fields.get("before").unwrap_or_default();
    let before = parse_time(before, cx.snapshot()?.now()).ok_or_else(|| invalid("before", before))?;
    let mut list = matching(&filter(cx, before)?, before);
    if fields.get("uncertain").is_none() {
        list.exclude_uncertain();
    }
    let mut progress = Progress {
        after: fields.get("after").and_then(|id| id.parse().ok()).map(RowId),
        done: fields.number("done"),
        refused: fields.number("refused"),
        total: fields.number("total") + fields.number("uncertain"),
        has_more: fields.get("more").is_some(),
        refusals: fields.all("refusal").map(str::to_owned).collect(),
        gone: 0,
        gone_by: Vec::new(),
    };
    let plan = match find(cx, list.clone(), progress.after, STEP_SIZE).await {
        Err(failure) if failure.is_outage() => {
            return Ok(progress_page(cx, fields, &progress, Some(&failure), (false, false)));
        }
        found => found?,
    };
    if plan.is_complete() {
        let found = progress.done + progress.refused + plan.rows().len() as u64;
        progress.gone = progress.total.saturating_sub(found);
    }
    if progress.gone > 0 {
        progress.gone_by = already_replayed::by_operator(cx, &list, before, progress.done).await?;
    }
    let started = Instant::now();
    let before_step = progress.done;
    let mut is_finished = plan.is_complete();
    let mut outage = None;
    for row in plan.rows() {
        if started.elapsed() > STEP_TIMEOUT {
            is_finished = false;
            break;
        }
        match replay(cx, row.id, Some(reason)).await {
            Ok(_) => progress.done += 1,
            Err(failure) if failure.is_outage() => {
                is_finished = false;
                outage = Some(failure);
                break;
            }
            Err(failure) => {
                progress.refused += 1;
                progress.refusals.push(failure.text);
            }
        }
        progress.after = Some(row.id);
    }
    progress.refusals.truncate(MAX_LISTED_REFUSALS);
    // If everything was refused, the operator decides whether to go on.
    let auto_continue = outage.is_none() && progress.done > before_step;
    Ok(progress_page(cx, fields, &progress, outage.as_ref(), (is_finished, auto_continue)))
}

fn progress_page(
    cx: &Context,
    fields: &Params,
    progress: &Progress,
    outage: Option<&Failure>,
    (is_finished, auto_continue): (bool, bool),
) -> Response {
    let Progress { done, refused, total, has_more, refusals, gone, .. } = progress;
    let total = (*total).max(done + refused + gone);
    let title = match is_finished {
        true if done + refused == 0 && *gone > 0 => {
            format!("{} already replayed or skipped", were(*gone, "dead letter"))
        }
        true if done + refused == 0 => "No dead letters are left to replay".to_owned(),
        true if *done == 0 => "No dead letter was replayed".to_owned(),
        true => format!("Replayed {}", plural(*done, "dead letter")),
        false if *has_more => "Replaying dead letters".to_owned(),
        false => format!("Replaying {}", plural(total, "dead letter")),
    };
    let done_text = done.to_string();
    let refused_text = refused.to_string();
    let after = progress.after.map(|id| id.to_string()).unwrap_or_default();
    let kept = ["before", "reason", "total", "more", "uncertain"];
    let kept = kept.iter().filter_map(|name| Some((*name, fields.get(name)?)));
    let main = html! {
        p.path { a href="events" { "Dead letters" } }
        h1 { (title) }
        p.lead {
            (number(*done)) " done, " (number(*refused)) " refused"
            @if *gone > 0 { ", " (number(*gone)) " already replayed or skipped" }
            @if !is_finished { ", " @if *has_more { "more" } @else { (number(total - done - refused - gone)) } " left" }
        }
        div.narrow {
            progress max=(total) value=(if is_finished { total } else { done + refused }) aria-label="Progress" {}
            @if let Some(failure) = outage { p.problem role="alert" { (failure.title) ". " (failure.text) } }
            @if !is_finished {
                form method="post" data-step[auto_continue] {
                    (hidden(kept))
                    (hidden([("after", &*after), ("done", &done_text), ("refused", &refused_text)]))
                    (hidden(refusals.iter().map(|text| ("refusal", &**text))))
                    button { "Next 100" }
                }
            }
            (results(cx, fields, progress))
            @if !is_finished {
                p.note { "Keep this page open. If you close it, the remaining events stay dead letters. You can replay them later." }
            }
        }
    };
    Page::fixed(&title, Tab::Events).show(cx, &main).into_response()
}

fn were(n: u64, noun: &str) -> String {
    format!("{} {}", plural(n, noun), if n == 1 { "was" } else { "were" })
}

/// Renders the results of a bulk replay, with links to the replayed events in each state.
fn results(cx: &Context, fields: &Params, progress: &Progress) -> Markup {
    let Progress { done, refusals, gone, gone_by, .. } = progress;
    let has_no_relay = cx.snapshot().is_ok_and(|snapshot| snapshot.signals.relays.is_empty());
    // Replayed events have another state, age and class than the dead letters.
    let others = |since| {
        [
            ("class", ""),
            ("error", ""),
            ("cause", ""),
            ("older-than", ""),
            ("newer-than", ""),
            ("dead-since", since),
        ]
    };
    let filter = cx.snapshot().and_then(|snapshot| filter(cx, snapshot.now())).ok();
    let since = fields.get("before").unwrap_or_default();
    let lists = [
        ("dispatched", "Dispatched", ""),
        ("retrying", "Retrying", ""),
        ("waiting", "Waiting", ""),
        (DEAD.name, "Failed again", since),
    ];
    html! {
        section.card.text {
            h2 { "Results" }
            @if *done > 0 {
                p {
                    (plural(*done, "event")) " replayed. Relays handle them like new events. Those that fail again become dead letters again."
                    @if has_no_relay { strong { " No relay is running." } }
                }
            }
            @if *gone > 0 {
                p { (were(*gone, "event")) " already replayed or skipped" @if !gone_by.is_empty() { ": " (gone_by.join(", ")) } "." }
            }
            @for refusal in refusals { p { (refusal) } }
            @if let Some(filter) = filter {
                p { "See what became of them:" }
                div.chips { @for (state, title, since) in lists { a.chip href=(filter.list_link(state, &others(since))) { (title) } } }
            }
        }
    }
}
