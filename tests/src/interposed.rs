//! A wrapper for a store that fails calls on demand, before or after they take effect.

use crate::conformance::Time;
use async_trait::async_trait;
use outbox_core::{
    EventName, MessageId, OutboxRow, OutboxStore, RowId, SetupRisk, StoreError, StoreErrorKind,
    operate::{Purge, PurgeReport},
    spi::{
        Announcement, Canceller, ClaimRequest, Claimed, Control, Mark, MarkReport, Origin, OutboxName,
        PermitRequest, Permits, Recovery, RegistryUpdate, Renewal, RenewalReport, RetryFailing, RetryReport,
        ScheduleAdvance, ScheduleCursors, States, UnfinishedRow,
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

/// A call to the store, or its successful end.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs)] // Named after the store's methods.
pub enum Asked<'a> {
    Check,
    Risks,
    Claim,
    /// The rows were claimed.
    Claimed,
    ClaimOrdered,
    /// The ordered rows were claimed.
    ClaimedOrdered,
    Recover,
    /// Rows of crashed relays were claimed.
    Recovered,
    /// The check of an idle relay for due rows.
    Due,
    Mark(&'a [Mark]),
    /// The marks were written.
    Marked(&'a [Mark]),
    Renew,
    RetryFailing,
    Purge,
    Announce,
    Control,
    UpdateRegistry,
    TakePermits,
    ChangeEffect,
}

impl Asked<'_> {
    /// Its name, for command lines.
    pub fn name(self) -> &'static str {
        match self {
            Self::Check => "check",
            Self::Risks => "risks",
            Self::Claim => "claim",
            Self::Claimed => "claimed",
            Self::ClaimOrdered => "claim-ordered",
            Self::ClaimedOrdered => "claimed-ordered",
            Self::Recover => "recover",
            Self::Recovered => "recovered",
            Self::Due => "due",
            Self::Mark(_) => "mark",
            Self::Marked(_) => "marked",
            Self::Renew => "renew",
            Self::RetryFailing => "retry-failing",
            Self::Purge => "purge",
            Self::Announce => "announce",
            Self::Control => "control",
            Self::UpdateRegistry => "update-registry",
            Self::TakePermits => "take-permits",
            Self::ChangeEffect => "change-effect",
        }
    }
}

/// Forwards calls to a store, unless a closure returns an error for them.
#[derive(Clone)]
pub struct Interposed<S> {
    store: S,
    judge: Arc<dyn Fn(Asked<'_>) -> Option<StoreErrorKind> + Send + Sync>,
    loses: Arc<dyn Fn(Asked<'_>) -> bool + Send + Sync>,
    claims_take: Duration,
    announcements_take: Duration,
    always_has_rows: bool,
    checks_take: Duration,
    max_routes: Arc<AtomicUsize>,
    risks: Arc<Mutex<Vec<SetupRisk>>>,
}

impl<S> Interposed<S> {
    /// `judge` returns the kind of error with which a call fails, or `None`.
    pub fn new(
        store: S,
        judge: impl Fn(Asked<'_>) -> Option<StoreErrorKind> + Send + Sync + 'static,
    ) -> Self {
        Self {
            store,
            judge: Arc::new(judge),
            loses: Arc::new(|_| false),
            claims_take: Duration::ZERO,
            announcements_take: Duration::ZERO,
            always_has_rows: false,
            checks_take: Duration::ZERO,
            max_routes: Arc::default(),
            risks: Arc::default(),
        }
    }

    /// `loses` returns whether a call never gets an answer, as if the server had vanished.
    pub fn without_answers(store: S, loses: impl Fn(Asked<'_>) -> bool + Send + Sync + 'static) -> Self {
        Self { loses: Arc::new(loses), ..Self::new(store, |_| None) }
    }

    /// Delays the results of claims.
    pub fn with_slow_claims(store: S, claims_take: Duration) -> Self {
        Self { claims_take, ..Self::new(store, |_| None) }
    }

    /// Delays announcements before they are stored.
    pub fn with_slow_announcements(store: S, announcements_take: Duration) -> Self {
        Self { announcements_take, ..Self::new(store, |_| None) }
    }

    /// Lets each check for due rows report some, as for rows that no claim takes.
    #[must_use]
    pub fn with_wrong_yes(self) -> Self {
        Self { always_has_rows: true, ..self }
    }

    /// Makes each check for due rows take 300 ms.
    #[must_use]
    pub fn with_slow_checks(self) -> Self {
        Self { checks_take: Duration::from_millis(300), ..self }
    }

    /// Lets each check for risks also find those that are in this list at the time.
    #[must_use]
    pub fn with_risks(self, risks: Arc<Mutex<Vec<SetupRisk>>>) -> Self {
        Self { risks, ..self }
    }

    /// Returns the most event types that a claim or a recovery has requested since the last call.
    pub fn take_max_routes(&self) -> usize {
        self.max_routes.swap(0, SeqCst)
    }

    async fn ask(&self, asked: Asked<'_>) -> Result<&S, StoreError> {
        if (self.loses)(asked) {
            std::future::pending::<()>().await;
        }
        (self.judge)(asked).map_or(Ok(&self.store), |kind| Err(StoreError::new(kind, "refused")))
    }
}

impl<S> fmt::Debug for Interposed<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Interposed")
    }
}

#[async_trait]
impl<S: OutboxStore> OutboxStore for Interposed<S> {
    async fn check(&self) -> Result<(), StoreError> {
        self.ask(Asked::Check).await?.check().await
    }

    async fn claim(&self, request: &ClaimRequest<'_>) -> Result<Claimed, StoreError> {
        self.max_routes.fetch_max(request.routes.len(), SeqCst);
        let claimed = self.ask(Asked::Claim).await?.claim(request).await?;
        self.ask(Asked::Claimed).await?;
        tokio::time::sleep(self.claims_take).await;
        Ok(claimed)
    }

    fn claims_at_once(&self) -> bool {
        self.store.claims_at_once()
    }

    async fn claim_ordered(
        &self,
        request: &ClaimRequest<'_>,
        recovery: Recovery,
    ) -> Result<Claimed, StoreError> {
        self.max_routes.fetch_max(request.routes.len(), SeqCst);
        let claimed = self.ask(Asked::ClaimOrdered).await?.claim_ordered(request, recovery).await?;
        self.ask(Asked::ClaimedOrdered).await?;
        tokio::time::sleep(self.claims_take).await;
        Ok(claimed)
    }

    async fn recover(&self, request: &ClaimRequest<'_>, recovery: Recovery) -> Result<Claimed, StoreError> {
        self.max_routes.fetch_max(request.routes.len(), SeqCst);
        let claimed = self.ask(Asked::Recover).await?.recover(request, recovery).await?;
        self.ask(Asked::Recovered).await?;
        tokio::time::sleep(self.claims_take).await;
        Ok(claimed)
    }

    async fn mark(&self, marks: &[Mark]) -> Result<MarkReport, StoreError> {
        let report = self.ask(Asked::Mark(marks)).await?.mark(marks).await?;
        self.ask(Asked::Marked(marks)).await?;
        Ok(report)
    }

    async fn renew(&self, renewal: &Renewal<'_>) -> Result<RenewalReport, StoreError> {
        self.ask(Asked::Renew).await?.renew(renewal).await
    }

    async fn retry_failing(&self, request: &RetryFailing<'_>) -> Result<RetryReport, StoreError> {
        self.ask(Asked::RetryFailing).await?.retry_failing(request).await
    }

    async fn purge(&self, purge: &Purge) -> Result<PurgeReport, StoreError> {
        self.ask(Asked::Purge).await?.purge(purge).await
    }

    async fn announce(&self, announcement: &Announcement<'_>) -> Result<(), StoreError> {
        if !self.announcements_take.is_zero() {
            tokio::time::sleep(self.announcements_take).await;
        }
        self.ask(Asked::Announce).await?.announce(announcement).await
    }

    async fn withdraw(&self, relay: &str) -> Result<(), StoreError> {
        self.store.withdraw(relay).await
    }

    async fn control(&self) -> Result<Control, StoreError> {
        self.ask(Asked::Control).await?.control().await
    }

    async fn update_registry(&self, update: &RegistryUpdate<'_>) -> Result<u64, StoreError> {
        self.ask(Asked::UpdateRegistry).await?.update_registry(update).await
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

    async fn take_permits(&self, request: &PermitRequest<'_>) -> Result<Permits, StoreError> {
        self.ask(Asked::TakePermits).await?.take_permits(request).await
    }

    async fn clock(&self) -> Result<Time, StoreError> {
        self.store.clock().await
    }

    async fn change_effect(
        &self,
        change: &outbox_core::spi::EffectChange<'_>,
    ) -> Result<Option<outbox_core::operate::Effect>, StoreError> {
        self.ask(Asked::ChangeEffect).await?.change_effect(change).await
    }

    async fn catch_up_step(&self, step: &mut outbox_core::spi::catch_up::Step) -> Result<(), StoreError> {
        self.store.catch_up_step(step).await
    }

    async fn correct_due_times(&self) -> Result<u64, StoreError> {
        self.store.correct_due_times().await
    }

    async fn schedule_cursors(&self) -> Result<ScheduleCursors, StoreError> {
        self.store.schedule_cursors().await
    }

    async fn advance_schedule(&self, advance: &ScheduleAdvance<'_>) -> Result<bool, StoreError> {
        self.store.advance_schedule(advance).await
    }

    async fn unfinished_events(&self) -> Result<BTreeSet<EventName>, StoreError> {
        self.store.unfinished_events().await
    }

    async fn age_of(&self, id: RowId) -> Result<Option<Duration>, StoreError> {
        self.store.age_of(id).await
    }

    async fn may_have_due_rows(&self, routes: &[EventName]) -> Result<bool, StoreError> {
        if !self.checks_take.is_zero() {
            tokio::time::sleep(self.checks_take).await;
        }
        Ok(self.ask(Asked::Due).await?.may_have_due_rows(routes).await? || self.always_has_rows)
    }

    async fn check_setup(&self) -> Result<(), StoreError> {
        self.store.check_setup().await
    }

    async fn risks(&self, scope: outbox_core::spi::RiskScope) -> Result<Vec<SetupRisk>, StoreError> {
        let found = self.ask(Asked::Risks).await?.risks(scope).await?;
        Ok([found, self.risks.lock().unwrap().clone()].concat())
    }

    async fn check_states(&self, states: &States) -> Result<(), StoreError> {
        self.store.check_states(states).await
    }

    fn origin(&self) -> Origin {
        self.store.origin()
    }

    fn outbox_name(&self) -> Option<OutboxName> {
        self.store.outbox_name()
    }

    fn canceller(&self) -> Canceller {
        self.store.canceller()
    }

    fn has_archive(&self) -> bool {
        self.store.has_archive()
    }

    async fn unfinished_rows(&self, messages: &[MessageId]) -> Result<Vec<UnfinishedRow>, StoreError> {
        self.store.unfinished_rows(messages).await
    }

    async fn find(&self, id: MessageId) -> Result<Option<OutboxRow>, StoreError> {
        self.store.find(id).await
    }
}
