//! Small pieces of HTML that many pages use.

use crate::{
    assets::icons::{ALERT, CHECK, CLOCK, CROSS, PAUSE, PLUG, REPLAY, SKIP, icon},
    context::Context,
    shared::Snapshot,
    text::{number, span},
};
use chrono::{DateTime, SecondsFormat, Utc};
use maud::{Html, html};
use outbox_core::{
    ErrorClass, MessageId, Status,
    operate::{BlockCause, ListedRow, PauseEntry},
    spi::code_parts,
};

/// Renders a time of day, with the date if it is 20 hours or more from `now`. The browser script can convert it to
/// local time.
pub(crate) fn clock(at: DateTime<Utc>, now: DateTime<Utc>) -> Html {
    let has_date = (now - at).num_hours().abs() >= 20;
    let text = at.format(if has_date { "%Y-%m-%d %H:%M:%S" } else { "%H:%M:%S" }).to_string();
    html! {
        time datetime=(at.to_rfc3339_opts(SecondsFormat::Secs, true)) data-date[has_date] { (text) }
    }
}

/// Renders a full date and time.
pub(crate) fn date(at: DateTime<Utc>) -> Html {
    html! {
        time datetime=(at.to_rfc3339_opts(SecondsFormat::Secs, true)) data-date { (at.format("%Y-%m-%d %H:%M:%S").to_string()) }
    }
}

/// Formats the time from `at` to `now`, or zero if `at` is later.
pub(crate) fn since(at: DateTime<Utc>, now: DateTime<Utc>) -> String {
    span((now - at).to_std().unwrap_or_default())
}

/// Formats a time relative to `now`: `4 min ago`, or `in 4 min`.
pub(crate) fn ago(at: DateTime<Utc>, now: DateTime<Utc>) -> String {
    if at > now { format!("in {}", since(now, at)) } else { format!("{} ago", since(at, now)) }
}

/// Describes a pause: `Paused by ann 4 min ago: “payments are down”.`
pub(crate) fn paused_by(entry: &PauseEntry, now: DateTime<Utc>) -> String {
    let reason = entry.reason.as_ref().map_or_default(|reason| format!(": “{reason}”"));
    format!("Paused by {} {}{reason}.", entry.by, ago(entry.since, now.max(entry.since)))
}

/// Renders a relative time, with the absolute time below it.
pub(crate) fn when(at: DateTime<Utc>, now: DateTime<Utc>) -> Html {
    html! { span.nowrap { (ago(at, now)) } " " span.second { (clock(at, now)) } }
}

/// Renders the name of an event, with its version in grey.
pub(crate) fn event_name(event_type: &str, version: impl std::fmt::Display) -> Html {
    html! { span.event { (event_type) " " span.version { "v" (version.to_string()) } } }
}

/// Renders the handler's name as a second line if the row is a delivery, and otherwise nothing.
pub(crate) fn recipient(row: &ListedRow) -> Html {
    html! { @if let Some(handler) = &row.handler { span.second { "for " (handler) } } }
}

/// The colour of a badge, icon or chart line, which indicates urgency.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tone {
    Bad,
    Warning,
    Waiting,
    Good,
    Plain,
}

impl Tone {
    pub(crate) fn class(self) -> &'static str {
        match self {
            Self::Bad => "bad",
            Self::Warning => "warning",
            Self::Waiting => "waiting",
            Self::Good => "good",
            Self::Plain => "plain",
        }
    }
}

pub(crate) fn badge(tone: Tone, path: Option<&'static str>, text: &str) -> Html {
    html! {
        span class={ "badge " (tone.class()) } { @if let Some(path) = path { (icon(path)) " " } (text) }
    }
}

/// Renders a stored error class as a badge.
pub(crate) fn class(class: &str) -> Html {
    let is_unsure = [ErrorClass::Uncertain, ErrorClass::Unavailable, ErrorClass::Paused, ErrorClass::Skipped]
        .iter()
        .any(|other| other.as_str() == class);
    badge(if is_unsure { Tone::Warning } else { Tone::Bad }, None, class)
}

/// Renders the state of a row as a badge.
pub(crate) fn state(row: &ListedRow, now: DateTime<Utc>) -> Html {
    let is_expired = row.lease_expires_at.is_some_and(|at| at <= now);
    let (tone, path, text) = match row.known_status() {
        Some(Status::Dead) if row.resolved_at.is_some() => resolution(row),
        Some(Status::Dead) if row.replayed_as.is_some() => (Tone::Waiting, CLOCK, "Replayed"),
        Some(Status::Dead) => (Tone::Bad, ALERT, "Dead letter"),
        Some(Status::Dispatched) => (Tone::Good, CHECK, "Dispatched"),
        Some(Status::Claimed) if is_expired => (Tone::Warning, CROSS, "Lease expired"),
        Some(Status::Claimed) => (Tone::Waiting, CLOCK, "Claimed"),
        Some(Status::Pending) if row.available_at > now && has_class(row, ErrorClass::Paused) => {
            (Tone::Warning, PAUSE, "Paused")
        }
        Some(Status::Pending) if row.available_at > now && row.error_class.is_some() => {
            (Tone::Warning, CLOCK, "Retrying")
        }
        Some(Status::Pending) if row.available_at > now => (Tone::Plain, CLOCK, "Scheduled"),
        Some(Status::Pending) => (Tone::Waiting, CLOCK, "Waiting"),
        // A status that only a newer version defines.
        _ => return badge(Tone::Plain, None, &row.status),
    };
    badge(tone, Some(path), text)
}

/// Renders the state of a row like [`state`], and also shows a pause that no relay has written into the row.
pub(crate) fn current_state(row: &ListedRow, snapshot: &Snapshot) -> Html {
    match snapshot.pause_of(row) {
        Some(_) => badge(Tone::Warning, Some(PAUSE), "Paused"),
        None => state(row, snapshot.now()),
    }
}

fn has_class(row: &ListedRow, class: ErrorClass) -> bool {
    row.error_class.as_deref() == Some(class.as_str())
}

/// Returns the tone, icon and text of the badge for how a dead letter was resolved.
fn resolution(row: &ListedRow) -> (Tone, &'static str, &'static str) {
    if has_class(row, ErrorClass::TooLate) {
        (Tone::Plain, CLOCK, "Too late")
    } else if row.replayed_as.is_none() && row.operated_by.is_some() {
        (Tone::Plain, SKIP, "Skipped")
    } else {
        (Tone::Plain, REPLAY, "Replayed")
    }
}

/// Renders the cause of a blocked key as a badge.
pub(crate) fn cause(cause: BlockCause) -> Html {
    match cause {
        BlockCause::Dead => badge(Tone::Bad, Some(ALERT), "dead letter"),
        BlockCause::Replaying => badge(Tone::Waiting, Some(CLOCK), "being replayed"),
        BlockCause::Backoff { .. } => badge(Tone::Warning, Some(CLOCK), "retrying"),
        BlockCause::Unroutable => badge(Tone::Bad, Some(PLUG), "no relay"),
        _ => badge(Tone::Plain, None, "waiting"),
    }
}

/// Renders a command with a button that copies it.
pub(crate) fn command(text: &str) -> Html {
    html! {
        div.command {
            code tabindex="0" { (text) }
            button.small type="button" data-copy=(text) { "Copy" }
        }
    }
}

/// Shows commands as code: what is in backticks, or the whole text if it is a single command.
pub(crate) fn with_code(text: &str) -> Html {
    // Commands start with `outbox` or are SQL.
    let is_command = text.starts_with("outbox ") || text.starts_with(|c: char| c.is_ascii_uppercase());
    html! {
        @if is_command {
            code { (text) }
        } @else {
            @for (part, is_code) in code_parts(text) {
                @if is_code { code { (part) } } @else { (part) }
            }
        }
    }
}

/// The number of rows that a long table shows until "Show all" is clicked.
const FIRST_ROWS: usize = 10;

/// Whether the request has the `all` parameter, which turns off the truncation of long lists.
pub(crate) fn shows_all(cx: &Context) -> bool {
    cx.params.get("all").is_some()
}

/// Returns the first rows of a table, or all rows if the request has the `all` parameter. The caller should sort the
/// most important rows first.
pub(crate) fn first_rows<'a, T>(cx: &Context, rows: &'a [T]) -> &'a [T] {
    if shows_all(cx) { rows } else { &rows[..rows.len().min(FIRST_ROWS)] }
}

/// Renders the "Show all" link below a truncated table. `id` is the HTML id of the table's section.
pub(crate) fn show_all(cx: &Context, rows: usize, page: &str, id: &str) -> Html {
    let separator = if page.contains('?') { "&" } else { "?" };
    html! {
        @if rows > FIRST_ROWS && !shows_all(cx) {
            p.rest { a href={ (page) (separator) "all=1#" (id) } { "Show all " (number(rows as u64)) } }
        }
    }
}

/// Renders hidden form fields.
pub(crate) fn hidden<'a>(pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> Html {
    html! {
        @for (name, value) in pairs { input type="hidden" name=(name) value=(value); }
    }
}

/// The name of the field that identifies a rendered form.
pub(crate) const SUBMISSION_FIELD: &str = "submission";

/// Renders the hidden field that makes the form of an action run only once.
pub(crate) fn submission() -> Html {
    hidden([(SUBMISSION_FIELD, &*MessageId::new().to_string())])
}

/// Renders the input for an action's reason, with `problem` as its validation error.
pub(crate) fn reason_field(value: &str, is_required: bool, problem: Option<&str>) -> Html {
    html! {
        label for="reason" {
            "Reason " span.muted { @if is_required { "(kept with the events)" } @else { "(optional, kept with the event)" } }
        }
        input #reason name="reason" value=(value) maxlength="2000" autocomplete="off" autofocus[problem.is_some()]
            required[is_required] aria-invalid=[problem.map(|_| "true")] aria-describedby=[problem.map(|_| "problem")];
        @if let Some(problem) = problem { p #problem.problem { (problem) } }
    }
}
