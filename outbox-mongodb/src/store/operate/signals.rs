//! Counts the rows by event and state.

use super::blocked;
use crate::{
    db::{Db, Name, Result, Time},
    rows::{
        Fields, Reader, Stored, by_ids, date, first_of_keys, first_rows, live_queues, of_messages, queue_of,
        queued_event, read, unresolved,
    },
    setup::index,
    store::{history, leases::add_renewals},
};
use mongodb::bson::{Document, doc};
use outbox_core::{
    ErrorClass, EventName, Status,
    operate::{BlockedSignals, EventSignals, HandlerFailures, Signals, Throughput},
    spi::{
        Control,
        delivery::Table,
        store_rules::{
            before, count_dead, count_failing, failing_row, is_expired, is_replayed, recent_failures,
        },
    },
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Maximum number of blocked keys that are counted.
const MAX_BLOCKED: usize = 1_000;

/// The number of unclaimed rows that one query reads when searching a queue for its oldest ready row.
const READY_SCAN_ROWS: usize = 100;
/// The maximum number of queries in one search for the oldest ready row of a queue.
const MAX_READY_SCANS: usize = 5;
/// The most ordering keys whose first rows that search reads.
const MAX_READY_KEYS: usize = 2_000;

/// An accumulator for the row counts of each event type.
struct Events<'a> {
    control: &'a Control,
    all: BTreeMap<EventName, EventSignals>,
}

impl Events<'_> {
    fn of(&mut self, event: EventName) -> &mut EventSignals {
        let none = |event: &EventName| {
            EventSignals::empty(event.name.to_string(), event.version, self.control.is_read(event))
        };
        self.all.entry(event).or_insert_with_key(none)
    }
}

/// Collects the outbox's status, counting up to `limit` unfinished rows of each queue.
pub(super) async fn signals(db: &Db, control: Control, limit: u32) -> Result<Signals> {
    let (keys, has_all_keys) = blocked::keys(db, &control, MAX_BLOCKED).await?;
    let now = control.at;
    let mut events = Events { control: &control, all: BTreeMap::new() };
    let mut failing = Vec::new();
    let mut failures = Vec::new();
    let mut has_all = true;
    for table in Table::ALL {
        for queue in live_queues(db, table).await? {
            let Some(event) = queued_event(&queue) else { continue };
            count_queue(db, table, &queue, limit, events.of(event), now).await?;
        }
        count_dead_letters(db, table, &mut events).await?;
        let filter = doc! { "failing_since": { "$exists": true }, "queue": { "$exists": true } };
        let query =
            db.query(Name::Rows(table), filter).index(index::FAILING).limit(EventSignals::MAX_COUNTED);
        let rows = read(query.then(doc! { "$project": { "headers": 0 } }), Fields::WithoutPayload).await?;
        has_all &= rows.len() < EventSignals::MAX_COUNTED as usize;
        for Stored { row, .. } in &rows {
            count_failing(events.of(row.envelope.event_name()), row, now);
            failing.extend(failing_row(row, table, &keys));
        }
        failures.extend(handler_failures(db, table, now).await?);
    }
    failures.sort_by_key(|failures| Reverse(failures.last));
    let events = events.all.into_values().collect();
    let blocked = BlockedSignals::count(&keys, has_all_keys);
    let mut signals = Signals::new(now, events, blocked, control, throughput(db, now).await?);
    signals.failures = HandlerFailures::group(failures);
    signals.find_outages(failing, has_all);
    signals.tables = db.name(Name::Rows(Table::Outbox));
    Ok(signals)
}

/// Builds the aggregation expression that classifies an unfinished row by state. A row classified as
/// `expired` may have a renewed lease.
fn state_expression(now: Time) -> Document {
    let is_later = |field: &str| doc! { "$gt": [field, date(now)] };
    let exists = |field: &str| doc! { "$ne": [{ "$type": field }, "missing"] };
    let branches = [
        (is_later("$lease.until"), "claimed"),
        (exists("$lease"), "expired"),
        (doc! { "$and": [is_later("$available_at"), exists("$error")] }, "retrying"),
        (is_later("$available_at"), "scheduled"),
        (is_later("$turn_at"), "blocked"),
    ];
    doc! { "$switch": { "branches": branches.map(|(case, then)| doc! { "case": case, "then": then }).to_vec(), "default": "ready" } }
}

async fn count_queue(
    db: &Db,
    table: Table,
    queue: &str,
    limit: u32,
    event: &mut EventSignals,
    now: Time,
) -> Result<()> {
    let rows = || db.query(Name::Rows(table), doc! { "queue": queue }).index(index::QUEUE).limit(limit);
    let unavailable = doc! { "$cond": [{ "$eq": ["$error.class", ErrorClass::Unavailable.as_str()] }, "$failing_since", null] };
    let group = doc! {
        "_id": state_expression(now), "rows": { "$sum": 1 }, "oldest": { "$min": "$created_at" }, "unavailable": { "$min": unavailable },
    };
    let mut counted = 0;
    let mut seem_expired = 0;
    let mut has_ready = false;
    for group in rows().then(doc! { "$group": group }).all().await? {
        let group = Reader::new(&group);
        let rows: u64 = group.number("rows").unwrap_or_default();
        counted += rows;
        event.oldest = event.oldest.into_iter().chain(group.time("oldest")).min();
        match group.text("_id").unwrap_or_default().as_str() {
            "claimed" => event.claimed += rows,
            "expired" => seem_expired = rows,
            "scheduled" => event.scheduled += rows,
            "blocked" => event.blocked += rows,
            "retrying" => {
                event.retrying += rows;
                event.ready_since = event.ready_since.into_iter().chain(group.time("unavailable")).min();
            }
            _ => {
                event.ready += rows;
                has_ready = true;
            }
        }
    }
    event.is_complete &= counted < limit.into();
    if seem_expired > 0 {
        let mut leased =
            read(rows().then(doc! { "$match": { "lease.until": { "$lte": date(now) } } }), Fields::State)
                .await?;
        add_renewals(db, table, &mut leased, None).await?;
        let expired =
            (leased.iter().filter(|stored| is_expired(&stored.row, now)).count() as u64).min(seem_expired);
        event.expired += expired;
        event.claimed += seem_expired - expired;
    }
    if has_ready || !event.is_complete {
        event.ready_since = event
            .ready_since
            .into_iter()
            .chain(ready_since(db, table, queue, limit, counted < limit.into(), now).await?)
            .min();
    }
    Ok(())
}

/// Returns the time at which the oldest unclaimed row of a queue became due. Rows that wait behind a claimed
/// row of their key are ignored. If the queue has more than `limit` rows and these are all such, it checks the first rows of some keys instead.
async fn ready_since(
    db: &Db,
    table: Table,
    queue: &str,
    limit: u32,
    is_complete: bool,
    now: Time,
) -> Result<Option<Time>> {
    let mut busy: Vec<String> = Vec::new();
    for _ in 0..MAX_READY_SCANS {
        let filter = doc! { "queue": queue, "turn_at": { "$lte": date(now) }, "lease": { "$exists": false } };
        let query =
            db.query(Name::Rows(table), filter).index(index::QUEUE).sort(doc! { "turn_at": 1, "_id": 1 });
        let query = query.limit(limit).then(doc! { "$match": { "live_key": { "$nin": &busy } } });
        let free = read(query.limit(READY_SCAN_ROWS), Fields::State).await?;
        let keys: BTreeSet<_> = free.iter().filter_map(Stored::key).map(str::to_owned).collect();
        let mut firsts: Vec<_> =
            first_rows(db, table, Vec::from_iter(keys), doc! {}, 1).await?.into_values().flatten().collect();
        add_renewals(db, table, &mut firsts, Some(now)).await?;
        firsts.retain(|first| first.row.lease.is_some() && !is_expired(&first.row, now));
        let is_behind = |stored: &Stored| {
            firsts.iter().any(|first| first.key() == stored.key() && first.id() < stored.id())
        };
        if let Some(stored) = free.iter().find(|stored| !is_behind(stored)) {
            return Ok(Some(stored.row.turn_at));
        }
        busy.extend(firsts.iter().filter_map(Stored::key).map(str::to_owned));
        if free.len() < READY_SCAN_ROWS {
            break;
        }
    }
    if busy.is_empty() || is_complete {
        return Ok(None);
    }
    let firsts = first_of_keys(db, table, "", MAX_READY_KEYS).await?;
    let free = firsts.iter().map(|first| &first.row).filter(|row| row.lease.is_none() && row.turn_at <= now);
    Ok(free.filter(|row| queue_of(&row.envelope.event_name(), true) == queue).map(|row| row.turn_at).min())
}

async fn count_dead_letters(db: &Db, table: Table, events: &mut Events<'_>) -> Result<()> {
    let query = unresolved(db, table, doc! {}).limit(EventSignals::MAX_COUNTED);
    let dead = read(query.then(doc! { "$project": { "headers": 0 } }), Fields::WithoutPayload).await?;
    let mut replays =
        of_messages(db, table, dead.iter().map(|dead| dead.row.envelope.message_id).collect()).await?;
    replays.retain(|copy| copy.row.replay > 0);
    for Stored { row, .. } in
        dead.iter().filter(|dead| !is_replayed(&dead.row, &Stored::copies(&replays, &dead.row)))
    {
        count_dead(events.of(row.envelope.event_name()), row);
    }
    Ok(())
}

async fn handler_failures(db: &Db, table: Table, now: Time) -> Result<Vec<HandlerFailures>> {
    let recent = doc! {
        "failed_at": { "$gt": date(before(now, HandlerFailures::RECENT)) },
        "handler": { "$ne": null },
        "class": { "$ne": "unavailable" },
    };
    let query = db.query(Name::Attempts(table), recent).index(index::TIME).sort(doc! { "failed_at": -1 });
    let entries = history::read(query.limit(HandlerFailures::MAX_READ)).await?;
    let rows =
        by_ids(db, table, entries.iter().map(|entry| entry.id).collect(), doc! {}, Fields::State).await?;
    let rows: BTreeMap<_, _> = rows.iter().map(|stored| (stored.id(), &stored.row)).collect();
    Ok(recent_failures(&entries, |id| rows.get(&id).copied(), now))
}

async fn throughput(db: &Db, now: Time) -> Result<Throughput> {
    let since = |time: Time| {
        let filter = doc! { "finished_at": { "$gt": date(time) }, "status": Status::Dispatched.as_str() };
        db.query(Name::Rows(Table::Outbox), filter).index(index::FINISHED).sort(doc! { "finished_at": -1 })
    };
    let last_minute =
        since(before(now, Duration::from_mins(1))).limit(EventSignals::MAX_COUNTED).count().await?;
    let last = read(since(Time::default()).limit(1), Fields::State)
        .await?
        .pop()
        .and_then(|stored| stored.row.finished_at);
    Ok(Throughput { last_minute, last })
}
