//! Signals for monitoring.

use super::{MemoryStore, Tables};
use crate::{
    operate::{
        BlockedKey, BlockedSignals, EventSignals, HandlerFailures, Signals, Throughput, outages::FailingRows,
    },
    row::{ErrorClass, OutboxRow, Status},
    store::{Control, delivery::Table},
    store_rules::{count_dead, count_failing, failing_row, is_expired, is_unresolved, recent_failures},
};
use chrono::{DateTime, TimeDelta, Utc};
use std::collections::BTreeMap;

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
        self.rows.values().filter_map(|row| failing_row(row, table, keys)).collect()
    }

    fn failures(&self, now: DateTime<Utc>) -> Vec<HandlerFailures> {
        recent_failures(&self.history, |id| self.rows.get(&id), now)
    }

    fn events(&self, control: &Control, now: DateTime<Utc>) -> Vec<EventSignals> {
        let mut events = BTreeMap::new();
        for row in self.rows.values() {
            let name = row.envelope.event_type.to_string();
            let version = row.envelope.event_version;
            let waits_for_operator = is_unresolved(row) && !self.is_replayed(row);
            if row.finished_at.is_some() && !waits_for_operator {
                continue;
            }
            let none =
                || EventSignals::empty(name.clone(), version, control.is_read(&row.envelope.event_name()));
            let event = events.entry((name.clone(), version)).or_insert_with(none);
            if waits_for_operator {
                count_dead(event, row);
            } else {
                self.count(event, row, now);
            }
        }
        events.into_values().collect()
    }

    fn count(&self, event: &mut EventSignals, row: &OutboxRow, now: DateTime<Utc>) {
        event.oldest = event.oldest.into_iter().chain([row.created_at]).min();
        count_failing(event, row, now);
        let count = match row {
            row if is_expired(row, now) => &mut event.expired,
            row if row.lease.is_some() => &mut event.claimed,
            row if row.available_at > now && row.last_error.is_some() => {
                let is_unavailable = matches!(row.last_error, Some((ErrorClass::Unavailable, _)));
                let since = if is_unavailable { row.failing_since } else { None };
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
