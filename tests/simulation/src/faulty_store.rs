//! The store of one process. It adds latencies and faults to the calls.

use crate::{
    database::{Database, Tables},
    events,
    history::{Entry, Process},
    scenario::{Fault, StoreCall},
};
use chrono::{DateTime, Utc};
use outbox_core::{
    Envelope, EventName, MessageId, OutboxRow, OutboxStore, StoreError, StoreErrorKind,
    consume::{InboundStore, PositionChange, Positions},
    spi::{
        Announcement, ClaimRequest, Claimed, Control, HandlerSets, Mark, MarkReport, Purge, PurgeReport,
        Recovery, Renewal, RenewalReport, RetryFailing, RetryReport,
    },
};
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::{Instant, sleep};

type Answer<T> = Result<T, StoreError>;

pub(crate) struct FaultyStore<D> {
    tables: Tables<D>,
    process: Process,
    /// The last announcement. The relay times its heartbeats by the real clock, so this store repeats them.
    announced: Arc<Mutex<Option<(Instant, Announced)>>>,
}

impl<D> Clone for FaultyStore<D> {
    fn clone(&self) -> Self {
        Self { tables: self.tables.clone(), process: self.process, announced: self.announced.clone() }
    }
}

#[derive(Clone, Copy)]
enum Claim {
    Unordered,
    Ordered(Recovery),
    Recover(Recovery),
}

/// An announcement that owns its parts.
#[derive(Clone)]
struct Announced {
    relay: String,
    program: String,
    handlers: HandlerSets,
    publications: Vec<String>,
    lasts: Duration,
    is_new: bool,
}

impl<D: Database> FaultyStore<D> {
    pub(crate) fn new(tables: Tables<D>, process: Process) -> Self {
        Self { tables, process, announced: Arc::default() }
    }

    fn fault(&self, call: StoreCall, applies: impl Fn(Fault) -> bool) -> Option<Fault> {
        let Tables { stage, side, .. } = &self.tables;
        let fault = stage.fault(*side, call, applies)?;
        stage.note(|| format!("{}: {call:?} {fault:?}", self.process));
        Some(fault)
    }

    /// Makes a call that has no effect after its caller has given up.
    async fn call<T>(&self, call: StoreCall, effect: impl Future<Output = Answer<T>>) -> Answer<T> {
        self.before(call).await?;
        let answer = effect.await;
        self.after(call).await.and(answer)
    }

    async fn before(&self, call: StoreCall) -> Answer<()> {
        if self.tables.stage.is_down(self.tables.side) {
            return Err(error(StoreErrorKind::Unavailable));
        }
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
        stage.state().late_calls += 1;
        tokio::spawn(async move {
            sleep(time).await;
            stage.note(|| format!("{process}: {call:?} arrives"));
            effect.await;
            stage.state().late_calls -= 1;
        });
        Err(error(StoreErrorKind::Unavailable))
    }

    /// The way to the database, or back. Calls without rows take no time, which keeps idle relays cheap.
    async fn travel(&self) {
        let stage = &self.tables.stage;
        sleep(stage.up_to(stage.settings.store_time) + Duration::from_micros(1)).await;
    }

    async fn disturbed_claim(&self, claim: Claim, request: &ClaimRequest<'_>) -> Answer<Claimed> {
        self.report_start();
        self.unless_late(StoreCall::Claim, |store| {
            let (name, routes) = (request.claimed_by.to_owned(), request.routes.to_vec());
            let rest = ClaimRequest { claimed_by: "", routes: &[], proceed: &[], ..*request };
            async move { store.take(claim, &ClaimRequest { claimed_by: &name, routes: &routes, ..rest }).await }
        })?;
        self.before(StoreCall::Claim).await?;
        let claimed = self.take(claim, request).await?;
        if !claimed.rows.is_empty() {
            self.after(StoreCall::Claim).await?;
        }
        if !claimed.rows.is_empty() || claimed.needs_idle_relay {
            self.travel().await;
        }
        Ok(claimed)
    }

    async fn take(&self, claim: Claim, request: &ClaimRequest<'_>) -> Answer<Claimed> {
        let call = self.tables.call(|store, now| async move {
            let request = ClaimRequest { now, ..*request };
            match claim {
                Claim::Unordered => store.claim(&request).await,
                Claim::Ordered(recovery) => store.claim_ordered(&request, recovery).await,
                Claim::Recover(recovery) => store.recover(&request, recovery).await,
            }
        });
        let claimed = call.await?;
        for row in &claimed.rows {
            let event = || events::number(&row.envelope.payload);
            self.tables.stage.note(|| format!("{} claims row {} (event {})", self.process, row.id, event()));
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

    async fn write(&self, marks: &[Mark]) -> Answer<MarkReport> {
        let report = self.tables.call(|store, now| store.mark(marks, now)).await;
        self.tables.stage.note(|| {
            let marks: Vec<_> = marks.iter().map(describe).collect();
            format!("{} marks {}: {report:?}", self.process, marks.join(", "))
        });
        report
    }

    async fn extend(&self, renewal: &Renewal<'_>) -> Answer<RenewalReport> {
        self.tables.call(|store, now| async move { store.renew(&Renewal { now, ..*renewal }).await }).await
    }

    async fn publish(&self, announced: &Announced) -> Answer<()> {
        let Announced { relay, program, handlers, lasts, is_new, .. } = announced;
        let publications: &Vec<_> = &announced.publications.iter().map(String::as_str).collect();
        let (lasts, is_new, proceed) = (*lasts, *is_new, &[]);
        let call = self.tables.call(|store, now| async move {
            store
                .announce(&Announcement {
                    relay,
                    program,
                    handlers,
                    publications,
                    proceed,
                    lasts,
                    is_new,
                    now,
                })
                .await
        });
        call.await
    }
}

fn error(kind: StoreErrorKind) -> StoreError {
    StoreError::new(kind, "simulated fault")
}

fn describe(mark: &Mark) -> String {
    let transition = format!("{:?}", mark.transition);
    format!("row {} {}", mark.id, transition.split([' ', '(']).next().unwrap_or_default())
}

impl<D: Database> OutboxStore for FaultyStore<D> {
    async fn check(&self) -> Answer<()> {
        self.call(StoreCall::Other, self.tables.call(|store, _| store.check())).await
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

    async fn mark(&self, marks: &[Mark], _: Option<DateTime<Utc>>) -> Answer<MarkReport> {
        self.travel().await;
        self.unless_late(StoreCall::Mark, |store| {
            let marks = marks.to_vec();
            async move { store.write(&marks).await }
        })?;
        self.call(StoreCall::Mark, self.write(marks)).await
    }

    async fn renew(&self, renewal: &Renewal<'_>) -> Answer<RenewalReport> {
        self.unless_late(StoreCall::Renew, |store| {
            let (rows, lease) = (renewal.rows.to_vec(), renewal.lease);
            async move { store.extend(&Renewal { rows: &rows, lease, now: None }).await }
        })?;
        self.call(StoreCall::Renew, self.extend(renewal)).await
    }

    async fn retry_failing(&self, request: &RetryFailing<'_>) -> Answer<RetryReport> {
        let retry = |store, now| async move {
            D::Store::retry_failing(store, &RetryFailing { now, ..*request }).await
        };
        self.call(StoreCall::Other, self.tables.call(retry)).await
    }

    async fn purge(&self, purge: &Purge) -> Answer<PurgeReport> {
        let purge = |store, now| async move { D::Store::purge(store, &Purge { now, ..*purge }).await };
        self.call(StoreCall::Other, self.tables.call(purge)).await
    }

    async fn announce(&self, announcement: &Announcement<'_>) -> Answer<()> {
        let announced = Announced {
            relay: announcement.relay.to_owned(),
            program: announcement.program.to_owned(),
            handlers: announcement.handlers.clone(),
            publications: announcement.publications.iter().map(|id| (*id).to_owned()).collect(),
            lasts: announcement.lasts,
            is_new: announcement.is_new,
        };
        *self.announced.lock().unwrap() = Some((Instant::now(), announced.clone()));
        self.unless_late(StoreCall::Announce, |store| {
            let announced = announced.clone();
            async move { store.publish(&announced).await }
        })?;
        self.travel().await;
        self.call(StoreCall::Announce, self.publish(&announced)).await
    }

    async fn withdraw(&self, relay: &str) -> Answer<()> {
        self.call(StoreCall::Announce, self.tables.call(|store, _| store.withdraw(relay))).await
    }

    async fn control(&self, _: Option<DateTime<Utc>>) -> Answer<Control> {
        let due = self.announced.lock().unwrap().take_if(|(at, _)| at.elapsed() >= Duration::from_secs(10));
        if let Some((at, last)) = due {
            let heartbeat = Announced { is_new: at.elapsed() >= Duration::from_secs(20), ..last };
            let is_sent = self.call(StoreCall::Announce, self.publish(&heartbeat)).await.is_ok();
            *self.announced.lock().unwrap() = Some((if is_sent { Instant::now() } else { at }, heartbeat));
        }
        self.call(StoreCall::Control, self.tables.call(OutboxStore::control)).await
    }

    async fn unfinished_events(&self) -> Answer<BTreeSet<EventName>> {
        self.call(StoreCall::Other, self.tables.call(|store, _| store.unfinished_events())).await
    }

    async fn find(&self, id: MessageId) -> Answer<Option<OutboxRow>> {
        self.call(StoreCall::Other, self.tables.call(|store, _| store.find(id))).await
    }
}

impl<D: Database> InboundStore for FaultyStore<D> {
    async fn store_received(
        &self,
        name: &str,
        events: &[Envelope],
        change: &PositionChange,
    ) -> Answer<Option<u64>> {
        self.travel().await;
        self.unless_late(StoreCall::Receive, |Self { tables, .. }| {
            let (name, events, change) = (name.to_owned(), events.to_vec(), change.clone());
            async move { tables.call(|store, _| store.store_received(&name, &events, &change)).await }
        })?;
        self.call(StoreCall::Receive, self.tables.call(|store, _| store.store_received(name, events, change)))
            .await
    }

    async fn positions(&self, subscription: &str) -> Answer<Positions> {
        self.call(StoreCall::Other, self.tables.call(|store, _| store.positions(subscription))).await
    }

    async fn unfinished(&self, limit: u32) -> Answer<u32> {
        self.call(StoreCall::Other, self.tables.call(|store, _| store.unfinished(limit))).await
    }
}
