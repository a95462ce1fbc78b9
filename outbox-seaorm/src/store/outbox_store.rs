//! The operations of a relay. Each chooses its table and clock, and calls the module that has its statements.

use super::{
    SeaOrmStore, age,
    claiming::{claim_ordered, claim_unordered, due_check, handled_ahead, recover, renew, retry},
    clock::clock,
    conflict::retried,
    control::{self, connections, deletions, permits, registry, schedules},
    convert::store_error,
    finishing::{deliveries, effects, mark},
    operators::{catch_up, signals},
    upkeep::{ahead, check, pool_check, purge, risks},
};
use crate::{
    connection::canceller,
    sql::{NEWEST, template::Params},
};
use async_trait::async_trait;
use chrono::{DateTime, Utc};
use outbox_core::{
    EventName, MessageId, OutboxRow, OutboxStore, RowId, SetupRisk, StoreError,
    operate::{Effect, Purge, PurgeReport},
    spi::{
        Announcement, Canceller, ClaimRequest, Claimed, Control, EffectChange, Mark, MarkReport, Origin,
        OutboxName, PermitRequest, Permits, PurgeCursor, Recovery, RegistryUpdate, Renewal, RenewalReport,
        RetryFailing, RetryReport, RiskScope, ScheduleAdvance, ScheduleCursors, UnfinishedRow,
        catch_up::Step, delivery::Table,
    },
};
use sea_orm::DbBackend;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

#[async_trait]
impl OutboxStore for SeaOrmStore {
    async fn check(&self) -> Result<(), StoreError> {
        pool_check::check_own_pools(self).await;
        check::check(self).await
    }

    async fn check_setup(&self) -> Result<(), StoreError> {
        Box::pin(connections::review_sharing(self)).await;
        check::check_setup(self).await
    }

    async fn risks(&self, scope: RiskScope) -> Result<Vec<SetupRisk>, StoreError> {
        Box::pin(risks::find(self, scope)).await
    }

    async fn check_states(&self, states: &outbox_core::spi::States) -> Result<(), StoreError> {
        pool_check::check(self, states).await
    }

    fn origin(&self) -> Origin {
        let tables = self.names.names();
        Origin::of_tables(tables.schema_name(), tables.prefix_text())
    }

    fn outbox_name(&self) -> Option<OutboxName> {
        Some(self.names.names().outbox_name())
    }

    fn canceller(&self) -> Canceller {
        canceller(self.dialect.backend)
    }

    async fn claim(&self, request: &ClaimRequest<'_>) -> Result<Claimed, StoreError> {
        if request.routes.is_empty() || request.limit == 0 {
            return Ok(Claimed::default());
        }
        let table = Table::of_events(request.routes);
        let store = self.of(table);
        retried(|| claim_unordered::claim(&store, request)).await.map(|claimed| table.claimed(claimed))
    }

    /// Allows concurrent claims, except on SQLite, which has one writer at a time.
    fn claims_at_once(&self) -> bool {
        self.dialect.backend != DbBackend::Sqlite
    }

    async fn claim_ordered(
        &self,
        request: &ClaimRequest<'_>,
        recovery: Recovery,
    ) -> Result<Claimed, StoreError> {
        if request.routes.is_empty() || request.limit == 0 {
            return Ok(Claimed::default());
        }
        let table = Table::of_events(request.routes);
        let store = self.of(table);
        retried(|| claim_ordered::claim(&store, request, recovery))
            .await
            .map(|claimed| table.claimed(claimed))
    }

    async fn recover(&self, request: &ClaimRequest<'_>, recovery: Recovery) -> Result<Claimed, StoreError> {
        if request.routes.is_empty() {
            return Ok(Claimed::default());
        }
        let table = Table::of_events(request.routes);
        let store = self.of(table);
        retried(|| recover::recover(&store, request, recovery)).await.map(|claimed| table.claimed(claimed))
    }

    async fn may_have_due_rows(&self, routes: &[EventName]) -> Result<bool, StoreError> {
        let found = due_check::may_have_due_rows(self, routes).await;
        found.map_err(|error| store_error("check for due rows", error))
    }

    async fn mark(&self, marks: &[Mark]) -> Result<MarkReport, StoreError> {
        let marks = deletions::before_marks(self, marks)
            .await
            .map_err(|error| store_error("record the retention", error))?;
        mark::mark(self, &marks).await
    }

    async fn renew(&self, renewal: &Renewal<'_>) -> Result<RenewalReport, StoreError> {
        renew::renew(self, renewal).await
    }

    async fn retry_failing(&self, request: &RetryFailing<'_>) -> Result<RetryReport, StoreError> {
        let store = self.of(Table::of_events(request.events));
        retried(|| retry::retry_failing(&store, request)).await
    }

    async fn purge(&self, purge: &Purge) -> Result<PurgeReport, StoreError> {
        self.purge_from(purge, &mut PurgeCursor::default()).await
    }

    async fn purge_from(&self, purge: &Purge, cursor: &mut PurgeCursor) -> Result<PurgeReport, StoreError> {
        purge::all(self, purge, cursor).await
    }

    fn has_archive(&self) -> bool {
        self.archive.is_some()
    }

    async fn catch_up_step(&self, step: &mut Step) -> Result<(), StoreError> {
        catch_up::step(self, step).await
    }

    async fn announce(&self, announcement: &Announcement<'_>) -> Result<(), StoreError> {
        retried(|| control::announce(self, announcement)).await
    }

    async fn withdraw(&self, relay: &str) -> Result<(), StoreError> {
        let params = Params::default().with("relay", relay);
        let write = || async {
            let written = self.write(control::WITHDRAW, &params, false).await;
            written.map(drop).map_err(|error| store_error("withdraw the relay", error))
        };
        let withdrawn = retried(write).await;
        connections::release(self, relay).await;
        withdrawn
    }

    async fn control(&self) -> Result<Control, StoreError> {
        control::read(self).await
    }

    async fn update_registry(&self, update: &RegistryUpdate<'_>) -> Result<u64, StoreError> {
        retried(|| registry::update(self, update)).await
    }

    async fn open_queue_keys(&self, keys: &BTreeSet<String>) -> Result<BTreeSet<String>, StoreError> {
        let open = deliveries::open_keys(&self.of(Table::Deliveries), keys).await;
        open.map_err(|error| store_error("look for earlier deliveries", error))
    }

    async fn next_handled(
        &self,
        handler: &str,
        rows: &[(String, RowId)],
    ) -> Result<BTreeMap<RowId, RowId>, StoreError> {
        let found = handled_ahead::next_handled(self, handler, rows).await;
        found.map_err(|error| store_error("look for later events that a handler has had", error))
    }

    async fn take_permits(&self, request: &PermitRequest<'_>) -> Result<Permits, StoreError> {
        retried(|| async {
            permits::take(self, request).await.map_err(|error| store_error("take permits", error))
        })
        .await
    }

    async fn clock(&self) -> Result<DateTime<Utc>, StoreError> {
        clock(self).await.map_err(|error| store_error("read the clock", error))
    }

    async fn change_effect(&self, change: &EffectChange<'_>) -> Result<Option<Effect>, StoreError> {
        retried(|| async {
            effects::change(self, change).await.map_err(|error| store_error("record a call", error))
        })
        .await
    }

    async fn correct_due_times(&self) -> Result<u64, StoreError> {
        ahead::correct_due_times(self).await.map_err(|error| store_error("correct due times", error))
    }

    async fn schedule_cursors(&self) -> Result<ScheduleCursors, StoreError> {
        schedules::cursors(self).await.map_err(|error| store_error("read the schedules", error))
    }

    async fn unfinished_rows(&self, messages: &[MessageId]) -> Result<Vec<UnfinishedRow>, StoreError> {
        schedules::unfinished_rows(self, messages)
            .await
            .map_err(|error| store_error("find unfinished rows", error))
    }

    async fn advance_schedule(&self, advance: &ScheduleAdvance<'_>) -> Result<bool, StoreError> {
        retried(|| async {
            schedules::advance(self, advance)
                .await
                .map_err(|error| store_error("store a recurring event", error))
        })
        .await
    }

    async fn unfinished_events(&self) -> Result<BTreeSet<EventName>, StoreError> {
        let mut events = BTreeSet::new();
        for table in Table::ALL {
            let found = signals::unfinished_events(&self.of(table)).await;
            events.append(&mut found.map_err(|error| store_error("read the events that wait", error))?);
        }
        Ok(events)
    }

    async fn age_of(&self, id: RowId) -> Result<Option<Duration>, StoreError> {
        let age = age::age_of(&self.of(Table::of(id)), id).await;
        age.map_err(|error| store_error("read the age of a row", error))
    }

    async fn find(&self, id: MessageId) -> Result<Option<OutboxRow>, StoreError> {
        let params = self.dialect.at(None).with("message_id", id.as_uuid());
        Ok(self.rows(NEWEST, &params).await?.pop())
    }
}
