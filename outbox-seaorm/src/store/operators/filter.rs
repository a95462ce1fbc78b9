//! Translates the filter of a listing into SQL conditions on the row `o`.

use crate::{
    sql::template::{Param, Params},
    store::SeaOrmStore,
};
use chrono::{DateTime, Utc};
use outbox_core::{
    EventName,
    operate::{HeaderFilter, ListFilter, StateFilter, WaitsFor},
    spi::{Ended, ErrorFilter, ErrorScope, delivery::Table, store_rules::before},
};
use sea_orm::Value;
use std::collections::BTreeMap;
use uuid::Uuid;

/// A template with its values.
pub(super) type Condition = (&'static str, Params);

pub(super) const UNRESOLVED: &str = "{unresolved o}";

/// Returns the SQL condition for a filter that selects unfinished rows by what they wait for, or `None` for other
/// filters. The conditions match the counts in `Signals`.
pub(super) fn waiting_condition(state: StateFilter) -> Option<&'static str> {
    Some(match state {
        StateFilter::Waiting => {
            "o.finished_at IS NULL AND o.lease_token IS NULL AND (o.available_at <= :now OR o.error_class IS NULL)"
        }
        StateFilter::Ready => {
            "o.finished_at IS NULL AND o.lease_token IS NULL AND o.available_at <= :now AND o.turn_at <= :now"
        }
        StateFilter::Blocked => {
            "o.finished_at IS NULL AND o.lease_token IS NULL AND o.available_at <= :now AND o.turn_at > :now"
        }
        StateFilter::Retrying => {
            "o.finished_at IS NULL AND o.lease_token IS NULL AND o.available_at > :now AND o.error_class IS NOT NULL"
        }
        StateFilter::Scheduled => {
            "o.finished_at IS NULL AND o.lease_token IS NULL AND o.available_at > :now AND o.error_class IS NULL"
        }
        StateFilter::Backlog => {
            "o.finished_at IS NULL AND (o.lease_token IS NOT NULL OR o.available_at <= :now OR o.error_class IS NOT NULL)"
        }
        StateFilter::Expired => "o.finished_at IS NULL AND o.lease_expires_at <= :now",
        _ => return None,
    })
}

/// Returns the conditions that select the rows of a filter, in the table of `store`.
pub(super) fn of_filter(store: &SeaOrmStore, filter: &ListFilter, at: DateTime<Utc>) -> Vec<Condition> {
    let none = Params::default;
    let mut all = Vec::new();
    all.extend(of_state(store, filter.state, at));
    all.extend(filter.failed.then(|| ("o.error_class IS NOT NULL", none())));
    all.extend(filter.only_replays.then(|| ("o.replay > 0", none())));
    let class = filter.class.map(|class| class.as_str().to_owned());
    let not_class = filter.not_class.map(|class| class.as_str().to_owned());
    // The key of a delivery begins with 18 characters for its handler.
    let key = if store.names.table == Table::Outbox {
        "{is_value o.ordering_key}"
    } else {
        "{is_value substr(o.ordering_key, 19)}"
    };
    for (condition, value) in [
        ("{event_of o.event_type} = :v", &filter.event_type),
        ("{contains o.last_error}", &filter.error),
        ("o.error_class = :v", &class),
        ("COALESCE(o.error_class, '') <> :v", &not_class),
        (key, &filter.ordering_key),
        ("o.aggregate_type = :v", &filter.aggregate_type),
        ("{is_value o.aggregate_id}", &filter.aggregate_id),
        ("o.claimed_by = :v", &filter.claimed_by),
    ] {
        // No column contains NUL, and PostgreSQL rejects a comparison with it.
        let compared = |value: &str| (condition, none().with("v", value));
        let condition = |value: &str| if value.contains('\0') { ("1 = 0", none()) } else { compared(value) };
        all.extend(value.as_deref().map(condition));
    }
    if let Some(version) = filter.event_version {
        all.push(("o.event_version = :v", none().with("v", i32::from(version))));
    }
    if let Some(handler) = &filter.handler {
        all.push(of_handler(store, handler, &filter.handler_events));
        all.extend((store.names.table == Table::Outbox).then(|| is_left_for(handler)));
    }
    if !filter.aggregate_ids.is_empty() {
        let ids = filter.aggregate_ids.iter().map(|id| id.as_str().into()).collect();
        all.push(("o.aggregate_id IN (:v)", none().with("v", Param::Values(ids))));
    }
    all.extend(filter.waits_for.iter().map(|wanted| waits_for(store, wanted)));
    all.extend(filter.errors.has_conditions().then(|| may_have_error(store.names.table, &filter.errors)));
    all.extend(filter.header.as_ref().map(has_header));
    all.extend(filter.similar_header.as_ref().map(has_similar_header));
    all.extend(filter.correlation_id.as_deref().map(has_correlation_id));
    if let Some(id) = filter.message_id {
        all.push(("o.message_id = :v", none().with("v", id.as_uuid())));
    }
    let ago = |age| store.dialect.time(before(at, age));
    for (condition, age) in [
        ("o.created_at < :v", filter.older_than),
        ("o.created_at > :v", filter.newer_than),
        ("o.failing_since <= :v", filter.failing_for),
    ] {
        all.extend(age.map(|age| (condition, none().with("v", ago(age)))));
    }
    let ended = |time| none().with("v", store.dialect.time(time));
    all.extend(filter.dead_before.map(|then| ("o.status = 'dead' AND o.finished_at < :v", ended(then))));
    all.extend(filter.dead_since.map(|then| ("o.status = 'dead' AND o.finished_at >= :v", ended(then))));
    all.extend(filter.finished_since.map(|then| ("o.finished_at >= :v", ended(then))));
    all
}

fn of_state(store: &SeaOrmStore, state: StateFilter, at: DateTime<Utc>) -> impl Iterator<Item = Condition> {
    let none = Params::default;
    let condition = match state {
        StateFilter::Live => Some(("o.finished_at IS NULL", none())),
        StateFilter::Status(status) => Some(("o.status = :status", none().with("status", status.as_str()))),
        StateFilter::Unresolved | StateFilter::Replayable => Some((UNRESOLVED, none())),
        StateFilter::Skipped => {
            Some(("o.resolved_at IS NOT NULL AND o.operated_by IS NOT NULL AND o.status = 'dead'", none()))
        }
        _ => waiting_condition(state).map(|waits| (waits, none().with("now", store.dialect.time(at)))),
    };
    // With `IS NULL`, PostgreSQL expects that hardly a row passes. It then sorts all dead letters to find the first few.
    let has_no_replay = "COALESCE((SELECT{by_message r} 1 FROM {outbox} AS r WHERE {open_replay o}), 0) <> 1";
    condition.into_iter().chain((state == StateFilter::Replayable).then(|| (has_no_replay, none())))
}

/// Selects the rows that can match an [`ErrorFilter`]. With scalar subqueries, no planner reads the whole history.
fn may_have_error(table: Table, filter: &ErrorFilter) -> Condition {
    let value = |value: &str| Params::default().with("v", value);
    let matching = |has_class, has_word| {
        let class = filter.class.map(|class| (has_class, value(class.as_str())));
        let words = filter.words().into_iter().map(|word| (has_word, value(word)));
        Param::All([("1 = 1", Params::default())].into_iter().chain(class).chain(words).collect())
    };
    let params = Params::default()
        .with("in_row", matching("o.error_class = :v", "{contains o.last_error}"))
        .with("in_history", matching("a.error_class = :v", "{contains a.error}"));
    match (&filter.scope, table) {
        (ErrorScope::Row, _) | (_, Table::Deliveries) => ("o.error_class IS NOT NULL AND :in_row", params),
        (ErrorScope::Any, _) => (
            "o.error_class IS NOT NULL AND ((:in_row)
                OR (SELECT COUNT(*) FROM {attempts} AS a WHERE a.outbox_id = o.id AND :in_history) > 0)",
            params,
        ),
        (ErrorScope::Handler(handler), _) => (
            "o.error_class IS NOT NULL AND ((o.error_class IN (:classes) AND :in_row) OR COALESCE(
                (SELECT SUM(CASE WHEN :in_history THEN 1 ELSE 0 END) FROM {attempts} AS a
                  WHERE a.outbox_id = o.id AND a.handler_id = :handler),
                CASE WHEN :in_row THEN 1 ELSE 0 END) > 0)",
            params.with("handler", handler.replace('\0', "")).with(
                "classes",
                Param::Values(ErrorFilter::ROW_CLASSES.map(|class| class.as_str().into()).into()),
            ),
        ),
    }
}

fn waits_for(store: &SeaOrmStore, wanted: &WaitsFor) -> Condition {
    match wanted.mark() {
        Some(mark) if !mark.contains('\0') => {
            ("{tenant_mark o.last_error} = :v", Params::default().with("v", mark))
        }
        _ => of_handler(store, &wanted.handler, &wanted.events),
    }
}

/// Selects the deliveries of a handler, or in the outbox the rows of its `events`.
fn of_handler(store: &SeaOrmStore, handler: &str, events: &[EventName]) -> Condition {
    let params = Params::default();
    match store.names.table {
        _ if handler.contains('\0') => ("1 = 0", params),
        Table::Deliveries => {
            let [first, last] = Ended::all_of(handler).names;
            (
                "o.event_type >= :first AND o.event_type <= :last",
                params.with("first", first).with("last", last),
            )
        }
        Table::Outbox if events.is_empty() => ("1 = 0", params),
        Table::Outbox => {
            let mut names: BTreeMap<u16, Vec<Value>> = BTreeMap::new();
            for event in events {
                names.entry(event.version).or_default().push((&*event.name).into());
            }
            let of_version = |(version, names): (u16, Vec<Value>)| {
                Params::default().with("version", i32::from(version)).with("names", Param::Values(names))
            };
            let each = "(o.event_version = :version AND o.event_type IN (:names))";
            (
                "TRUE IN (:each)",
                params.with("each", Param::Each(each, names.into_iter().map(of_version).collect())),
            )
        }
    }
}

/// Selects the rows that aren't dispatched, and don't list the handler as done. Databases differ in the spaces of JSON.
fn is_left_for(handler: &str) -> Condition {
    let done = format!("%\"{}\":\"done\"%", handler.replace('\0', ""));
    let condition =
        "o.status <> 'dispatched' AND replace(COALESCE({text o.handler_progress}, ''), ' ', '') NOT LIKE :v";
    (condition, Params::default().with("v", done))
}

/// Returns the SQL condition that a row has this header. The condition never evaluates to NULL.
pub(super) fn has_header(header: &HeaderFilter) -> Condition {
    if header.as_str().contains('\0') {
        return ("1 = 0", Params::default());
    }
    let name = header.name();
    let value = header.value();
    let object = serde_json::json!({ name: value }).to_string();
    ("{has_header headers}", Params::default().with("name", name).with("value", value).with("object", object))
}

/// Selects the rows that have the letters and digits of this header in the text of their JSON. One pattern covers all spellings,
/// whereas each comparison of a header parses the JSON again.
fn has_similar_header(header: &HeaderFilter) -> Condition {
    let pattern = |text: &str| text.replace(|c: char| !c.is_alphanumeric(), "%");
    let pattern = format!("%{}:{},%", pattern(header.name()), pattern(header.value()));
    let condition = r#"(:exact OR
        lower(replace(replace(replace(replace({text o.headers}, ' ', ''), '-', ''), '"', ''), '}', ',')) LIKE lower(:v))"#;
    (condition, Params::default().with("exact", Param::All(vec![has_header(header)])).with("v", pattern))
}

/// Returns the SQL condition that a row has this correlation id. It also matches the message id, because the first
/// message of a chain may have no correlation id.
fn has_correlation_id(id: &str) -> Condition {
    let params = Params::default().with("v", id);
    match id.parse::<Uuid>() {
        Ok(first) => ("(o.correlation_id = :v OR o.message_id = :first)", params.with("first", first)),
        Err(_) if id.contains('\0') => ("1 = 0", Params::default()),
        Err(_) => ("o.correlation_id = :v", params),
    }
}
