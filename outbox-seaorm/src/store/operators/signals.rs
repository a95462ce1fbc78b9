//! Counts the rows of the outbox by event and state.

use super::outages::failing_rows;
use crate::{
    sql::template::{Param, Params},
    store::{
        SeaOrmStore,
        claiming::blocked::{self, KeyScan},
        clock::clock,
        control::tables,
        convert::{count, event_name, store_error},
    },
};
use chrono::{DateTime, TimeDelta, Utc};
use outbox_core::{
    ErrorClass, EventName, OutboxStore, StoreError,
    operate::{BlockedSchedule, BlockedSignals, EventSignals, HandlerFailures, Signals, Throughput},
    spi::Control,
};
use sea_orm::{DbErr, QueryResult};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// Maximum number of blocked ordering keys that the outbox's status report counts.
const MAX_BLOCKED: usize = 1_000;
/// Maximum number of event types in one query. SQLite allows at most 500 terms in a UNION.
const EVENTS_PER_QUERY: usize = 100;

type ByEvent = BTreeMap<(String, u16), EventSignals>;

pub(crate) async fn signals(store: &SeaOrmStore, limit: u32) -> Result<Signals, StoreError> {
    let failed = |error| store_error("read the signals", error);
    let at = clock(store).await.map_err(failed)?;
    let control = store.control().await?;
    let mut failing = Vec::new();
    let mut has_all = true;
    let found: Result<_, DbErr> = async {
        let KeyScan { keys, is_complete, ready } =
            blocked::scan_both_tables(store, &control, MAX_BLOCKED, at).await?;
        let mut events = ByEvent::new();
        let mut failed = Vec::new();
        for table in tables(&control) {
            let store = store.of(table);
            events.append(&mut live_events(&store, &control, at, limit).await?);
            add_dead_letters(&store, &control, &mut events).await?;
            add_failing(&store, &control, at, &mut events).await?;
            failed.append(&mut failures(&store, at).await?);
            let (rows, is_table_complete) = failing_rows(&store, &keys).await?;
            failing.extend(rows);
            has_all &= is_table_complete;
        }
        // These rows can be behind more rows of busy keys than the count of their event has read.
        for (event, due) in ready {
            if let Some(signals) = events.get_mut(&(event.name.to_string(), event.version)) {
                signals.ready_since = signals.ready_since.into_iter().chain([due]).min();
            }
        }
        failed.sort_by_key(|failures| Reverse(failures.last));
        let blocked = BlockedSignals::count(&keys, is_complete);
        Ok((events, blocked, throughput(store, at).await?, HandlerFailures::group(failed)))
    }
    .await;
    let (events, blocked, throughput, failures) = found.map_err(failed)?;
    let schedules = BlockedSchedule::find(store, &control).await?;
    let mut signals = Signals::new(at, events.into_values().collect(), blocked, control, throughput);
    signals.blocked_schedules = schedules;
    signals.failures = failures;
    signals.find_outages(failing, has_all);
    signals.tables = store.names.names().outbox_table();
    Ok(signals)
}

/// Counts the unfinished rows of one event type by state. `unordered` and `ordered` are the due times of the oldest
/// unclaimed rows, ignoring rows behind a claimed row of their key. The search for `ordered` ends after `:limit` such rows.
const EVENT: &str = "SELECT {bigint :n} AS n,
        COUNT(CASE WHEN waits = 'ready' THEN 1 END) AS ready, COUNT(CASE WHEN waits = 'blocked' THEN 1 END) AS blocked,
        COUNT(CASE WHEN waits = 'retrying' THEN 1 END) AS retrying, COUNT(CASE WHEN waits = 'scheduled' THEN 1 END) AS scheduled,
        COUNT(CASE WHEN waits = 'claimed' THEN 1 END) AS claimed, COUNT(CASE WHEN waits = 'expired' THEN 1 END) AS expired,
        MIN(created_at) AS oldest,
        MIN(CASE WHEN waits = 'retrying' AND error_class = 'unavailable' THEN failing_since END) AS unavailable,
        (SELECT turn_at FROM {outbox} {live_index}
          WHERE finished_at IS NULL AND event_type = :event_type AND event_version = :event_version
            AND ordered = 0 AND lease_token IS NULL
          ORDER BY turn_at, id LIMIT 1) AS unordered,
        (SELECT CASE WHEN :claimed_before IS NULL THEN o.turn_at END AS due FROM {outbox} AS o {live_index}
          WHERE o.finished_at IS NULL AND o.event_type = :event_type AND o.event_version = :event_version
            AND o.ordered = 1 AND o.lease_token IS NULL AND o.turn_at <= :now AND (:claimed_before IS NULL OR o.id = (
                SELECT id FROM {outbox} {live_index}
                 WHERE finished_at IS NULL AND event_type = :event_type AND event_version = :event_version AND ordered = 1
                   AND lease_token IS NULL AND turn_at <= :now
                 ORDER BY turn_at, id LIMIT 1 OFFSET :limit))
          ORDER BY o.turn_at, o.id LIMIT 1) AS ordered
      FROM (SELECT created_at, error_class, failing_since, CASE
                WHEN lease_expires_at <= :now THEN 'expired'
                WHEN lease_token IS NOT NULL THEN 'claimed'
                WHEN available_at > :now AND error_class IS NOT NULL THEN 'retrying'
                WHEN available_at > :now THEN 'scheduled'
                WHEN turn_at > :now THEN 'blocked'
                ELSE 'ready' END AS waits
              FROM {outbox} {live_index}
             WHERE finished_at IS NULL AND event_type = :event_type AND event_version = :event_version
             ORDER BY ordered, turn_at, id LIMIT :limit) AS counted";

/// Selects a claimed row before the row `o` in its key. With `NOT EXISTS`, PostgreSQL would scan the whole table.
const CLAIMED_BEFORE: &str = "(SELECT id FROM {outbox} {live_key_index}
     WHERE finished_at IS NULL AND replay = 0 AND {same_key o.ordering_key} AND id < o.id AND lease_expires_at > :now
     ORDER BY ordering_key, id LIMIT 1)";

/// Counts dead letters that still need an operator's attention and haven't been replayed.
const DEAD_LETTERS: &str =
    "SELECT event_type, event_version, error_class, progress, COUNT(*) AS n, MIN(finished_at) AS since,
        MAX(finished_at) AS latest
      FROM (SELECT d.event_type, d.event_version, d.error_class, d.finished_at, {text d.handler_progress} AS progress
              FROM {outbox} AS d
             WHERE {unresolved d} AND (SELECT{by_message r} 1 FROM {outbox} AS r WHERE {open_replay d}) IS NULL
             ORDER BY d.ordering_key, d.id LIMIT :limit) AS dead
     GROUP BY event_type, event_version, error_class, progress";

/// Counts the rows of each event type that have been failing since `:before` or earlier.
const FAILING: &str = "SELECT event_type, event_version, COUNT(*) AS n, MIN(failing_since) AS since
      FROM (SELECT f.event_type, f.event_version, f.failing_since
              FROM {outbox} AS f WHERE {failing f} AND f.failing_since <= :before{by_failing_index f}
             LIMIT :limit) AS failing
     GROUP BY event_type, event_version";

/// Counts the rows that were dispatched after `:since`, up to `:limit`.
const DISPATCHED: &str = "SELECT COUNT(*) AS n, MAX(finished_at) AS latest
      FROM (SELECT finished_at FROM {outbox}
             WHERE finished_at > :since AND status = 'dispatched'
             ORDER BY finished_at DESC
             LIMIT :limit) AS recent";

/// Selects the latest failures of handlers, for events that are still unfinished. The subqueries force lookups by id:
/// if the statistics show no unfinished rows, PostgreSQL would begin a join with a scan for them.
const FAILURES: &str =
    "SELECT a.handler_id, a.outbox_id, a.error_class, a.error, a.first_failed_at, a.failed_at,
        (SELECT {event_of o.event_type} FROM {outbox} AS o WHERE o.id = a.outbox_id) AS event_type,
        (SELECT o.event_version FROM {outbox} AS o WHERE o.id = a.outbox_id) AS event_version
      FROM (SELECT outbox_id, handler_id, error_class, error, first_failed_at, failed_at
              FROM {attempts}
             WHERE failed_at > :since AND handler_id IS NOT NULL AND error_class <> 'unavailable'
             ORDER BY failed_at DESC
             LIMIT :limit) AS a
     WHERE (SELECT o.status FROM {outbox} AS o WHERE o.id = a.outbox_id) IN ('pending', 'claimed')
     ORDER BY a.failed_at DESC";

/// Returns the number of rows dispatched in the last minute, and the time of the last dispatch. The index of finished
/// rows keeps this cheap in a large table.
async fn throughput(store: &SeaOrmStore, at: DateTime<Utc>) -> Result<Throughput, DbErr> {
    let minute = Params::default()
        .with("since", store.dialect.time(at - TimeDelta::minutes(1)))
        .with("limit", i64::from(EventSignals::MAX_COUNTED));
    let ever = Params::default().with("since", store.dialect.time(DateTime::UNIX_EPOCH)).with("limit", 1_i64);
    let mut found = Throughput::default();
    if let Some(row) = store.search(DISPATCHED, &minute).await?.first() {
        found = Throughput { last_minute: count(row, "n")?, last: row.try_get("", "latest")? };
    }
    if found.last.is_none()
        && let Some(row) = store.search(DISPATCHED, &ever).await?.first()
    {
        found.last = row.try_get("", "latest")?;
    }
    Ok(found)
}

async fn failures(store: &SeaOrmStore, at: DateTime<Utc>) -> Result<Vec<HandlerFailures>, DbErr> {
    let since = store.dialect.time(at - HandlerFailures::RECENT);
    let params = Params::default().with("since", since).with("limit", i64::from(HandlerFailures::MAX_READ));
    let mut failures = Vec::new();
    let mut known = BTreeSet::new();
    for row in store.search(FAILURES, &params).await? {
        let class: String = row.try_get("", "error_class")?;
        let handler: String = row.try_get("", "handler_id")?;
        // An event can have failed with several errors.
        let is_new = known.insert((row.try_get::<i64>("", "outbox_id")?, handler.clone()));
        failures.push(HandlerFailures {
            handler,
            events: u64::from(is_new),
            event: event_name(&row)?,
            // Unknown classes come from a newer version.
            class: class.parse().unwrap_or(ErrorClass::Transient),
            error: row.try_get("", "error")?,
            since: row.try_get("", "first_failed_at")?,
            last: row.try_get("", "failed_at")?,
        });
    }
    Ok(failures)
}

/// Returns the next sorted page of event names and versions that have unfinished rows. Pass an empty name as `last` for
/// the first page.
async fn next_events(store: &SeaOrmStore, last: &(String, u16)) -> Result<Vec<(String, u16)>, DbErr> {
    let params = Params::default()
        .with("event_type", last.0.as_str())
        .with("event_version", i32::from(last.1))
        .with("limit", i64::try_from(EVENTS_PER_QUERY).unwrap_or(i64::MAX));
    store.search(store.dialect.walk_events, &params).await?.iter().map(event_of).collect()
}

pub(in crate::store) async fn unfinished_events(store: &SeaOrmStore) -> Result<BTreeSet<EventName>, DbErr> {
    let mut all = BTreeSet::new();
    let mut last = (String::new(), 0_u16);
    loop {
        let events = next_events(store, &last).await?;
        let Some(next) = events.last() else { return Ok(all) };
        last = next.clone();
        all.extend(events.into_iter().map(|(name, version)| EventName::stored(name, version)));
    }
}

async fn live_events(
    store: &SeaOrmStore,
    control: &Control,
    at: DateTime<Utc>,
    limit: u32,
) -> Result<ByEvent, DbErr> {
    let mut all = ByEvent::new();
    let mut last = (String::new(), 0_u16);
    loop {
        let events = next_events(store, &last).await?;
        let Some(next) = events.last() else { return Ok(all) };
        last = next.clone();
        count_events(store, control, at, limit, events, &mut all).await?;
    }
}

async fn count_events(
    store: &SeaOrmStore,
    control: &Control,
    at: DateTime<Utc>,
    limit: u32,
    events: Vec<(String, u16)>,
    all: &mut ByEvent,
) -> Result<(), DbErr> {
    let params = |(n, (name, version)): (usize, &(String, u16))| {
        let params = store.dialect.at(Some(at)).with("n", i64::try_from(n).unwrap_or(i64::MAX));
        params
            .with("claimed_before", Param::Each(CLAIMED_BEFORE, vec![store.dialect.at(Some(at))]))
            .with("event_type", name.as_str())
            .with("event_version", i32::from(*version))
            .with("limit", i64::from(limit))
    };
    let each = events.iter().enumerate().map(params).collect();
    let params = Params::default().with("events", Param::Union(EVENT, each));
    for row in store.search(":events", &params).await? {
        let n = usize::try_from(count(&row, "n")?).unwrap_or(usize::MAX);
        if let Some(event) = events.get(n) {
            let mut signals = event_signals(&row, control, event, at)?;
            signals.is_complete = signals.unfinished() < u64::from(limit);
            all.insert(event.clone(), signals);
        }
    }
    Ok(())
}

fn event_signals(
    row: &QueryResult,
    control: &Control,
    event: &(String, u16),
    at: DateTime<Utc>,
) -> Result<EventSignals, DbErr> {
    let mut signals = empty_signals(control, event);
    for (name, counted) in [
        ("ready", &mut signals.ready),
        ("blocked", &mut signals.blocked),
        ("retrying", &mut signals.retrying),
        ("scheduled", &mut signals.scheduled),
        ("claimed", &mut signals.claimed),
        ("expired", &mut signals.expired),
    ] {
        *counted = count(row, name)?;
    }
    signals.oldest = row.try_get("", "oldest")?;
    let first: [Option<DateTime<Utc>>; 3] =
        [row.try_get("", "unordered")?, row.try_get("", "ordered")?, row.try_get("", "unavailable")?];
    signals.ready_since = first.into_iter().flatten().filter(|due| *due <= at).min();
    Ok(signals)
}

async fn add_dead_letters(store: &SeaOrmStore, control: &Control, all: &mut ByEvent) -> Result<(), DbErr> {
    let params = store.dialect.at(None).with("limit", i64::from(EventSignals::MAX_COUNTED));
    for row in store.search(DEAD_LETTERS, &params).await? {
        let event = event_of(&row)?;
        let signals = all.entry(event.clone()).or_insert_with(|| empty_signals(control, &event));
        let class: String = row.try_get("", "error_class")?;
        // Unknown classes come from a newer version.
        let class = class.parse().unwrap_or(ErrorClass::Unreadable);
        let progress: Option<String> = row.try_get("", "progress")?;
        let progress = progress.and_then(|json| serde_json::from_str(&json).ok()).unwrap_or_default();
        signals.add_dead(class, &progress, count(&row, "n")?);
        let since: Option<DateTime<Utc>> = row.try_get("", "since")?;
        signals.dead_since = signals.dead_since.into_iter().chain(since).min();
        signals.last_dead = signals.last_dead.max(row.try_get("", "latest")?);
    }
    Ok(())
}

async fn add_failing(
    store: &SeaOrmStore,
    control: &Control,
    at: DateTime<Utc>,
    all: &mut ByEvent,
) -> Result<(), DbErr> {
    let params = store.dialect.at(None).with("limit", i64::from(EventSignals::MAX_COUNTED));
    let params = params.with("before", store.dialect.time(at - EventSignals::FAILING_AFTER));
    for row in store.search(FAILING, &params).await? {
        let event = event_of(&row)?;
        let signals = all.entry(event.clone()).or_insert_with(|| empty_signals(control, &event));
        signals.failing = count(&row, "n")?;
        signals.failing_since = row.try_get("", "since")?;
    }
    Ok(())
}

fn empty_signals(control: &Control, (name, version): &(String, u16)) -> EventSignals {
    let is_read = control.is_read(&EventName::stored(name.clone(), *version));
    EventSignals::empty(name.clone(), *version, is_read)
}

fn event_of(row: &QueryResult) -> Result<(String, u16), DbErr> {
    let name: String = row.try_get("", "event_type")?;
    let version: i32 = row.try_get("", "event_version")?;
    Ok((name, u16::try_from(version).unwrap_or(u16::MAX)))
}
