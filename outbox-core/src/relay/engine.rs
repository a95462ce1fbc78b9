//! The steps of a pass: claim, run, collect, mark. The parent module has the loop that calls them.

use super::{
    claim_sizer::ClaimSizer,
    context::RelayContext,
    in_flight::{Finished, InFlight},
    log::{log_stop, log_transition},
    marks::{Marks, Written},
    recovery::RecoverySchedule,
    report::PassReport,
};
use crate::{
    observe::{AttemptResult, Observed},
    row::{LeaseToken, Transition, UnreadableRow, decide_unreadable},
    store::{LOCK_TIMEOUT, Mark, OutboxStore, StoreError, StoreErrorKind},
};
use std::{future::Future, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep_until, timeout_at};

/// How long a stopping relay tries to write its last marks.
const LAST_FLUSH: Duration = Duration::from_secs(5);

pub(crate) struct Engine<S> {
    pub(super) context: Arc<RelayContext<S>>,
    pub(super) in_flight: InFlight<S>,
    pub(super) marks: Marks<S>,
    pub(super) recovery: RecoverySchedule,
    pub(super) sizer: ClaimSizer,
    pub(super) ordered_sizer: ClaimSizer,
    /// Which kind of rows the next claim begins with.
    pub(super) ordered_first: bool,
    /// Whether the last claim left out events that held enough rows.
    pub(super) left_out: bool,
    pub(super) report: PassReport,
    is_stopping: bool,
}

impl<S: OutboxStore> Engine<S> {
    pub(crate) fn new(context: &Arc<RelayContext<S>>) -> Self {
        let (config, store) = (&context.config, context.store.clone());
        Self {
            in_flight: InFlight::new(context.clone()),
            marks: Marks::new(store, config.batch_size as usize, context.now),
            recovery: RecoverySchedule::new(config.lease),
            ordered_first: true,
            left_out: false,
            sizer: ClaimSizer::unordered(),
            ordered_sizer: ClaimSizer::ordered(),
            report: PassReport::default(),
            is_stopping: false,
            context: context.clone(),
        }
    }

    /// Whether all claimed rows are handled and marked.
    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && self.marks.is_empty()
    }

    pub(crate) fn is_running(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Waits for the next wake-up. `claim_due` is ignored while there is no room for more rows. Cancel safe.
    pub(crate) async fn next_wakeup(&mut self, claim_due: impl Future<Output = ()>) -> Wakeup {
        let (wants_rows, is_running) = (self.wants_rows(), self.is_running());
        let has_room_again = wants_rows && self.has_room_again();
        let flush_at = self.marks.due().map(|due| self.context.outage.not_before(due));
        let is_writing = self.marks.is_writing();
        let recover_at = self.recovery.due(self.is_idle()).filter(|_| !self.is_stopping);
        let recover_at = recover_at.map(|due| self.context.outage.not_before(due));
        tokio::select! {
            biased;
            finished = self.in_flight.next(), if is_running => Wakeup::Finished(finished),
            written = self.marks.next_written(), if is_writing => Wakeup::Written(written),
            () = at(flush_at) => Wakeup::FlushDue,
            () = at(recover_at) => Wakeup::RecoveryDue,
            () = std::future::ready(()), if has_room_again => Wakeup::ClaimDue,
            () = claim_due, if wants_rows => Wakeup::ClaimDue,
        }
    }

    /// Marks a row that ended, and reports it.
    pub(crate) fn finish(&mut self, finished: Finished) {
        let Finished { row, token, mut transition } = finished;
        let kept = self.context.config.retention.dispatched;
        if transition == Transition::Dispatched && kept == Some(Duration::ZERO) {
            transition = Transition::Deleted;
        }
        log_transition(&row, &transition);
        let result = (!self.context.observers.is_empty()).then(|| AttemptResult::of(&row, &transition));
        let is_ordered = row.envelope.ordering_key.is_some();
        self.mark(Mark { id: row.id, token, transition, is_replay: row.replay > 0 }, result, is_ordered);
    }

    pub(super) fn fail_unreadable(&mut self, row: &UnreadableRow, token: LeaseToken) {
        let transition = decide_unreadable(row, &self.context.config.retry, fastrand::f64());
        tracing::error!(
            id = row.id.0,
            attempt = row.attempts,
            error = row.error,
            "a claimed row cannot be read"
        );
        let result =
            (!self.context.observers.is_empty()).then(|| AttemptResult::of_unreadable(row, &transition));
        let is_ordered = row.ordering_key.is_some();
        self.mark(Mark { id: row.id, token, transition, is_replay: false }, result, is_ordered);
    }

    fn mark(&mut self, mark: Mark, result: Option<AttemptResult>, is_ordered: bool) {
        self.report.decided(&mark.transition);
        self.marks.push(mark, result, is_ordered);
    }

    /// Whether marks are to be written without waiting for more.
    pub(crate) fn must_flush(&self) -> bool {
        self.marks.must_write(self.in_flight.is_empty())
    }

    /// Starts to write the marks; a wake-up reports the result.
    pub(crate) fn flush(&mut self) {
        if self.context.outage.may_try() {
            self.marks.write();
        } else {
            self.marks.postpone();
        }
    }

    /// Reports written marks. Returns whether the next rows of some ordering keys can be claimed now.
    pub(crate) fn written(&mut self, written: Written) -> bool {
        self.report.lost += written.lost;
        written.results.iter().for_each(|result| self.context.observers.notify(&Observed::Ended(result)));
        if written.lost > 0 {
            self.context.observers.notify(&Observed::LeasesLost { rows: written.lost });
            tracing::warn!(
                rows = written.lost,
                relay = self.context.name,
                "leases were lost before their rows could be marked: another relay has claimed or finished them"
            );
        }
        self.context.record("mark", written.error.map_or(Ok(()), Err));
        written.has_ordered
    }

    /// One pass from claim to mark.
    pub(crate) async fn one_pass(&mut self) -> Result<PassReport, StoreError> {
        self.recover(false).await?;
        self.drain().await?;
        self.try_claim().await?;
        self.drain().await?;
        if !self.recovery.allows_claims() {
            self.recover(true).await?;
            self.drain().await?;
        }
        Ok(self.report)
    }

    pub(super) async fn drain(&mut self) -> Result<(), StoreError> {
        while self.is_running() {
            let finished = self.in_flight.next().await;
            self.finish(finished);
        }
        let deadline = Instant::now() + LOCK_TIMEOUT;
        loop {
            self.marks.write();
            while self.marks.is_writing() {
                let mut written = self.marks.next_written().await;
                let error = written.error.take();
                let _ = self.written(written);
                if let Some(error) = error {
                    return Err(error);
                }
            }
            if !self.marks.until_held_due().await {
                return Ok(());
            }
            if Instant::now() >= deadline {
                let text = "cannot mark rows: another transaction keeps them locked; run `outbox doctor`";
                return Err(StoreError::new(StoreErrorKind::Conflict, text));
            }
        }
    }

    /// Ends gracefully; see [`Relay::run`](super::Relay::run).
    pub(crate) async fn stop(&mut self, deadline: Instant) {
        let (released_before, mut interrupted) = (self.report.released, 0);
        self.in_flight.close();
        self.is_stopping = true;
        while self.is_running() {
            // Marks are written meanwhile, so that other relays can claim released rows.
            match timeout_at(deadline, self.next_wakeup(std::future::pending())).await {
                Ok(Wakeup::Finished(finished)) => self.finish(finished),
                Ok(Wakeup::Written(written)) => drop(self.written(written)),
                Ok(Wakeup::FlushDue) => self.flush(),
                Ok(Wakeup::RecoveryDue | Wakeup::ClaimDue) => {}
                Err(_) => {
                    for finished in self.in_flight.interrupt().await {
                        let has_failed =
                            matches!(finished.transition, Transition::Retry { .. } | Transition::Dead(_));
                        interrupted += usize::from(has_failed);
                        self.finish(finished);
                    }
                }
            }
        }
        let left = self.marks.write_all(Instant::now() + LAST_FLUSH).await;
        if left > 0 {
            tracing::error!(
                "the relay stopped with unwritten marks; their rows are recovered when the leases expire"
            );
        }
        log_stop(&self.context.name, self.report.released - released_before, interrupted);
    }
}

/// The reason why the engine has to act.
pub(crate) enum Wakeup {
    Finished(Finished),
    /// A write of marks has ended, successfully or not.
    Written(Written),
    FlushDue,
    RecoveryDue,
    ClaimDue,
}

async fn at(instant: Option<Instant>) {
    match instant {
        Some(instant) => sleep_until(instant).await,
        None => std::future::pending().await,
    }
}
