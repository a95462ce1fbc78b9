//! Acts on all events that match a filter, in steps. The browser requests each step, so the server keeps no state, and
//! closing the page stops the action.

use super::{
    counted::{CONFIRMED_FIELD, confirmed_ids, next_batch},
    repair::RepairKind,
};
use crate::{
    context::Context,
    failure::Failure,
    filter::invalid,
    layout::{Page, Tab},
    params::Params,
    parts::{hidden, submission},
    text::{number, plural},
};
use axum::{
    Extension,
    response::{IntoResponse, Response},
};
use chrono::{DateTime, Utc};
use maud::{Html, html};
use outbox_core::{
    RowId, StoreError,
    operate::{ListFilter, Matches, StateFilter},
    spi::{ReplayOrder, parse_time},
};
use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

/// The most events of the first step, after which the operator can stop. Later steps grow, because each begins with a search.
const FIRST_STEP_EVENTS: u32 = 100;
const STEP_GROWTH: u64 = 10;
/// The time after which a request begins no further batch. The browser script times out after 30 s.
const STEP_TIMEOUT: Duration = Duration::from_secs(4);
/// The number of failed replays after which a step looks for no further ones. It may have to replay them all.
const MAX_FAILED_REPLAYS: u32 = 5_000;
/// The most refusals that the progress page lists.
const MAX_LISTED_REFUSALS: usize = 20;

/// The progress of an action. Hidden form fields carry it from one request to the next.
pub(super) struct StepProgress {
    kind: RepairKind,
    /// The cursor: the last row that has been examined.
    after: Option<RowId>,
    /// The only events that the action may change, if it [needs their ids](needs_ids).
    confirmed: Option<BTreeSet<RowId>>,
    pub(super) done: u64,
    refused: u64,
    total: u64,
    /// Whether more events matched than the confirmation page counted.
    has_more: bool,
    /// The error messages of the first refusals.
    pub(super) refusals: Vec<String>,
    is_finished: bool,
    /// Whether the browser requests the next step by itself.
    continues: bool,
    failure: Option<Failure>,
}

/// The totals of an action so far, as a sentence. A progress page has them as an extension, and [`once`](super::once) stores them.
#[derive(Clone)]
pub(super) struct StepSummary(pub(super) String);

/// Returns the time at which the confirmation page was opened. Time spans are relative to it, so every step uses the same selection.
pub(super) fn opened_at(cx: &Context, fields: &Params) -> Result<DateTime<Utc>, Failure> {
    let before = fields.get("before").unwrap_or_default();
    parse_time(before, cx.snapshot()?.now()).ok_or_else(|| invalid("before", before))
}

/// Whether an action is limited to the ids that its confirmation page has counted. A skip can't be undone, and an unfinished event can
/// begin to match at any time. For dead letters, the time of the confirmation is enough.
pub(super) fn needs_ids(kind: RepairKind, filter: &ListFilter) -> bool {
    kind == RepairKind::Skip && filter.state != StateFilter::Replayable
}

/// Acts on the next events that match `filter` and are older than the confirmation page.
pub(super) async fn step(
    cx: &Arc<Context>,
    kind: RepairKind,
    filter: &ListFilter,
    fields: &Params,
) -> Result<StepProgress, Failure> {
    let mut progress = StepProgress {
        kind,
        after: fields.get("after").and_then(|id| id.parse().ok()).map(RowId),
        confirmed: needs_ids(kind, filter).then(|| confirmed_ids(fields)).transpose()?,
        done: fields.number("done"),
        refused: fields.number("refused"),
        total: fields.number("total").saturating_add(fields.number("uncertain")),
        has_more: fields.get("more").is_some(),
        refusals: fields.all("refusal").map(str::to_owned).collect(),
        is_finished: false,
        continues: false,
        failure: None,
    };
    let (done, refused) = (progress.done, progress.refused);
    progress.failure = progress.advance(cx, filter, opened_at(cx, fields)?, fields.get("reason")).await.err();
    progress.refusals.truncate(MAX_LISTED_REFUSALS);
    // If everything was refused, the operator decides whether to go on.
    progress.continues = progress.failure.is_none() && (progress.done > done || progress.refused == refused);
    Ok(progress)
}

/// Finds the failed replays among the events that an action has yet to replay.
async fn failed_replays(cx: &Context, matches: Matches) -> Result<ReplayOrder, Failure> {
    let read = cx.shared.query(|store| async move {
        let (mut matches, mut order) = (matches.expecting(MAX_FAILED_REPLAYS), ReplayOrder::default());
        let mut found = 0;
        while found < MAX_FAILED_REPLAYS as usize
            && let Some(batch) = matches.next(&*store).await?
        {
            order.add(&*store, &batch.rows).await?;
            found += batch.rows.len();
        }
        Ok::<_, StoreError>(order)
    });
    read.await
}

impl StepProgress {
    async fn advance(
        &mut self,
        cx: &Arc<Context>,
        filter: &ListFilter,
        opened_at: DateTime<Utc>,
        reason: Option<&str>,
    ) -> Result<(), Failure> {
        let remaining = |filter| Matches::new(filter).before(opened_at).after(self.after);
        let (mut replays, mut order) = (filter.clone(), ReplayOrder::default());
        replays.only_replays = true;
        if self.kind == RepairKind::Replay {
            order = failed_replays(cx, remaining(&replays)).await?;
        }
        let started = Instant::now();
        let size =
            u32::try_from(self.done.saturating_mul(STEP_GROWTH)).unwrap_or(u32::MAX).max(FIRST_STEP_EVENTS);
        let mut matches = remaining(filter).expecting(size);
        let mut capacity = size as usize;
        while capacity > 0 && !self.is_finished && started.elapsed() < STEP_TIMEOUT {
            let batch;
            (matches, batch) = next_batch(cx, matches).await?;
            let mut ids = batch.ids();
            ids.retain(|id| self.confirmed.as_ref().is_none_or(|confirmed| confirmed.contains(id)));
            let takes_all = ids.len() <= capacity;
            ids.truncate(capacity);
            capacity -= ids.len();

            let (last, mut outcomes) = (ids.last().copied(), Vec::new());
            let ended = self.kind.of_batch(cx, &order.arrange(ids), reason, &mut outcomes).await;
            for (_, result) in outcomes {
                *(if result.is_ok() { &mut self.done } else { &mut self.refused }) += 1;
                self.refusals.extend(result.err().map(|refusal| refusal.text));
            }
            ended?;
            self.after = if takes_all { matches.position() } else { last };
            self.is_finished = takes_all && matches.is_finished();
        }
        Ok(())
    }

    /// Returns the number of counted events that no longer matched, for example because another operator was faster.
    pub(super) fn gone(&self) -> u64 {
        if self.is_finished { self.total.saturating_sub(self.done + self.refused) } else { 0 }
    }

    fn title(&self, total: u64) -> String {
        let (noun, doing, done) = match self.kind {
            RepairKind::Replay => ("dead letter", "Replaying", "Replayed"),
            RepairKind::Skip => ("event", "Skipping", "Skipped"),
            RepairKind::Retry => ("event", "Retrying", "Retried"),
        };
        match (self.is_finished, self.done, self.refused) {
            (false, ..) if self.has_more => format!("{doing} {noun}s"),
            (false, ..) => format!("{doing} {}", plural(total, noun)),
            (true, 0, 0) if self.kind != RepairKind::Replay => "No matching events are left".to_owned(),
            (true, 0, 0) if self.gone() > 0 => {
                format!("{} already replayed or skipped", were(self.gone(), noun))
            }
            (true, 0, 0) => "No dead letters are left to replay".to_owned(),
            (true, 0, _) => format!("No {noun} was {}", done.to_lowercase()),
            (true, n, _) => format!("{done} {}", plural(n, noun)),
        }
    }

    fn totals(&self, left: u64) -> String {
        let rest = match (self.is_finished, self.gone()) {
            (false, _) if self.has_more => ", more left".to_owned(),
            (false, _) => format!(", {} left", number(left)),
            (true, 0) => String::new(),
            (true, n) if self.kind == RepairKind::Replay => {
                format!(", {} already replayed or skipped", number(n))
            }
            (true, n) => format!(", {} no longer matched", number(n)),
        };
        format!("{} done, {} refused{rest}", number(self.done), number(self.refused))
    }

    /// Renders the progress bar, the form for the next step, and `results`.
    pub(super) fn page(&self, cx: &Context, fields: &Params, results: &Html) -> Response {
        let handled = self.done + self.refused;
        let total = self.total.max(handled);
        let title = self.title(total);
        let (done, refused) = (self.done.to_string(), self.refused.to_string());
        let after = self.after.map_or_default(|id| id.to_string());
        let kept = ["before", "reason", "total", "more", "uncertain", "shared", CONFIRMED_FIELD];
        let kept = kept.iter().filter_map(|name| Some((*name, fields.get(name)?)));
        let totals = self.totals(total - handled);
        // Without a value, the bar shows that the total is unknown.
        let value = if self.is_finished { Some(total) } else { (!self.has_more).then_some(handled) };
        let main = html! {
            p.path {
                @if self.kind == RepairKind::Retry { a href="events?state=retrying" { "Retrying" } }
                @else { a href="events" { "Dead letters" } }
            }
            h1 { (title) }
            p.lead { (totals) }
            div.narrow {
                progress max=(total) value=[value] aria-label="Progress" {}
                @if let Some(failure) = &self.failure { p.problem role="alert" { (failure.title) ". " (failure.text) } }
                @if !self.is_finished {
                    form method="post" data-step[self.continues] {
                        (submission())
                        (hidden(kept))
                        (hidden([("after", &*after), ("done", &done), ("refused", &refused)]))
                        (hidden(self.refusals.iter().map(|text| ("refusal", &**text))))
                        button { "Continue" }
                    }
                }
                (results)
                @if !self.is_finished {
                    p.note { "Keep this page open. If you close it, the remaining events stay as they are. You can go on later." }
                }
            }
        };
        let summary = StepSummary(format!("{title}: {totals}."));
        (Extension(summary), Page::fixed(&title, Tab::Events).show(cx, &main)).into_response()
    }

    /// Renders the first refusals, if there are any.
    pub(super) fn refusals_card(&self) -> Html {
        html! {
            @if !self.refusals.is_empty() {
                section.card.text { h2 { "First refusals" } @for refusal in &self.refusals { p { (refusal) } } }
            }
        }
    }
}

pub(super) fn were(n: u64, noun: &str) -> String {
    format!("{} {}", plural(n, noun), if n == 1 { "was" } else { "were" })
}
