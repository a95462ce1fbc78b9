//! An outbox in memory, for tests. The SQL stores are compared with it.

mod append;
mod catch_up;
mod claim;
mod deliveries;
mod erase;
mod history;
mod inbound;
mod list;
mod mark;
mod operate;
mod ordered;
mod progress;
mod signals;

use crate::{
    clock::test_time,
    consume::Positions,
    event::{EventName, MessageId},
    handler::{Canceller, States},
    origin::Origin,
    raise::ReceiverIds,
    risk::{RiskScope, SetupRisk},
    row::{ErrorClass, OutboxRow, Recovery, RowId, Status},
    store::{
        Announcement, ClaimRequest, Claimed, Control, Effect, EffectChange, HandlerSets, LiveRelay, Mark,
        MarkReport, OutboxStore, Pause, PauseEntry, PermitRequest, Permits, Purge, PurgeReport, PurgeTarget,
        Registry, RegistryUpdate, Renewal, RenewalReport, RetryFailing, RetryReport, ScheduleAdvance,
        ScheduleCursors, Selection, StoreError, UnfinishedRow,
        catch_up::{Job, Step},
        delivery::Table,
    },
    store_rules::{
        HistoryEntry, after, age, before, is_ahead, is_expired, make_due, new_row, retry_early, unfinished,
        waits_until,
    },
    wake::OutboxName,
};
use async_trait::async_trait;
use chrono::{DateTime, Utc};
use parking_lot::{Mutex, MutexGuard};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

/// An outbox in memory. Clones share the rows.
///
/// It uses tokio's clock, so tests can pause it, and follows the clock of a [`TestRelay`](super::TestRelay).
#[derive(Clone, Debug)]
pub struct MemoryStore {
    /// The outbox table, with the handler subscriptions, and the table of per-handler queues. Lock them in this order.
    tables: Arc<[Mutex<Tables>; 2]>,
    started: (DateTime<Utc>, Instant),
}

impl Default for MemoryStore {
    fn default() -> Self {
        Self { tables: Arc::default(), started: (Utc::now(), Instant::now()) }
    }
}

#[derive(Debug, Default)]
struct Tables {
    rows: BTreeMap<RowId, OutboxRow>,
    history: Vec<HistoryEntry>,
    pauses: BTreeMap<Pause, PauseEntry>,
    relays: BTreeMap<String, (LiveRelay, DateTime<Utc>)>,
    /// The recurring events of each relay that was ever announced.
    declared: BTreeMap<String, BTreeSet<String>>,
    relays_version: u64,
    /// The deduplication records of received events, or `None` if they are disabled. They are never purged.
    records: Option<BTreeSet<MessageId>>,
    programs: BTreeMap<String, HandlerSets>,
    registry: Registry,
    queues: BTreeSet<String>,
    /// The stored broker offsets, by subscription name.
    positions: BTreeMap<String, Positions>,
    schedules: ScheduleCursors,
    /// The rate limiter's state, by handler id: the time up to which the handler's call budget is used.
    permits: BTreeMap<String, i64>,
    /// The records of handlers' external effects, by message id and handler id. They aren't purged.
    effects: BTreeMap<(MessageId, String), Effect>,
    /// The unfinished catch-ups (jobs that deliver past events to one handler), by id.
    catch_ups: BTreeMap<String, Job>,
    /// The deletion watermark: rows that were dispatched before this time may have been deleted.
    deleted_until: Option<DateTime<Utc>>,
    last_id: i64,
}

impl MemoryStore {
    fn now(&self) -> DateTime<Utc> {
        test_time().unwrap_or_else(|| self.started.0 + self.started.1.elapsed())
    }

    /// All rows of the outbox, in the order of their ids.
    pub fn rows(&self) -> Vec<OutboxRow> {
        self.lock().rows.values().cloned().collect()
    }

    /// Returns the recorded failed attempts of the rows in the outbox table, in the order in which they first happened.
    pub fn history(&self) -> Vec<HistoryEntry> {
        self.lock().history.clone()
    }

    pub(super) fn waiting(&self, table: Table, after: DateTime<Utc>, limit: usize) -> Vec<OutboxRow> {
        let tables = self.table(table);
        let is_waiting = |row: &&OutboxRow| row.finished_at.is_none() && waits_until(row) > after;
        let mut rows: Vec<_> = tables.rows.values().filter(is_waiting).collect();
        rows.sort_by_key(|row| waits_until(row));
        rows.into_iter().take(limit).cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, Tables> {
        self.table(Table::Outbox)
    }

    fn table(&self, table: Table) -> MutexGuard<'_, Tables> {
        self.tables[table as usize].lock()
    }

    /// Completes a claim's result: sets `relays_version` if rows were claimed, and converts rows of per-handler queues
    /// from their stored form to the form that relays use. The caller must not hold a table lock.
    fn finish_claim(&self, request: &ClaimRequest<'_>, claimed: Claimed) -> Claimed {
        let relays_version = (!claimed.rows.is_empty()).then(|| self.lock().relays_version.to_string());
        Table::of_events(request.routes).claimed(Claimed { relays_version, ..claimed })
    }
}

#[async_trait]
impl OutboxStore for MemoryStore {
    async fn check(&self) -> Result<(), StoreError> {
        Ok(())
    }

    async fn claim(&self, request: &ClaimRequest<'_>) -> Result<Claimed, StoreError> {
        let now = self.now();
        let mut tables = self.table(Table::of_events(request.routes));
        let mut picked = Vec::new();
        for rows in tables.due_by_event(request, now, &|row| row.lease.is_none() && row.crashes == 0) {
            let capacity = (request.limit as usize).saturating_sub(picked.len());
            picked.extend(rows.into_iter().take(capacity.min(request.event_limit as usize)));
        }
        picked.sort_unstable();
        let mut bytes = 0;
        let mut claimed = Claimed { oldest: picked.first().map(|(due, _)| *due), ..Claimed::default() };
        for (_, id) in picked {
            if bytes >= request.max_bytes && bytes > 0 {
                break;
            }
            if let Some(row) = tables.take(id, request, now) {
                bytes += row.envelope.payload.len() as u64;
                claimed.rows.push(row);
            }
        }
        drop(tables);
        Ok(self.finish_claim(request, claimed))
    }

    async fn claim_ordered(
        &self,
        request: &ClaimRequest<'_>,
        recovery: Recovery,
    ) -> Result<Claimed, StoreError> {
        let claimed = self.claim_in_order(request, recovery);
        let report = request.report_on.map(|handlers| self.report(request, handlers, &claimed.rows));
        Ok(self.finish_claim(request, Claimed { report, ..claimed }))
    }

    async fn recover(&self, request: &ClaimRequest<'_>, recovery: Recovery) -> Result<Claimed, StoreError> {
        let now = self.now();
        let mut tables = self.table(Table::of_events(request.routes));
        let mut selection = Selection::new(request, recovery);
        let mut ids = Vec::new();
        for id in tables.rows_to_recover(request, now) {
            let Some(row) = tables.rows.get(&id) else { continue };
            if ids.len() < request.limit as usize && selection.recover(id, row.crashes, row.lease.is_some()) {
                ids.push(id);
            }
        }
        let mut claimed = Claimed::default();
        tables.apply_recovery(&selection, now, &mut claimed);
        claimed.rows = ids.into_iter().filter_map(|id| tables.take(id, request, now)).collect();
        drop(tables);
        Ok(self.finish_claim(request, claimed))
    }

    async fn may_have_due_rows(&self, routes: &[EventName]) -> Result<bool, StoreError> {
        let now = self.now();
        let is_due = |row: &OutboxRow| {
            let is_free = row.finished_at.is_none() && (row.lease.is_none() || is_expired(row, now));
            is_free && row.turn_at <= now && routes.contains(&row.envelope.event_name())
        };
        Ok(Table::ALL.into_iter().any(|table| self.table(table).rows.values().any(is_due)))
    }

    async fn mark(&self, marks: &[Mark]) -> Result<MarkReport, StoreError> {
        let now = self.now();
        let [events, deliveries] = Table::ALL.map(|table| self.write_marks(table, &table.marks(marks), now));
        Ok(MarkReport { marked: events.marked + deliveries.marked, lost: events.lost + deliveries.lost })
    }

    async fn renew(&self, renewal: &Renewal<'_>) -> Result<RenewalReport, StoreError> {
        let now = self.now();
        let mut lost = Vec::new();
        for (id, token) in renewal.rows {
            let mut tables = self.table(Table::of(*id));
            let lease = tables.rows.get_mut(&Table::of(*id).id(*id)).and_then(|row| row.lease.as_mut());
            match lease.filter(|lease| lease.token == *token) {
                Some(lease) => lease.expires_at = after(now, renewal.lease),
                None => lost.push((*id, *token)),
            }
        }
        Ok(RenewalReport { lost, skipped: Vec::new() })
    }

    async fn purge(&self, purge: &Purge) -> Result<PurgeReport, StoreError> {
        let before = before(self.now(), purge.older_than);
        let mut rows = 0;
        let deletes_events = matches!(purge.target, PurgeTarget::Dispatched | PurgeTarget::Resolved);
        for mut tables in Table::ALL.into_iter().map(|table| self.table(table)) {
            if deletes_events && !tables.catch_ups.is_empty() {
                return Ok(PurgeReport { rows: 0, busy: true });
            }
            let limit = purge.limit as usize - rows;
            rows += if purge.target == PurgeTarget::History {
                tables.purge_history(before, limit)
            } else {
                tables.purge_rows(purge.target, before, limit)
            };
        }
        Ok(PurgeReport { rows: rows as u64, busy: false })
    }

    async fn catch_up_step(&self, step: &mut Step) -> Result<(), StoreError> {
        self.run_catch_up_step(step);
        Ok(())
    }

    async fn retry_failing(&self, request: &RetryFailing<'_>) -> Result<RetryReport, StoreError> {
        let now = self.now();
        let mut tables = self.table(Table::of_events(request.events));
        let retried = tables.rows.values_mut().filter_map(|row| retry_early(row, request, now).then_some(()));
        let rows = retried.take(request.limit as usize).count() as u64;
        Ok(RetryReport { rows, is_complete: rows < u64::from(request.limit) })
    }

    async fn announce(&self, announcement: &Announcement<'_>) -> Result<(), StoreError> {
        let until = after(self.now(), announcement.lasts);
        let relay = LiveRelay {
            name: announcement.relay.to_owned(),
            program: announcement.program.to_owned(),
            handlers: announcement.handlers.clone(),
            publications: announcement.publications.iter().map(|id| (*id).to_owned()).collect(),
            proceed: announcement.proceed.iter().map(|name| (*name).to_owned()).collect(),
        };
        let mut tables = self.lock();
        tables.relays_version += u64::from(announcement.is_new);
        if announcement.is_new && !relay.program.is_empty() {
            tables.programs.insert(relay.program.clone(), relay.handlers.clone());
        }
        let schedules = announcement.schedules.iter().map(|name| (*name).to_owned());
        tables.declared.insert(relay.name.clone(), schedules.collect());
        tables.relays.insert(relay.name.clone(), (relay, until));
        Ok(())
    }

    async fn withdraw(&self, relay: &str) -> Result<(), StoreError> {
        self.lock().relays.remove(relay);
        Ok(())
    }

    async fn control(&self) -> Result<Control, StoreError> {
        let now = self.now();
        Ok(self.lock().control(now))
    }

    async fn update_registry(&self, update: &RegistryUpdate<'_>) -> Result<u64, StoreError> {
        Ok(self.change_registry(update))
    }

    async fn open_queue_keys(&self, keys: &BTreeSet<String>) -> Result<BTreeSet<String>, StoreError> {
        Ok(self.open_keys(keys))
    }

    async fn next_handled(
        &self,
        handler: &str,
        rows: &[(String, RowId)],
    ) -> Result<BTreeMap<RowId, RowId>, StoreError> {
        let tables = self.lock();
        let has_had = |row: &&OutboxRow| {
            (row.progress.contains_key(handler) && ReceiverIds::admit(&row.envelope.headers, handler))
                || tables.effects.contains_key(&(row.envelope.message_id, handler.to_owned()))
        };
        let next = |(key, id): &(String, RowId)| {
            let later = tables.of_key(key).filter(|row| row.id > *id);
            Some((*id, later.take_while(|row| row.claims > 0).find(has_had)?.id))
        };
        Ok(rows.iter().filter_map(next).collect())
    }

    async fn take_permits(&self, request: &PermitRequest<'_>) -> Result<Permits, StoreError> {
        let mut tables = self.lock();
        let last = tables.permits.entry(request.handler.to_owned()).or_default();
        let (permits, taken_until) = request.answer(*last, self.now());
        if permits.taken > 0 {
            *last = taken_until;
        }
        Ok(permits)
    }

    async fn clock(&self) -> Result<DateTime<Utc>, StoreError> {
        Ok(self.now())
    }

    async fn change_effect(&self, change: &EffectChange<'_>) -> Result<Option<Effect>, StoreError> {
        let effects = &mut self.lock().effects;
        let key = (change.message_id, change.handler.to_owned());
        if effects.get(&key).map(|effect| effect.token) == change.from {
            effects.remove(&key);
            effects.extend(change.to.map(|effect| (key.clone(), effect.clone())));
        }
        Ok(effects.get(&key).cloned())
    }

    async fn correct_due_times(&self) -> Result<u64, StoreError> {
        let now = self.now();
        let mut corrected = 0;
        for table in Table::ALL {
            for row in self.table(table).rows.values_mut() {
                if is_ahead(row, table, now) {
                    make_due(row, now);
                    corrected += 1;
                }
            }
        }
        Ok(corrected)
    }

    async fn schedule_cursors(&self) -> Result<ScheduleCursors, StoreError> {
        Ok(self.lock().schedules.clone())
    }

    async fn unfinished_rows(&self, messages: &[MessageId]) -> Result<Vec<UnfinishedRow>, StoreError> {
        let mut found = Vec::new();
        for table in Table::ALL {
            let stored = self.table(table);
            let rows = stored
                .rows
                .values()
                .filter(|row| messages.contains(&row.envelope.message_id) && row.finished_at.is_none());
            found.extend(rows.map(|row| unfinished(table, row)));
        }
        Ok(found)
    }

    async fn advance_schedule(&self, advance: &ScheduleAdvance<'_>) -> Result<bool, StoreError> {
        let mut tables = self.lock();
        let is_running =
            |row: &OutboxRow| Some(row.envelope.message_id) == advance.follows && row.finished_at.is_none();
        if tables.schedules.get(advance.name).map(String::as_str) != advance.from
            || tables.rows.values().chain(self.table(Table::Deliveries).rows.values()).any(is_running)
        {
            return Ok(false);
        }
        tables.schedules.insert(advance.name.to_owned(), advance.to.to_owned());
        tables.rows.retain(|_, row| !advance.deletes(row));
        if tables.rows.values().all(|row| row.envelope.message_id != advance.event.message_id) {
            tables.insert(new_row(advance.event.clone(), self.now()));
        }
        Ok(true)
    }

    async fn unfinished_events(&self) -> Result<BTreeSet<EventName>, StoreError> {
        let mut events = BTreeSet::new();
        for tables in Table::ALL.into_iter().map(|table| self.table(table)) {
            let live = tables.rows.values().filter(|row| row.finished_at.is_none());
            events.extend(live.map(|row| row.envelope.event_name()));
        }
        Ok(events)
    }

    async fn age_of(&self, id: RowId) -> Result<Option<Duration>, StoreError> {
        let now = self.now();
        let table = Table::of(id);
        Ok(self.table(table).rows.get(&table.id(id)).map(|row| age(row, id.is_delivery(), now)))
    }

    async fn find(&self, id: MessageId) -> Result<Option<OutboxRow>, StoreError> {
        Ok(self.lock().rows.values().rfind(|row| row.envelope.message_id == id).cloned())
    }

    async fn check_setup(&self) -> Result<(), StoreError> {
        Ok(())
    }

    async fn risks(&self, _: RiskScope) -> Result<Vec<SetupRisk>, StoreError> {
        Ok(Vec::new())
    }

    async fn check_states(&self, _: &States) -> Result<(), StoreError> {
        Ok(())
    }

    fn origin(&self) -> Origin {
        Origin::default()
    }

    fn outbox_name(&self) -> Option<OutboxName> {
        None
    }

    fn canceller(&self) -> Canceller {
        drop
    }

    fn claims_at_once(&self) -> bool {
        false
    }

    fn has_archive(&self) -> bool {
        false
    }
}

impl Tables {
    fn control(&self, now: DateTime<Utc>) -> Control {
        let live = self.relays.values().filter(|(_, until)| *until > now);
        let mut control = Control::default();
        control.pauses = self.pauses.values().cloned().collect();
        control.relays = live.map(|(relay, _)| relay.clone()).collect();
        control.schedules = self.declared.clone();
        control.schedules.retain(|name, _| control.relays.iter().any(|relay| relay.name == *name));
        control.version = self.relays_version.to_string();
        control.at = now;
        control.registry = self.registry.clone();
        control.queues.clone_from(&self.queues);
        control.catch_ups = self.catch_ups.values().cloned().collect();
        control.programs = self.programs.clone();
        control.completed()
    }

    fn purge_rows(&mut self, target: PurgeTarget, before: DateTime<Utc>, limit: usize) -> usize {
        let is_old = |row: &&OutboxRow| match target {
            PurgeTarget::Dispatched => {
                let class = row.last_error.as_ref().map(|(class, _)| *class);
                let is_done = row.status == Status::Dispatched || class == Some(ErrorClass::TooLate);
                is_done && row.finished_at.is_some_and(|at| at < before)
            }
            PurgeTarget::Resolved => {
                let mut copies = self.of_message(&row.envelope);
                row.status == Status::Dead
                    && row.resolved_at.is_some_and(|at| at < before)
                    // A skipped event keeps its message id taken as long as if it had been delivered on time.
                    && (row.claims > 0 || row.available_at < before)
                    && copies.all(|copy| copy.resolved_at.is_some())
            }
            PurgeTarget::History | PurgeTarget::Keys => false,
        };
        let old: Vec<_> = self.rows.values().filter(is_old).map(|row| row.id).take(limit).collect();
        self.rows.retain(|id, _| !old.contains(id));
        if target == PurgeTarget::Dispatched && !old.is_empty() {
            self.deleted_until = self.deleted_until.max(Some(before));
        }
        old.len()
    }
}
