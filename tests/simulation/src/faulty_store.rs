//! The store of one process. It adds latencies and faults to the calls.

use crate::{
    database::Database,
    events,
    history::{Entry, Process},
    scenario::{Fault, Handler, StoreCall},
    tables::{Answer, Tables},
};
use async_trait::async_trait;
use chrono::{DateTime, Utc};
use outbox_core::{
    Envelope, EventName, HandlerError, MessageId, OutboxRow, OutboxStore, RowId, StoreError, StoreErrorKind,
    consume::{InboundStore, PositionChange, Positions},
    operate::{Effect, Purge, PurgeReport},
    spi::{
        Announcement, Canceller, ClaimRequest, Claimed, Control, EffectChange, HandledRow, Mark, MarkReport,
        Origin, OutboxName, PermitRequest, Permits, Recovery, RegistryUpdate, Renewal, RenewalReport,
        RetryFailing, RetryReport, ScheduleAdvance, ScheduleCursors, States, Transition, UnfinishedRow,
        catch_up::Step, delivery::split_queue_name,
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::sleep;

pub(crate) struct FaultyStore<D> {
    pub(crate) tables: Tables<D>,
    pub(crate) process: Process,
}

impl<D> Clone for FaultyStore<D> {
    fn clone(&self) -> Self {
        Self { tables: self.tables.clone(), process: self.process }
    }
}

/// The transaction of a call with `Tx`.
#[derive(Clone)]
pub(crate) struct Commit {
    pub(crate) handler: Handler,
    pub(crate) events: Vec<usize>,
    pub(crate) rows: HandledRow,
}

#[derive(Clone, Copy)]
enum Claim {
    Unordered,
    Ordered(Recovery),
    Recover(Recovery),
}

impl<D: Database> FaultyStore<D> {
    fn fault(&self, call: StoreCall, applies: impl Fn(Fault) -> bool) -> Option<Fault> {
        let Tables { stage, side, .. } = &self.tables;
        let fault = stage.fault(*side, call, applies)?;
        stage.record(Entry::Disturbed(self.process, call, fault));
        Some(fault)
    }

    /// Makes a call that has no effect after its caller has given up.
    async fn call<T>(&self, call: StoreCall, effect: impl Future<Output = Answer<T>>) -> Answer<T> {
        self.before(call).await?;
        let answer = effect.await;
        self.after(call).await.and(answer)
    }

    async fn before(&self, call: StoreCall) -> Answer<()> {
        match self.fault(call, |fault| !matches!(fault, Fault::LosesAnswer | Fault::AnswersLate(_))) {
            Some(Fault::Hangs(time)) => sleep(time).await,
            // A consumer would make a dead letter of a message that its database rejects.
            Some(Fault::Rejected) if call != StoreCall::Receive => return Err(error(StoreErrorKind::Other)),
            Some(Fault::Conflicts) => return Err(error(StoreErrorKind::Conflict)),
            Some(_) => return Err(error(StoreErrorKind::Unavailable)),
            None => {}
        }
        Ok(())
    }

    async fn after(&self, call: StoreCall) -> Answer<()> {
        match self.fault(call, |fault| matches!(fault, Fault::LosesAnswer | Fault::AnswersLate(_))) {
            Some(Fault::AnswersLate(time)) => sleep(time).await,
            Some(_) => return Err(error(StoreErrorKind::Unavailable)),
            None => {}
        }
        Ok(())
    }

    /// Fails if the call has to arrive late, and lets it take effect then, whatever becomes of the process.
    fn unless_late<F>(&self, call: StoreCall, effect: impl FnOnce(Self) -> F) -> Answer<()>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let Some(Fault::ArrivesLate(time)) = self.fault(call, |fault| matches!(fault, Fault::ArrivesLate(_)))
        else {
            return Ok(());
        };
        let (stage, process, effect) = (self.tables.stage.clone(), self.process, effect(self.clone()));
        self.tables.stage.spawn(async move {
            sleep(time).await;
            stage.note(|| format!("{process}: {call:?} arrives"));
            effect.await;
        });
        Err(error(StoreErrorKind::Unavailable))
    }

    /// Claims without rows take no time, which keeps idle relays cheap.
    async fn disturbed_claim(&self, claim: Claim, request: &ClaimRequest<'_>) -> Answer<Claimed> {
        self.report_start();
        self.unless_late(StoreCall::Claim, |store| {
            let (name, routes) = (request.claimed_by.to_owned(), request.routes.to_vec());
            let proceed = request.proceed.to_vec();
            let rest =
                ClaimRequest { claimed_by: "", routes: &[], proceed: &[], report_on: None, ..*request };
            async move {
                store
                    .take(
                        claim,
                        &ClaimRequest { claimed_by: &name, routes: &routes, proceed: &proceed, ..rest },
                    )
                    .await
            }
        })?;
        self.before(StoreCall::Claim).await?;
        let claimed = self.take(claim, request).await?;
        if !claimed.rows.is_empty() {
            self.after(StoreCall::Claim).await?;
        }
        if !claimed.rows.is_empty() || claimed.needs_idle_relay {
            self.tables.stage.travel().await;
        }
        Ok(claimed)
    }

    async fn take(&self, claim: Claim, request: &ClaimRequest<'_>) -> Answer<Claimed> {
        let claimed = match claim {
            Claim::Unordered => self.tables.claim(request).await,
            Claim::Ordered(recovery) => self.tables.claim_ordered(request, recovery).await,
            Claim::Recover(recovery) => self.tables.recover(request, recovery).await,
        }?;
        for row in &claimed.rows {
            let (stage, event) = (&self.tables.stage, events::number(&row.envelope.payload));
            stage.note(|| format!("{} claims row {} (event {event})", self.process, row.id.0));
            if stage.event(event).expires {
                let handler = split_queue_name(&row.envelope.event_type).map(|(id, _)| Handler::of(id));
                stage.record(Entry::Claimed(self.process, handler, event));
            }
        }
        Ok(claimed)
    }

    /// A relay claims as soon as it has started.
    fn report_start(&self) {
        let stage = &self.tables.stage;
        if !stage.state().started.contains(&self.process) {
            stage.state().started.push(self.process);
            stage.record(Entry::Started(self.process));
            stage.changed.notify_waiters();
        }
    }

    /// Commits the transaction of a call with `Tx`.
    pub(crate) async fn commit(&self, commit: Commit) -> Result<(), HandlerError> {
        self.tables.stage.travel().await;
        self.unless_late(StoreCall::Commit, |store| {
            let commit = commit.clone();
            async move { store.write_progress(&commit) }
        })?;
        self.call(StoreCall::Commit, async { Ok(self.write_progress(&commit)) }).await??;
        commit.rows.dispatch.iter().for_each(outbox_core::spi::Dispatch::set_stored);
        Ok(())
    }

    pub(crate) fn write_progress(
        &self,
        Commit { handler, events, rows }: &Commit,
    ) -> Result<(), HandlerError> {
        let Tables { database, stage, side } = &self.tables;
        if database.memory(*side).expect("other tables get no handler with `Tx`").commit_progress(rows)? {
            for event in events {
                stage.record(Entry::Committed(self.process, *handler, *event));
            }
        }
        Ok(())
    }

    async fn write(&self, marks: &[Mark]) -> Answer<MarkReport> {
        let report = self.tables.mark(marks).await?;
        self.tables.stage.note(|| {
            let marks: Vec<_> = marks.iter().map(describe).collect();
            format!("{} marks {}; {} lost", self.process, marks.join(", "), report.lost)
        });
        for mark in marks.iter().filter(|mark| matches!(mark.transition.of_row(), Transition::Wait { .. })) {
            self.tables.stage.record_detail(|| Entry::Postponed(self.process, mark.id.0));
        }
        let is_final =
            |mark: &&Mark| matches!(mark.transition.of_row(), Transition::Dead(_) | Transition::TooLate);
        let ids: Vec<_> = marks.iter().filter(is_final).map(|mark| mark.id).collect();
        self.tables.record_dead(&ids, (report.lost == 0).then_some(self.process)).await;
        Ok(report)
    }
}

fn error(kind: StoreErrorKind) -> StoreError {
    StoreError::new(kind, "simulated fault")
}

fn describe(mark: &Mark) -> String {
    let transition = format!("{:?}", mark.transition.of_row());
    let text = format!("row {} {}", mark.id.0, transition.split([' ', '(']).next().unwrap_or_default());
    match mark.transition.handed_over() {
        [] => text,
        handlers => format!("{text} with deliveries for {}", handlers.join(" and ")),
    }
}

#[async_trait]
impl<D: Database> OutboxStore for FaultyStore<D> {
    async fn check(&self) -> Answer<()> {
        self.call(StoreCall::Other, self.tables.check()).await
    }

    async fn claim(&self, request: &ClaimRequest<'_>) -> Answer<Claimed> {
        self.disturbed_claim(Claim::Unordered, request).await
    }

    fn claims_at_once(&self) -> bool {
        self.tables.stage.settings.parallel_claims
    }

    async fn claim_ordered(&self, request: &ClaimRequest<'_>, recovery: Recovery) -> Answer<Claimed> {
        self.disturbed_claim(Claim::Ordered(recovery), request).await
    }

    async fn recover(&self, request: &ClaimRequest<'_>, recovery: Recovery) -> Answer<Claimed> {
        self.disturbed_claim(Claim::Recover(recovery), request).await
    }

    async fn mark(&self, marks: &[Mark]) -> Answer<MarkReport> {
        self.tables.stage.travel().await;
        self.unless_late(StoreCall::Mark, |store| {
            let marks = marks.to_vec();
            async move { store.write(&marks).await }
        })?;
        self.call(StoreCall::Mark, self.write(marks)).await
    }

    async fn renew(&self, renewal: &Renewal<'_>) -> Answer<RenewalReport> {
        let stage = &self.tables.stage;
        if stage.state().stalls.get(&self.process).is_some_and(|end| stage.elapsed() < *end) {
            stage.record(Entry::Disturbed(self.process, StoreCall::Renew, Fault::Fails));
            return Err(error(StoreErrorKind::Unavailable));
        }
        self.unless_late(StoreCall::Renew, |Self { tables, .. }| {
            let (rows, lease) = (renewal.rows.to_vec(), renewal.lease);
            async move { tables.renew(&Renewal { rows: &rows, lease }).await }
        })?;
        self.call(StoreCall::Renew, self.tables.renew(renewal)).await
    }

    async fn retry_failing(&self, request: &RetryFailing<'_>) -> Answer<RetryReport> {
        let report = self.call(StoreCall::Other, self.tables.retry_failing(request)).await?;
        if report.rows > 0 {
            self.tables.stage.record_detail(|| Entry::MadeDue(self.process));
        }
        Ok(report)
    }

    async fn purge(&self, purge: &Purge) -> Answer<PurgeReport> {
        self.call(StoreCall::Other, self.tables.purge(purge)).await
    }

    async fn catch_up_step(&self, step: &mut Step) -> Answer<()> {
        self.call(StoreCall::Other, self.tables.catch_up_step(step)).await
    }

    async fn announce(&self, announcement: &Announcement<'_>) -> Answer<()> {
        self.tables.stage.travel().await;
        self.unless_late(StoreCall::Announce, |Self { tables, .. }| {
            let Announcement { relay, program, handlers, publications, lasts, is_new, .. } = *announcement;
            let publications: Vec<_> = publications.iter().map(|id| (*id).to_owned()).collect();
            let owned =
                (relay.to_owned(), program.to_owned(), handlers.clone(), announcement.proceed.to_vec());
            async move {
                let (relay, program, handlers, proceed) = &owned;
                let publications: &Vec<_> = &publications.iter().map(String::as_str).collect();
                let late = Announcement {
                    relay,
                    program,
                    handlers,
                    publications,
                    proceed,
                    schedules: &[],
                    lasts,
                    is_new,
                };
                tables.announce(&late).await
            }
        })?;
        self.call(StoreCall::Announce, self.tables.announce(announcement)).await
    }

    async fn withdraw(&self, relay: &str) -> Answer<()> {
        self.call(StoreCall::Announce, self.tables.withdraw(relay)).await
    }

    async fn control(&self) -> Answer<Control> {
        self.call(StoreCall::Control, self.tables.control()).await
    }

    async fn update_registry(&self, update: &RegistryUpdate<'_>) -> Answer<u64> {
        self.tables.stage.travel().await;
        self.call(StoreCall::Register, self.tables.update_registry(update)).await
    }

    async fn open_queue_keys(&self, keys: &BTreeSet<String>) -> Answer<BTreeSet<String>> {
        let open = self.call(StoreCall::QueueKeys, self.tables.open_queue_keys(keys)).await;
        self.tables.stage.travel().await;
        open
    }

    async fn next_handled(&self, handler: &str, rows: &[(String, RowId)]) -> Answer<BTreeMap<RowId, RowId>> {
        self.call(StoreCall::QueueKeys, self.tables.next_handled(handler, rows)).await
    }

    async fn take_permits(&self, request: &PermitRequest<'_>) -> Answer<Permits> {
        self.call(StoreCall::Permits, self.tables.take_permits(request)).await
    }

    async fn clock(&self) -> Answer<DateTime<Utc>> {
        self.tables.clock().await
    }

    async fn change_effect(&self, change: &EffectChange<'_>) -> Answer<Option<Effect>> {
        self.tables.stage.travel().await;
        self.unless_late(StoreCall::Effect, |Self { tables, .. }| {
            let EffectChange { message_id, handler, from, to } = *change;
            let (handler, to) = (handler.to_owned(), to.cloned());
            async move {
                tables
                    .change_effect(&EffectChange { message_id, handler: &handler, from, to: to.as_ref() })
                    .await
            }
        })?;
        self.call(StoreCall::Effect, self.tables.change_effect(change)).await
    }

    async fn unfinished_events(&self) -> Answer<BTreeSet<EventName>> {
        self.call(StoreCall::Other, self.tables.unfinished_events()).await
    }

    async fn may_have_due_rows(&self, routes: &[EventName]) -> Answer<bool> {
        self.call(StoreCall::Claim, self.tables.may_have_due_rows(routes)).await
    }

    async fn check_setup(&self) -> Answer<()> {
        self.tables.check_setup().await
    }

    async fn risks(&self, scope: outbox_core::spi::RiskScope) -> Answer<Vec<outbox_core::SetupRisk>> {
        self.tables.risks(scope).await
    }

    async fn check_states(&self, states: &States) -> Answer<()> {
        self.tables.check_states(states).await
    }

    fn origin(&self) -> Origin {
        self.tables.origin()
    }

    fn outbox_name(&self) -> Option<OutboxName> {
        self.tables.outbox_name()
    }

    fn canceller(&self) -> Canceller {
        self.tables.canceller()
    }

    fn has_archive(&self) -> bool {
        self.tables.has_archive()
    }

    async fn correct_due_times(&self) -> Answer<u64> {
        self.tables.correct_due_times().await
    }

    async fn age_of(&self, id: RowId) -> Answer<Option<Duration>> {
        self.tables.age_of(id).await
    }

    async fn schedule_cursors(&self) -> Answer<ScheduleCursors> {
        self.tables.schedule_cursors().await
    }

    async fn advance_schedule(&self, advance: &ScheduleAdvance<'_>) -> Answer<bool> {
        self.tables.advance_schedule(advance).await
    }

    async fn unfinished_rows(&self, messages: &[MessageId]) -> Answer<Vec<UnfinishedRow>> {
        self.tables.stage.travel().await;
        self.call(StoreCall::QueueKeys, self.tables.unfinished_rows(messages)).await
    }

    async fn find(&self, id: MessageId) -> Answer<Option<OutboxRow>> {
        self.call(StoreCall::Other, self.tables.find(id)).await
    }
}

#[async_trait]
impl<D: Database> InboundStore for FaultyStore<D> {
    async fn store_received(
        &self,
        name: &str,
        events: &[Envelope],
        change: &PositionChange,
    ) -> Answer<Option<u64>> {
        self.tables.stage.travel().await;
        self.unless_late(StoreCall::Receive, |Self { tables, .. }| {
            let (name, events, change) = (name.to_owned(), events.to_vec(), change.clone());
            async move { tables.store_received(&name, &events, &change).await }
        })?;
        self.call(StoreCall::Receive, self.tables.store_received(name, events, change)).await
    }

    async fn positions(&self, subscription: &str) -> Answer<Positions> {
        self.call(StoreCall::Other, self.tables.positions(subscription)).await
    }

    async fn unfinished(&self, limit: u32) -> Answer<u32> {
        self.call(StoreCall::Other, self.tables.unfinished(limit)).await
    }

    fn keep_records(&self) {
        self.tables.keep_records();
    }

    async fn position_names(&self) -> Answer<Vec<String>> {
        self.call(StoreCall::Other, self.tables.position_names()).await
    }

    async fn has_purged(&self) -> Answer<bool> {
        self.call(StoreCall::Other, self.tables.has_purged()).await
    }

    async fn max_payload_bytes(&self) -> Answer<usize> {
        self.tables.max_payload_bytes().await
    }

    async fn unfinished_of(&self, stored: &EventName, limit: u32) -> Answer<u32> {
        self.call(StoreCall::Other, self.tables.unfinished_of(stored, limit)).await
    }
}
