//! Signals for monitoring.

use super::{HistoryEntry, MemoryStore, Tables, is_expired};
use crate::{
    event::EventName,
    operate::{
        BlockCause, BlockedKey, BlockedSignals, EventSignals, FailingRows, HandlerFailures, Signals,
        Throughput,
    },
    row::{ErrorClass, OutboxRow, Status},
    store::{
        Control,
        delivery::{Table, event_type_of},
    },
};
use chrono::{DateTime, TimeDelta, Utc};
use std::collections::{BTreeMap, BTreeSet};

impl MemoryStore {
    pub(super) fn snapshot(&self, now: DateTime<Utc>, control: Control) -> Signals {
        let keys = self.all_blocked_keys(&control, now, usize::MAX);
        let blocked = BlockedSignals::count(&keys, true);
        let events =
            Table::ALL.into_iter().flat_map(|table| self.table(table).events(&control, now)).collect();
        let throughput = self.lock().throughput(now);
        let mut signals = Signals::new(now, events, blocked, control, throughput);
        let failures = Table::ALL.into_iter().rev().flat_map(|table| self.table(table).failures(now));
        signals.failures = HandlerFailures::group(failures);
        let failing = Table::ALL.into_iter().flat_map(|table| self.table(table).failing_rows(table, &keys));
        signals.find_outages(failing.collect(), true);
        signals
    }
}

impl Tables {
    fn throughput(&self, now: DateTime<Utc>) -> Throughput {
        let dispatched = self.rows.values().filter(|row| row.status == Status::Dispatched);
        let times: Vec<_> = dispatched.filter_map(|row| row.finished_at).collect();
        let last_minute = times.iter().filter(|at| **at > now - TimeDelta::minutes(1)).count() as u64;
        Throughput { last_minute, last: times.into_iter().max() }
    }

    fn failing_rows(&self, table: Table, keys: &[BlockedKey]) -> Vec<FailingRows> {
        let failing = |row: &OutboxRow| {
            let (class, error) = row.last_error.clone().filter(|_| row.finished_at.is_none())?;
            let is_own = |key: &&BlockedKey| {
                key.head == table.id(row.id) && matches!(key.cause, BlockCause::Backoff { .. })
            };
            let name = event_type_of(&row.envelope.event_type).to_owned();
            Some(FailingRows {
                rows: 1,
                behind: keys.iter().find(is_own).map_or(0, |key| key.followers),
                since: row.failing_since?,
                id: row.id,
                event: EventName::stored(name, row.envelope.event_version),
                is_unavailable: class == ErrorClass::Unavailable,
                error,
            })
        };
        self.rows.values().filter_map(failing).collect()
    }

    fn failures(&self, now: DateTime<Utc>) -> Vec<HandlerFailures> {
        let failure = |entry: &HistoryEntry| {
            let row = self.rows.get(&entry.id).filter(|row| row.finished_at.is_none())?;
            let [since, last] = entry.failed_at;
            let failures = HandlerFailures {
                handler: entry.failed.handler.clone()?,
                events: 1,
                event: EventName::stored(
                    event_type_of(&row.envelope.event_type).to_owned(),
                    row.envelope.event_version,
                ),
                class: entry.failed.class,
                error: entry.failed.error.clone(),
                since,
                last,
            };
            (last > now - HandlerFailures::RECENT).then_some((entry.id, failures))
        };
        let mut failures: Vec<_> = self.history.iter().filter_map(failure).collect();
        failures.sort_by_key(|(_, failures)| std::cmp::Reverse(failures.last));
        // An event can have failed with several errors.
        let mut known = BTreeSet::new();
        HandlerFailures::group(failures.into_iter().map(|(id, failures)| HandlerFailures {
            events: u64::from(known.insert((id, failures.handler.clone()))),
            ..failures
        }))
    }

    fn events(&self, control: &Control, now: DateTime<Utc>) -> Vec<EventSignals> {
        let mut events = BTreeMap::new();
        for row in self.rows.values() {
            let (name, version) = (row.envelope.event_type.to_string(), row.envelope.event_version);
            let is_dead = row.status == Status::Dead && row.resolved_at.is_none();
            let waits_for_operator = is_dead && !self.is_replayed(row);
            if row.finished_at.is_some() && !waits_for_operator {
                continue;
            }
            let none =
                || EventSignals::empty(name.clone(), version, control.is_read(&row.envelope.event_name()));
            let event = events.entry((name.clone(), version)).or_insert_with(none);
            if waits_for_operator {
                let class = row.last_error.as_ref().map(|(class, _)| *class);
                *event.dead.entry(class.unwrap_or(ErrorClass::Unreadable)).or_default() += 1;
                event.dead_since = event.dead_since.into_iter().chain(row.finished_at).min();
                event.last_dead = event.last_dead.max(row.finished_at);
            } else {
                self.count(event, row, now);
            }
        }
        events.into_values().collect()
    }

    fn count(&self, event: &mut EventSignals, row: &OutboxRow, now: DateTime<Utc>) {
        event.oldest = event.oldest.into_iter().chain([row.created_at]).min();
        if let Some(since) = row.failing_since.filter(|since| *since + EventSignals::FAILING_AFTER <= now) {
            event.failing += 1;
            event.failing_since = event.failing_since.into_iter().chain([since]).min();
        }
        let count = match row {
            row if is_expired(row, now) => &mut event.expired,
            row if row.lease.is_some() => &mut event.claimed,
            row if row.available_at > now && row.last_error.is_some() => {
                let is_unavailable = matches!(row.last_error, Some((ErrorClass::Unavailable, _)));
                let since = row.failing_since.filter(|_| is_unavailable);
                event.ready_since = event.ready_since.into_iter().chain(since).min();
                &mut event.retrying
            }
            row if row.available_at > now => &mut event.scheduled,
            row if row.turn_at > now => &mut event.blocked,
            row => {
                let key = row.envelope.ordering_key.as_deref().unwrap_or_default();
                let mut before = self.of_key(key).take_while(|other| other.id < row.id);
                if !before.any(|other| other.lease.is_some() && !is_expired(other, now)) {
                    event.ready_since = event.ready_since.into_iter().chain([row.turn_at]).min();
                }
                &mut event.ready
            }
        };
        *count += 1;
    }
}
