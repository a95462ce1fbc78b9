//! Parses the filter of an event list from the query string. Parameters are named like the command line's flags, except
//! that `state` replaces the flags for states.

use crate::{
    failure::Failure,
    params::{Params, link},
    text::counted,
};
use chrono::{DateTime, Utc};
use maud::{Html, html};
use outbox_core::{
    ErrorClass, Status,
    operate::{ListFilter, ListedRow, Signals, StateFilter},
    spi::{TIME_HINT, parse_time, stored_word},
};

/// A handler's id, with the name of the event header that identifies the tenant (customer) for that handler.
pub(crate) struct TenantHeader {
    pub(crate) handler: &'static str,
    pub(crate) header: &'static str,
}

/// The handler id and tenant header of `outbox-webhooks`. Both are stored values, so they never change.
pub(crate) const WEBHOOKS: TenantHeader =
    TenantHeader { handler: "webhooks.send", header: "webhook-endpoint" };

/// A state filter, with its name in URLs and its title in headings.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) name: &'static str,
    pub(crate) title: &'static str,
    filter: StateFilter,
}

const fn state(name: &'static str, title: &'static str, filter: StateFilter) -> State {
    State { name, title, filter }
}

pub(crate) const DEAD: State = state("replayable", "Dead letters", StateFilter::Replayable);

pub(crate) const RETRYING: State = state("retrying", "Retrying", StateFilter::Retrying);

pub(crate) const SKIPPED: State = state("skipped", "Skipped", StateFilter::Skipped);

pub(crate) const UNFINISHED: State = state("unfinished", "Unfinished", StateFilter::Live);

const STATES: [State; 13] = [
    DEAD,
    RETRYING,
    state("waiting", "Waiting", StateFilter::Waiting),
    state("ready", "Ready", StateFilter::Ready),
    state("blocked", "Blocked", StateFilter::Blocked),
    state("scheduled", "Scheduled", StateFilter::Scheduled),
    state("claimed", "Claimed", StateFilter::Status(Status::Claimed)),
    state("expired", "Expired leases", StateFilter::Expired),
    state("backlog", "Backlog", StateFilter::Backlog),
    UNFINISHED,
    state("dispatched", "Dispatched", StateFilter::Status(Status::Dispatched)),
    SKIPPED,
    state("all", "All", StateFilter::Any),
];

/// Returns the state filter of the event list that shows the row. Dead letters that need no more attention, but weren't
/// skipped by an operator, are only in the list of all events.
fn list_of(row: &ListedRow, now: DateTime<Utc>) -> &'static State {
    let name = match row.known_status() {
        Some(Status::Dead) if row.resolved_at.is_none() && row.replayed_as.is_none() => DEAD.name,
        Some(Status::Dead) if row.replayed_as.is_none() && row.operated_by.is_some() => SKIPPED.name,
        Some(Status::Pending) if row.available_at > now && row.error_class.is_some() => "retrying",
        Some(Status::Pending) => "waiting",
        Some(Status::Claimed) => "claimed",
        Some(Status::Dispatched) => "dispatched",
        _ => "all",
    };
    STATES.iter().find(|state| state.name == name).unwrap_or(&DEAD)
}

/// Renders a breadcrumb link to the event list that contains the row.
pub(crate) fn breadcrumb(row: &ListedRow, now: DateTime<Utc>, base: &str) -> Html {
    let state = list_of(row, now);
    let title = if state.name == "all" { "All events" } else { state.title };
    let path = format!("{base}events");
    html! { a href=(link(&path, (state != &DEAD).then_some(("state", state.name)))) { (title) } }
}

/// The names of the filter parameters other than `state`. Text values must match exactly, except `error`.
const FIELDS: [&str; 20] = [
    "event",
    "handler",
    "class",
    "error",
    "cause",
    "failed",
    "key",
    "aggregate",
    "aggregate-id",
    "message",
    "correlation",
    "header",
    "claimed-by",
    "older-than",
    "newer-than",
    "dead-since",
    "failing-for",
    "deliveries",
    "waits-for",
    "tenant",
];

/// Returns the URL of the list of events that a diagnosed problem affects. Only the conditions of `filter` that the
/// diagnostics use are supported.
pub(crate) fn link_of(filter: &ListFilter) -> String {
    let state = STATES.iter().find(|state| state.filter == filter.state).filter(|state| *state != &DEAD);
    let event = filter
        .event_type
        .as_ref()
        .zip(filter.event_version)
        .map(|(name, version)| format!("{name}.v{version}"));
    let failing_for = filter.failing_for.map(|age| format!("{}s", age.as_secs()));
    let waits_for = filter.waits_for.as_ref();
    let fields = [
        ("state", state.map(|state| state.name)),
        ("event", event.as_deref()),
        ("handler", filter.handler.as_deref()),
        ("class", filter.class.map(ErrorClass::as_str)),
        ("failing-for", failing_for.as_deref()),
        ("deliveries", filter.without_deliveries.then_some("no")),
        ("waits-for", waits_for.map(|own| &*own.handler)),
        ("tenant", waits_for.and_then(|own| own.tenant.as_deref())),
    ];
    link("events", fields.into_iter().filter_map(|(name, value)| Some((name, value?))))
}

/// Returns the label and URL of a button that lists the `n` events matching `filter`.
pub(crate) fn show_events(filter: &ListFilter, n: u64, is_complete: bool) -> (String, String) {
    let noun = if filter.state == DEAD.filter { "dead letter" } else { "event" };
    (format!("Show {}", counted(n, is_complete, noun)), link_of(filter))
}

#[derive(Debug)]
pub(crate) struct Filter {
    pub(crate) state: &'static State,
    /// The names and values of the non-empty filter parameters.
    pub(crate) fields: Vec<(&'static str, String)>,
    pub(crate) list: ListFilter,
}

/// A parameter of a filter that can't be used.
pub(crate) struct Mistake {
    /// The name of the parameter, if the filter has such a field.
    pub(crate) field: Option<&'static str>,
    pub(crate) text: String,
}

impl Filter {
    /// Parses the filter from a query string. `others` names additional accepted parameters that aren't conditions.
    pub(crate) fn parse(
        params: &Params,
        others: &[&str],
        signals: &Signals,
        now: DateTime<Utc>,
    ) -> Result<Self, Failure> {
        let (filter, mistake) = Self::parse_for_form(params, others, signals, now);
        mistake.map_or(Ok(filter), |mistake| Err(Failure::bad_request(mistake.text)))
    }

    /// Like [`parse`](Self::parse), but returns the typed values with the first mistake. Such a filter must select no events.
    pub(crate) fn parse_for_form(
        params: &Params,
        others: &[&str],
        signals: &Signals,
        now: DateTime<Utc>,
    ) -> (Self, Option<Mistake>) {
        let wanted = params.get("state").unwrap_or(DEAD.name);
        let state = STATES
            .iter()
            .find(|state| state.name == stored_word(wanted) || state.title.eq_ignore_ascii_case(wanted));
        let state = state.or_else(|| wanted.eq_ignore_ascii_case("dead").then_some(&DEAD));
        let unknown = params.only(&[&["state"], &FIELDS[..], others].concat()).err();
        let unknown = unknown.or_else(|| state.is_none().then(|| invalid("state", wanted)));
        let mut mistake = unknown.map(|failure| Mistake { field: None, text: failure.text });

        let state = state.unwrap_or(&DEAD);
        let mut filter = Self { state, fields: Vec::new(), list: ListFilter::default() };
        filter.list.state = state.filter;
        for (name, value) in FIELDS.into_iter().filter_map(|name| Some((name, params.get(name)?))) {
            let set = filter.set(name, value, params, signals, now);
            // Normalise the value, because links, select boxes and counts compare the stored form.
            let stored = match (name, set, &filter.list.event_type, filter.list.event_version) {
                ("class", Ok(()), ..) => stored_word(value),
                ("event", Ok(()), Some(event), Some(version)) => format!("{event}.v{version}"),
                _ => value.to_owned(),
            };
            filter.fields.push((name, stored));
            if let Err(problem) = set {
                let text = format!("{name} {problem}. Change {value:?}, or clear the filter.");
                mistake.get_or_insert(Mistake { field: Some(name), text });
            }
        }
        filter.list.use_shown_errors();
        (filter, mistake)
    }

    /// Adds a condition. The error completes a sentence that begins with its name.
    fn set(
        &mut self,
        name: &str,
        value: &str,
        params: &Params,
        signals: &Signals,
        now: DateTime<Utc>,
    ) -> Result<(), &'static str> {
        let list = &mut self.list;
        let handler = signals.handlers.iter().find(|handler| handler.name() == value || handler.id == value);
        let handler_id = handler.map_or(value, |handler| &handler.id);
        match name {
            "dead-since" => list.dead_since = Some(parse_time(value, now).ok_or(TIME_HINT)?),
            "deliveries" if value != "no" => return Err("must be no"),
            "deliveries" => list.without_deliveries = true,
            "cause" => list.errors.cause = Some(value.to_owned()),
            "failed" if value != "yes" => return Err("must be yes"),
            "failed" => list.failed = true,
            "aggregate-id" if list.aggregate_id.is_some() => {
                return Err("must be empty if aggregate has an id");
            }
            "aggregate-id" => list.aggregate_id = Some(value.to_owned()),
            "handler" => {
                list.handler_events = handler.map_or_default(|handler| handler.versions.clone());
                list.set(name, handler_id)?;
            }
            "waits-for" => {
                list.waits_for = signals.backlog_filter(handler_id, params.get("tenant")).waits_for;
            }
            "tenant" => params.get("waits-for").map(drop).ok_or("needs waits-for with its handler")?,
            _ => list.set(name, value)?,
        }
        Ok(())
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.fields.iter().find(|(known, _)| *known == name).map(|(_, value)| &**value)
    }

    /// Returns the filter's parameters except `state`, overridden by `others`. An empty value removes a parameter.
    pub(crate) fn with<'a>(&'a self, others: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
        let is_kept = |name: &str| !others.iter().any(|(other, _)| *other == name);
        let own = self.fields.iter().map(|(name, value)| (*name, &**value)).filter(|(name, _)| is_kept(name));
        own.chain(others.iter().copied().filter(|(_, value)| !value.is_empty())).collect()
    }

    /// Returns the URL of the event list for `state`, with this filter's parameters overridden by `others`.
    pub(crate) fn list_link(&self, state: &str, others: &[(&str, &str)]) -> String {
        let state = Some(("state", state)).filter(|(_, state)| *state != DEAD.name);
        link("events", state.into_iter().chain(self.with(others)))
    }

    /// Whether all matches can be skipped in one action. This requires a condition, so that nobody skips everything.
    pub(crate) fn is_skippable(&self) -> bool {
        !self.fields.is_empty() && !matches!(self.state.name, "dispatched" | "skipped" | "all")
    }

    /// Whether the cached outbox status has the number of dead letters that match this filter. It has if the filter
    /// selects only by event type and error class.
    pub(crate) fn is_counted(&self) -> bool {
        self.fields.iter().all(|(name, _)| matches!(*name, "event" | "class"))
    }
}

pub(crate) fn invalid(name: &str, value: &str) -> Failure {
    Failure::bad_request(format!("{value:?} is not a valid {name}. Change or clear the filter."))
}
