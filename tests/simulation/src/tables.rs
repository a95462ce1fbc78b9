//! One set of tables, with virtual time instead of the database's clock.

use crate::{
    database::Database,
    events,
    history::Entry,
    scenario::{Event, Side},
    stage::Stage,
};
use async_trait::async_trait;
use chrono::{DateTime, Utc};
use outbox_core::{
    DueTime, Envelope, EventName, MessageId, OutboxOperator, OutboxRow, OutboxStore, RowId, StoreError,
    StoreErrorKind,
    consume::{InboundStore, PositionChange, Positions},
    operate::{
        BlockedKey, Effect, Erase, ListPage, ListRequest, OperateError, Pause, Purge, PurgeReport, Repair,
        RowDetails, Signals, StateFilter,
    },
    spi::{
        Announcement, Canceller, ClaimRequest, Claimed, Control, EffectChange, LeaseToken, Mark, MarkReport,
        Origin, OutboxName, PermitRequest, Permits, Recovery, RegistryUpdate, Renewal, RenewalReport,
        RetryFailing, RetryReport, ScheduleAdvance, ScheduleCursors, States, UnfinishedRow, catch_up::Step,
    },
    testing::with_clock_at,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

pub(crate) type Answer<T> = Result<T, StoreError>;
pub(crate) type Operated<T> = Result<T, OperateError>;

pub(crate) struct Tables<D> {
    pub(crate) database: Arc<D>,
    pub(crate) stage: Arc<Stage>,
    pub(crate) side: Side,
}

impl<D> Clone for Tables<D> {
    fn clone(&self) -> Self {
        Self { database: self.database.clone(), stage: self.stage.clone(), side: self.side }
    }
}

impl<D: Database> Tables<D> {
    fn now(&self) -> Option<DateTime<Utc>> {
        self.database.epoch().map(|epoch| epoch + self.stage.elapsed())
    }

    async fn complete<T: Send>(&self, call: impl Future<Output = T> + Send) -> T {
        match self.now() {
            Some(now) => self.database.complete(with_clock_at(now, call)).await,
            None => self.database.complete(call).await,
        }
    }

    /// Saves events in one transaction, and gives them the next numbers.
    pub(crate) async fn save(&self, events: &[Event]) {
        let mut envelopes = Vec::new();
        let first = self.stage.state().events.len() + 1;
        for (number, mut event) in (first..).zip(events.iter().copied()) {
            // A real database saves by its own clock. Only a scheduled event can name a virtual time.
            event.expires &= self.now().is_none() || event.delay.is_some();
            let mut envelope = events::envelope(number, event);
            envelope.due = event
                .delay
                .map(|delay| self.now().map_or(DueTime::After(delay), |now| DueTime::At(now + delay)));
            envelopes.push(envelope);
            self.stage.state().events.push(event);
        }
        self.database.complete(self.database.save(&envelopes)).await;
        for number in first..first + events.len() {
            self.stage.record(Entry::Saved(number, self.stage.event(number)));
        }
    }
}

fn no_schedules() -> StoreError {
    StoreError::new(StoreErrorKind::Setup, "the simulation has no recurring events")
}

/// Calls a method of the database's store, at the virtual time.
macro_rules! forward {
    ($tables:ident . $($call:tt)*) => {
        $tables.complete($tables.database.store($tables.side).$($call)*).await
    };
}

#[async_trait]
impl<D: Database> OutboxStore for Tables<D> {
    async fn check(&self) -> Answer<()> {
        forward!(self.check())
    }

    async fn claim(&self, request: &ClaimRequest<'_>) -> Answer<Claimed> {
        forward!(self.claim(request))
    }

    async fn claim_ordered(&self, request: &ClaimRequest<'_>, recovery: Recovery) -> Answer<Claimed> {
        forward!(self.claim_ordered(request, recovery))
    }

    async fn recover(&self, request: &ClaimRequest<'_>, recovery: Recovery) -> Answer<Claimed> {
        forward!(self.recover(request, recovery))
    }

    async fn mark(&self, marks: &[Mark]) -> Answer<MarkReport> {
        forward!(self.mark(marks))
    }

    async fn renew(&self, renewal: &Renewal<'_>) -> Answer<RenewalReport> {
        forward!(self.renew(renewal))
    }

    async fn retry_failing(&self, request: &RetryFailing<'_>) -> Answer<RetryReport> {
        forward!(self.retry_failing(request))
    }

    async fn purge(&self, purge: &Purge) -> Answer<PurgeReport> {
        forward!(self.purge(purge))
    }

    async fn catch_up_step(&self, step: &mut Step) -> Answer<()> {
        step.rows = self.stage.settings.batch_size;
        self.before_step(step).await;
        let before = if step.dry_run { None } else { Some(self.rows(&[StateFilter::Any]).await) };
        forward!(self.catch_up_step(step))?;
        if let Some(before) = before {
            self.record_resumed_tokens(&before).await;
        }
        self.after_step(step).await;
        Ok(())
    }

    async fn announce(&self, announcement: &Announcement<'_>) -> Answer<()> {
        forward!(self.announce(announcement))
    }

    async fn withdraw(&self, relay: &str) -> Answer<()> {
        forward!(self.withdraw(relay))
    }

    async fn control(&self) -> Answer<Control> {
        forward!(self.control())
    }

    async fn update_registry(&self, update: &RegistryUpdate<'_>) -> Answer<u64> {
        forward!(self.update_registry(update))
    }

    async fn open_queue_keys(&self, keys: &BTreeSet<String>) -> Answer<BTreeSet<String>> {
        forward!(self.open_queue_keys(keys))
    }

    async fn next_handled(&self, handler: &str, rows: &[(String, RowId)]) -> Answer<BTreeMap<RowId, RowId>> {
        forward!(self.next_handled(handler, rows))
    }

    async fn take_permits(&self, request: &PermitRequest<'_>) -> Answer<Permits> {
        forward!(self.take_permits(request))
    }

    async fn clock(&self) -> Answer<DateTime<Utc>> {
        forward!(self.clock())
    }

    async fn change_effect(&self, change: &EffectChange<'_>) -> Answer<Option<Effect>> {
        forward!(self.change_effect(change))
    }

    async fn unfinished_events(&self) -> Answer<BTreeSet<EventName>> {
        forward!(self.unfinished_events())
    }

    /// Panics if the answer is no, and a poll finds a row.
    async fn may_have_due_rows(&self, routes: &[EventName]) -> Answer<bool> {
        let may_have_rows = forward!(self.may_have_due_rows(routes))?;
        for routes in routes.chunks(1).filter(|_| !may_have_rows) {
            let request = ClaimRequest {
                claimed_by: "checker",
                token: LeaseToken(MessageId::from_name("checker").as_uuid()),
                lease: Duration::ZERO,
                limit: 1,
                event_limit: 1,
                max_bytes: u64::MAX,
                max_crashes: u32::MAX,
                routes,
                proceed: &[],
                since: None,
                report_on: None,
            };
            let mut found = self.claim(&request).await?;
            found.extend(self.claim_ordered(&request, Recovery::Alone).await?);
            found.extend(self.recover(&request, Recovery::Alone).await?);
            let recovery = Recovery::Beside { slots: 1, single: true };
            found.extend(self.claim_ordered(&request, recovery).await?);
            found.extend(self.recover(&request, recovery).await?);
            assert_eq!(found.rows, [], "the check for due rows has missed them");
        }
        Ok(may_have_rows)
    }

    /// Declined: the checks of a real database use its own clock.
    async fn check_setup(&self) -> Answer<()> {
        Ok(())
    }

    /// Declined: no seed reads the log.
    async fn risks(&self, _: outbox_core::spi::RiskScope) -> Answer<Vec<outbox_core::SetupRisk>> {
        Ok(Vec::new())
    }

    /// Declined: handlers have no pool.
    async fn check_states(&self, _: &States) -> Answer<()> {
        Ok(())
    }

    /// Declined: a history must not depend on the names of tables.
    fn origin(&self) -> Origin {
        Origin::default()
    }

    /// Declined: the simulation wakes all relays.
    fn outbox_name(&self) -> Option<OutboxName> {
        None
    }

    fn canceller(&self) -> Canceller {
        drop
    }

    /// Declined: the scenario decides this, in `FaultyStore`.
    fn claims_at_once(&self) -> bool {
        false
    }

    /// Declined: no seed has an archive.
    fn has_archive(&self) -> bool {
        false
    }

    /// Declined: virtual time is never set back.
    async fn correct_due_times(&self) -> Answer<u64> {
        Ok(0)
    }

    /// Declined: no handler has an age limit.
    async fn age_of(&self, _: RowId) -> Answer<Option<Duration>> {
        Ok(None)
    }

    async fn schedule_cursors(&self) -> Answer<ScheduleCursors> {
        Ok(ScheduleCursors::new())
    }

    async fn advance_schedule(&self, _: &ScheduleAdvance<'_>) -> Answer<bool> {
        Err(no_schedules())
    }

    async fn unfinished_rows(&self, messages: &[MessageId]) -> Answer<Vec<UnfinishedRow>> {
        forward!(self.unfinished_rows(messages))
    }

    async fn find(&self, id: MessageId) -> Answer<Option<OutboxRow>> {
        forward!(self.find(id))
    }
}

#[async_trait]
impl<D: Database> InboundStore for Tables<D> {
    async fn store_received(
        &self,
        name: &str,
        events: &[Envelope],
        change: &PositionChange,
    ) -> Answer<Option<u64>> {
        forward!(self.store_received(name, events, change))
    }

    async fn positions(&self, subscription: &str) -> Answer<Positions> {
        forward!(self.positions(subscription))
    }

    async fn unfinished(&self, limit: u32) -> Answer<u32> {
        forward!(self.unfinished(limit))
    }

    fn keep_records(&self) {
        self.database.store(self.side).keep_records();
    }

    async fn position_names(&self) -> Answer<Vec<String>> {
        forward!(self.position_names())
    }

    async fn has_purged(&self) -> Answer<bool> {
        forward!(self.has_purged())
    }

    async fn max_payload_bytes(&self) -> Answer<usize> {
        forward!(self.max_payload_bytes())
    }

    async fn unfinished_of(&self, stored: &EventName, limit: u32) -> Answer<u32> {
        forward!(self.unfinished_of(stored, limit))
    }
}

/// Commands with several steps aren't forwarded as a whole, so relays work between their steps.
#[async_trait]
impl<D: Database> OutboxOperator for Tables<D> {
    async fn repair_batch(&self, repair: Repair<'_>, ids: &[RowId]) -> Answer<Vec<Operated<RowId>>> {
        forward!(self.repair_batch(repair, ids))
    }

    async fn process_again(&self, id: RowId, by: &str, reason: Option<&str>) -> Operated<RowId> {
        forward!(self.process_again(id, by, reason))
    }

    async fn erase_messages(&self, request: &Erase<'_>, messages: &[MessageId]) -> Answer<u64> {
        forward!(self.erase_messages(request, messages))
    }

    async fn received_events(&self) -> Answer<Option<Box<dyn OutboxOperator>>> {
        forward!(self.received_events())
    }

    async fn release(&self, id: RowId) -> Operated<()> {
        forward!(self.release(id))
    }

    async fn blocked_keys(&self, limit: u32) -> Answer<Vec<BlockedKey>> {
        forward!(self.blocked_keys(limit))
    }

    async fn signals(&self) -> Answer<Signals> {
        forward!(self.signals())
    }

    async fn list(&self, request: &ListRequest<'_>) -> Answer<ListPage> {
        forward!(self.list(request))
    }

    async fn show(&self, id: RowId, contents: bool) -> Operated<RowDetails> {
        forward!(self.show(id, contents))
    }

    async fn pause(&self, pause: &Pause, by: &str, reason: Option<&str>) -> Operated<()> {
        forward!(self.pause(pause, by, reason))
    }

    async fn resume(&self, pause: &Pause) -> Operated<bool> {
        forward!(self.resume(pause))
    }
}
