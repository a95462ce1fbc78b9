//! Reads the selected events, or counts the events that match a filter, for a confirmation page.

use crate::{context::Context, failure::Failure, filter::invalid, params::Params, text::number};
use axum::http::StatusCode;
use chrono::{DateTime, SecondsFormat, Utc};
use outbox_core::{
    RowId, StoreError,
    operate::{ListFilter, ListRequest, ListedRow, MatchedRows, Matches},
    spi::{AffectedCalls, CallAction, rows_by_id},
};
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

/// The most events that a confirmation page lists or describes.
const MAX_LISTED_EVENTS: usize = ListRequest::MAX_LIMIT as usize;

/// The time after which the console stops counting, once it has found more events than it lists.
const COUNT_TIMEOUT: Duration = Duration::from_secs(3);

/// The most ids that a form carries. They then take less than the megabyte that proxies usually accept.
const MAX_CONFIRMED_IDS: usize = 100_000;

/// The form field with the confirmed ids, each as its difference from the previous one.
pub(super) const CONFIRMED_FIELD: &str = "confirmed";

/// The events that an operator has selected, or that match a filter.
#[derive(Default)]
pub(super) struct Counted {
    /// The oldest events.
    pub(super) rows: Vec<ListedRow>,
    /// The ids of the oldest events, up to [`MAX_CONFIRMED_IDS`].
    ids: Vec<RowId>,
    pub(super) total: u64,
    /// Whether the count has stopped early.
    pub(super) has_more: bool,
    /// The number of events that the filter has left out because their history has an uncertain handler.
    pub(super) uncertain: u64,
    /// The calls of all counted events, including the uncertain events that were left out.
    pub(super) calls: AffectedCalls,
}

impl Counted {
    /// Counts the events, and finds the calls that `action` affects.
    pub(super) async fn read(
        cx: &Context,
        filter: &ListFilter,
        action: Option<CallAction>,
        now: DateTime<Utc>,
    ) -> Result<Self, Failure> {
        let started = Instant::now();
        let mut counted = Self::default();
        let mut matches = Matches::new(filter).at(Some(now));
        while !matches.is_finished() {
            if !counted.is_listed() && started.elapsed() > COUNT_TIMEOUT {
                counted.has_more = true;
                break;
            }
            let batch;
            (matches, batch) = next_batch(cx, matches).await?;
            counted.total += batch.rows.len() as u64;
            counted.ids.extend(batch.ids().into_iter().take(MAX_CONFIRMED_IDS - counted.ids.len()));
            counted.uncertain += batch.uncertain.len() as u64;
            counted.add_calls(cx, action, [&batch.rows[..], &batch.uncertain].concat()).await?;
            counted.rows.extend(batch.rows.into_iter().take(MAX_LISTED_EVENTS - counted.rows.len()));
        }
        Ok(counted)
    }

    /// Reads the events with these ids, and the calls that `action` affects. It leaves out events that don't exist, and fails if none does.
    pub(super) async fn of_ids(
        cx: &Context,
        ids: &BTreeSet<RowId>,
        action: Option<CallAction>,
    ) -> Result<Self, Failure> {
        let ids = Vec::from_iter(ids.iter().copied());
        let read = cx.shared.query(|store| async move {
            match (rows_by_id(&*store, &ids).await?, &ids[..]) {
                // The error says whether the event is missing or unreadable.
                (rows, [only]) if rows.is_empty() => store.show(*only, false).await.map(|_| rows),
                (rows, _) => Ok(rows),
            }
        });
        let rows = read.await?;
        if rows.is_empty() {
            return Err(Failure::new(
                StatusCode::BAD_REQUEST,
                "No event is selected",
                "Go back and select some.",
            ));
        }
        let mut counted = Self { total: rows.len() as u64, rows: rows.clone(), ..Self::default() };
        counted.add_calls(cx, action, rows).await.map(|()| counted)
    }

    async fn add_calls(
        &mut self,
        cx: &Context,
        action: Option<CallAction>,
        rows: Vec<ListedRow>,
    ) -> Result<(), Failure> {
        let Some(action) = action else { return Ok(()) };
        let mut calls = std::mem::take(&mut self.calls);
        let add =
            cx.shared.query(|store| async move { calls.add(&*store, action, &rows).await.map(|()| calls) });
        add.await.map(|calls| self.calls = calls)
    }

    /// Whether [`rows`](Self::rows) has all events.
    pub(super) fn is_listed(&self) -> bool {
        self.rows.len() as u64 == self.total
    }

    /// Formats the number of events.
    pub(super) fn number(&self) -> String {
        if self.has_more { format!("at least {}", number(self.total)) } else { number(self.total) }
    }

    /// Reduces the count to the events whose ids a form can carry. Returns whether more events match.
    pub(super) fn limit_to_ids(&mut self) -> bool {
        let total = std::mem::replace(&mut self.total, self.ids.len() as u64);
        std::mem::take(&mut self.has_more) || total > self.total
    }

    /// Returns the form field that [`confirmed_ids`] reads.
    pub(super) fn confirmed_field(&self) -> (&'static str, String) {
        let differences =
            self.ids.iter().scan(0, |last, id| Some((id.0 - std::mem::replace(last, id.0)).to_string()));
        (CONFIRMED_FIELD, differences.collect::<Vec<_>>().join("."))
    }

    /// Returns the form fields with which the first step begins. `now` is the time of the count.
    pub(super) fn fields(&self, now: DateTime<Utc>) -> Vec<(&'static str, String)> {
        vec![
            ("before", now.to_rfc3339_opts(SecondsFormat::Micros, true)),
            ("total", self.total.to_string()),
            ("more", if self.has_more { "1" } else { "" }.to_owned()),
        ]
    }
}

/// Returns the ids of the events that the confirmation page has counted.
pub(super) fn confirmed_ids(fields: &Params) -> Result<BTreeSet<RowId>, Failure> {
    let mut last = 0_i64;
    let read = |difference: &str| {
        let id = difference.parse().ok().and_then(|difference| last.checked_add(difference));
        last = id.ok_or_else(|| invalid(CONFIRMED_FIELD, difference))?;
        Ok(RowId(last))
    };
    fields.get(CONFIRMED_FIELD).unwrap_or_default().split('.').map(read).collect()
}

/// Reads further matches, with the console's concurrency limit and timeout. The batch is empty at the end.
pub(super) async fn next_batch(
    cx: &Context,
    mut matches: Matches,
) -> Result<(Matches, MatchedRows), Failure> {
    let read = cx.shared.query(|store| async move {
        let batch = matches.next(&*store).await?;
        Ok::<_, StoreError>((matches, batch.unwrap_or_default()))
    });
    read.await
}
