//! Simulated crashes of a relay.

use super::Inspect;
use crate::{
    event::{EventName, MessageId},
    handler::{Call, Canceller, ErasedHandler, States},
    origin::Origin,
    risk::{RiskScope, SetupRisk},
    row::{OutboxRow, Recovery, RowId},
    store::{
        Announcement, ClaimRequest, Claimed, Control, Cursor, Effect, EffectChange, EffectState, Mark,
        MarkReport, OutboxStore, PermitRequest, Permits, Purge, PurgeReport, RegistryUpdate, Renewal,
        RenewalReport, RetryFailing, RetryReport, ScheduleAdvance, ScheduleCursors, StoreError,
        StoreErrorKind, UnfinishedRow, catch_up::Step,
    },
    wake::OutboxName,
};
use async_trait::async_trait;
use chrono::{DateTime, Utc};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    sync::Arc,
    time::Duration,
};
use tokio::sync::Notify;

/// A point in a relay's pass at which a test can crash it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum FaultPoint {
    /// After rows are claimed, before a handler runs.
    AfterClaim,
    /// After the call of a `Step` is recorded, before it is made.
    BeforeCall,
    /// After such a call has returned, before its result is stored.
    AfterCall,
    /// After the result of such a call is stored. A handler with a `Step` hasn't got it yet.
    AfterResult,
    /// After a handler has succeeded and committed its own transaction, if it has one, but before the relay sees the
    /// result.
    AfterHandler,
    /// After all handlers have run for the claimed rows, before their results are stored.
    BeforeMark,
    /// After the handlers' results are stored in the rows, before the relay gets the store's response.
    AfterMark,
}

/// The point at which the relay crashes, if any.
#[derive(Debug, Default)]
pub(super) struct Faults {
    armed: Mutex<Option<FaultPoint>>,
    crash: Notify,
}

impl Faults {
    pub(super) fn arm(&self, point: Option<FaultPoint>) {
        *self.armed.lock() = point;
    }

    /// Simulates a crash of the relay if the test has requested one at `point`. The future then never completes.
    async fn reached(&self, point: FaultPoint) {
        let crashes = self.armed.lock().take_if(|armed| *armed == point);
        if crashes.is_some() {
            self.crash.notify_one();
            pending::<()>().await;
        }
    }

    /// Waits until the relay has crashed.
    pub(super) async fn crashed(&self) {
        self.crash.notified().await;
    }
}

/// Wraps a handler so that a test can crash the relay after the handler succeeds, at [`FaultPoint::AfterHandler`].
pub(super) fn faulty_handler(run: Arc<ErasedHandler>, faults: Arc<Faults>) -> Arc<ErasedHandler> {
    Arc::new(move |call: &Call| {
        let handler = run(call)?;
        let faults = faults.clone();
        Ok(Box::pin(async move {
            handler.await?;
            faults.reached(FaultPoint::AfterHandler).await;
            Ok(())
        }))
    })
}

/// A store wrapper that simulates relay crashes after a claim, and before or after the rows' results are stored.
pub(super) struct FaultyStore<S> {
    pub(super) store: Arc<S>,
    pub(super) faults: Arc<Faults>,
    /// The time after which a stored occurrence gets no successor. Otherwise each retry of a drain could move the clock to a
    /// further occurrence, without an end.
    pub(super) schedules_end: DateTime<Utc>,
}

#[async_trait]
impl<S: Inspect> OutboxStore for FaultyStore<S> {
    async fn check(&self) -> Result<(), StoreError> {
        self.store.check().await
    }

    async fn check_setup(&self) -> Result<(), StoreError> {
        self.store.check_setup().await
    }

    async fn risks(&self, scope: RiskScope) -> Result<Vec<SetupRisk>, StoreError> {
        self.store.risks(scope).await
    }

    async fn claim(&self, request: &ClaimRequest<'_>) -> Result<Claimed, StoreError> {
        let claimed = self.store.claim(request).await?;
        self.claimed(!claimed.rows.is_empty()).await;
        Ok(claimed)
    }

    async fn claim_ordered(
        &self,
        request: &ClaimRequest<'_>,
        recovery: Recovery,
    ) -> Result<Claimed, StoreError> {
        let claimed = self.store.claim_ordered(request, recovery).await?;
        self.claimed(!claimed.rows.is_empty()).await;
        Ok(claimed)
    }

    async fn recover(&self, request: &ClaimRequest<'_>, recovery: Recovery) -> Result<Claimed, StoreError> {
        let claimed = self.store.recover(request, recovery).await?;
        self.claimed(!claimed.rows.is_empty()).await;
        Ok(claimed)
    }

    async fn mark(&self, marks: &[Mark]) -> Result<MarkReport, StoreError> {
        self.faults.reached(FaultPoint::BeforeMark).await;
        let report = self.store.mark(marks).await?;
        self.faults.reached(FaultPoint::AfterMark).await;
        Ok(report)
    }

    async fn renew(&self, renewal: &Renewal<'_>) -> Result<RenewalReport, StoreError> {
        self.store.renew(renewal).await
    }

    async fn purge(&self, purge: &Purge) -> Result<PurgeReport, StoreError> {
        self.store.purge(purge).await
    }

    async fn retry_failing(&self, request: &RetryFailing<'_>) -> Result<RetryReport, StoreError> {
        self.store.retry_failing(request).await
    }

    async fn announce(&self, announcement: &Announcement<'_>) -> Result<(), StoreError> {
        self.store.announce(announcement).await
    }

    async fn withdraw(&self, relay: &str) -> Result<(), StoreError> {
        self.store.withdraw(relay).await
    }

    async fn control(&self) -> Result<Control, StoreError> {
        self.store.control().await
    }

    async fn update_registry(&self, update: &RegistryUpdate<'_>) -> Result<u64, StoreError> {
        self.store.update_registry(update).await
    }

    async fn open_queue_keys(&self, keys: &BTreeSet<String>) -> Result<BTreeSet<String>, StoreError> {
        self.store.open_queue_keys(keys).await
    }

    async fn next_handled(
        &self,
        handler: &str,
        rows: &[(String, RowId)],
    ) -> Result<BTreeMap<RowId, RowId>, StoreError> {
        self.store.next_handled(handler, rows).await
    }

    async fn catch_up_step(&self, step: &mut Step) -> Result<(), StoreError> {
        self.store.catch_up_step(step).await
    }

    async fn correct_due_times(&self) -> Result<u64, StoreError> {
        self.store.correct_due_times().await
    }

    async fn clock(&self) -> Result<DateTime<Utc>, StoreError> {
        self.store.clock().await
    }

    async fn change_effect(&self, change: &EffectChange<'_>) -> Result<Option<Effect>, StoreError> {
        let is_result = change.to.is_some_and(|to| to.has_result() || to.state == EffectState::Done);
        if is_result {
            self.faults.reached(FaultPoint::AfterCall).await;
        }
        let stored = self.store.change_effect(change).await?;
        if is_result {
            self.faults.reached(FaultPoint::AfterResult).await;
        } else if change.from.is_none() && change.to.is_some() {
            self.faults.reached(FaultPoint::BeforeCall).await;
        }
        Ok(stored)
    }

    fn origin(&self) -> Origin {
        self.store.origin()
    }

    async fn schedule_cursors(&self) -> Result<ScheduleCursors, StoreError> {
        self.store.schedule_cursors().await
    }

    async fn advance_schedule(&self, advance: &ScheduleAdvance<'_>) -> Result<bool, StoreError> {
        let cursor = advance.from.and_then(|cursor| serde_json::from_str::<Cursor>(cursor).ok());
        if advance.replaces.is_none() && cursor.is_some_and(|cursor| cursor.due > self.schedules_end) {
            return Ok(false);
        }
        self.store.advance_schedule(advance).await
    }

    async fn unfinished_events(&self) -> Result<BTreeSet<EventName>, StoreError> {
        self.store.unfinished_events().await
    }

    async fn age_of(&self, id: RowId) -> Result<Option<Duration>, StoreError> {
        self.store.age_of(id).await
    }

    async fn may_have_due_rows(&self, routes: &[EventName]) -> Result<bool, StoreError> {
        self.store.may_have_due_rows(routes).await
    }

    /// Declined: a pass waits for no wake-up, and must not take the name of a running relay.
    fn outbox_name(&self) -> Option<OutboxName> {
        None
    }

    fn canceller(&self) -> Canceller {
        self.store.canceller()
    }

    /// Declined: a test may give its handlers any pool.
    async fn check_states(&self, _: &States) -> Result<(), StoreError> {
        Ok(())
    }

    /// Declined: a pass claims one batch, on any database.
    fn claims_at_once(&self) -> bool {
        false
    }

    /// Declined: a pass doesn't purge.
    fn has_archive(&self) -> bool {
        false
    }

    /// Declined: a test relay ignores rate limits.
    async fn take_permits(&self, _: &PermitRequest<'_>) -> Result<Permits, StoreError> {
        Err(not_in_passes("take permits"))
    }

    async fn unfinished_rows(&self, messages: &[MessageId]) -> Result<Vec<UnfinishedRow>, StoreError> {
        self.store.unfinished_rows(messages).await
    }

    async fn find(&self, id: MessageId) -> Result<Option<OutboxRow>, StoreError> {
        self.store.find(id).await
    }
}

fn not_in_passes(operation: &str) -> StoreError {
    StoreError::new(StoreErrorKind::Setup, format!("a test relay can't {operation}"))
}

impl<S> FaultyStore<S> {
    async fn claimed(&self, any: bool) {
        if any {
            self.faults.reached(FaultPoint::AfterClaim).await;
        }
    }
}
