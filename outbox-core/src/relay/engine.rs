//! The steps of a pass: claim, run, collect, mark. The parent module has the loop that calls them.

use super::{
    context::RelayContext,
    feed::Feed,
    in_flight::{Finished, Task},
    log::{log_stop, log_transition},
    marks::{Marks, PendingMark, Written},
    recovery::RecoverySchedule,
    report::PassReport,
};
use crate::{
    observe::{AttemptResult, Observed},
    row::{LeaseToken, Transition, UnreadableRow, decide_unreadable},
    store::{LOCK_TIMEOUT, Mark, OutboxStore, StoreError, StoreErrorKind, delivery::Table},
    tuning::LAST_WRITE,
};
use std::{
    future::{Future, pending},
    sync::Arc,
};
use tokio::time::{Instant, sleep_until, timeout_at};

pub(crate) struct Engine<S> {
    pub(super) context: Arc<RelayContext<S>>,
    feeds: [Feed<S>; 2],
    pub(super) marks: Marks<S>,
    pub(super) recovery: RecoverySchedule,
    pub(super) report: PassReport,
    /// Counts the claimed rows that may not call all their handlers.
    pub(super) uncalled: usize,
    is_stopping: bool,
}

impl<S: OutboxStore> Engine<S> {
    pub(crate) fn new(context: &Arc<RelayContext<S>>, recovery: RecoverySchedule) -> Self {
        let (config, store) = (&context.config, context.store.clone());
        Self {
            feeds: Table::ALL.map(|table| Feed::new(context, table)),
            marks: Marks::new(store, config.batch_size as usize, context.now),
            recovery,
            report: PassReport::default(),
            uncalled: 0,
            is_stopping: false,
            context: context.clone(),
        }
    }

    pub(super) fn feed(&self, table: Table) -> &Feed<S> {
        &self.feeds[table as usize]
    }

    pub(super) fn feed_mut(&mut self, table: Table) -> &mut Feed<S> {
        &mut self.feeds[table as usize]
    }

    pub(super) fn count_slow_calls(&mut self) {
        self.feeds.iter_mut().for_each(|feed| feed.in_flight.count_slow_calls());
    }

    /// Whether all claimed rows are handled and marked.
    pub(super) fn is_idle(&self) -> bool {
        !self.is_running() && self.marks.is_empty()
    }

    pub(crate) fn is_running(&self) -> bool {
        self.feeds.iter().any(|feed| !feed.in_flight.is_empty())
    }

    /// Waits for the next wake-up. `claim_due` gets for each table whether there is room for its rows. Cancel safe.
    pub(crate) async fn next_wakeup<F: Future<Output = Table>>(
        &mut self,
        claim_due: impl FnOnce([bool; 2]) -> F,
    ) -> Wakeup {
        let wants_rows = Table::ALL.map(|table| !self.is_stopping && self.wants_rows(table));
        let has_room_again =
            |table: &Table| wants_rows[*table as usize] && self.feed(*table).has_room_again();
        let has_room_again = Table::ALL.into_iter().find(has_room_again);
        let flush_at = self.marks.due().map(|due| self.context.outage.not_before(due));
        let is_writing = self.marks.is_writing();
        let recover_at = self.recovery.due(self.is_idle()).filter(|_| !self.is_stopping);
        let recover_at = recover_at.map(|due| self.context.outage.not_before(due));
        let claim = async {
            match has_room_again {
                Some(table) => table,
                None => claim_due(wants_rows).await,
            }
        };
        tokio::select! {
            biased;
            finished = next_finished(&mut self.feeds) => Wakeup::Finished(finished),
            written = self.marks.next_written(), if is_writing => Wakeup::Written(written),
            () = at(flush_at) => Wakeup::FlushDue,
            () = at(recover_at) => Wakeup::RecoveryDue,
            table = claim => Wakeup::ClaimDue(table),
        }
    }

    /// Marks a row that ended, and reports it.
    pub(crate) fn finish(&mut self, finished: Finished) {
        let Finished { task: Task { row, token, handler, hand_over, place, .. }, mut transition, awaited } =
            finished;
        log_transition(&row, &transition);
        let is_delivered = handler.is_some() && transition == Transition::Dispatched;
        let is_observed = !self.context.observers.is_empty() && !is_delivered;
        let mut result = is_observed.then(|| AttemptResult::of(&row, &transition));
        if let Some(AttemptResult::Dead(letter)) = &mut result {
            letter.handler = handler;
        }
        let is_kept = !self.context.config.retention.deletes_at_once();
        // A delivery is only a copy.
        if is_delivered || (transition == Transition::Dispatched && !is_kept) {
            transition = Transition::Deleted;
        }
        if !hand_over.is_empty() && transition.has_result() {
            transition = Transition::HandOver { handlers: hand_over, then: Box::new(transition) };
        }
        self.report.decided(&transition);
        let mark = Mark { id: row.id, token, transition, is_replay: row.replay > 0 };
        self.marks.push(
            PendingMark::new(mark, result, row.envelope.ordering_key.is_some(), place).awaiting(awaited),
        );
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
        self.report.decided(&transition);
        let mark = Mark { id: row.id, token, transition, is_replay: false };
        self.marks.push(PendingMark::new(mark, result, row.ordering_key.is_some(), None));
    }

    /// Whether marks are to be written without waiting for more.
    pub(crate) fn must_flush(&self) -> bool {
        self.marks.must_write(!self.is_running())
    }

    /// Starts to write the marks; a wake-up reports the result.
    pub(crate) fn flush(&mut self) {
        if self.context.outage.may_try() {
            self.marks.write();
        } else {
            self.marks.postpone();
        }
    }

    /// Reports written marks. Returns for each table whether it has rows that can be claimed now.
    pub(crate) fn written(&mut self, written: Written) -> [bool; 2] {
        self.report.lost += written.lost;
        written.awaited.iter().for_each(|handler| self.context.gates.marked(handler));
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
        for (feed, is_freed) in self.feeds.iter_mut().zip(written.frees) {
            feed.holds_all_keys &= !is_freed;
        }
        written.frees
    }

    /// One pass from claim to mark.
    pub(crate) async fn one_pass(&mut self) -> Result<PassReport, StoreError> {
        self.recover(false).await?;
        self.drain().await?;
        for table in Table::ALL {
            self.try_claim(table).await?;
            self.drain().await?;
        }
        if !self.recovery.allows_claims() {
            self.recover(true).await?;
            self.drain().await?;
        }
        Ok(self.report)
    }

    pub(super) async fn drain(&mut self) -> Result<(), StoreError> {
        while self.is_running() {
            let finished = next_finished(&mut self.feeds).await;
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
            if !self.marks.is_empty() {
                continue;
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
        self.feeds.iter().for_each(|feed| feed.in_flight.close());
        self.is_stopping = true;
        while self.is_running() {
            // Marks are written meanwhile, so that other relays can claim released rows.
            match timeout_at(deadline, self.next_wakeup(|_| pending())).await {
                Ok(Wakeup::Finished(finished)) => self.finish(finished),
                Ok(Wakeup::Written(written)) => drop(self.written(written)),
                Ok(Wakeup::FlushDue) => self.flush(),
                Ok(Wakeup::RecoveryDue | Wakeup::ClaimDue(_)) => {}
                Err(_) => {
                    let [events, deliveries] = &mut self.feeds;
                    let ended = tokio::join!(events.in_flight.interrupt(), deliveries.in_flight.interrupt());
                    for finished in ended.0.into_iter().chain(ended.1) {
                        let has_failed =
                            matches!(finished.transition, Transition::Retry { .. } | Transition::Dead(_));
                        interrupted += usize::from(has_failed);
                        self.finish(finished);
                    }
                }
            }
        }
        let left = self.marks.write_all(Instant::now() + LAST_WRITE).await;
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
    ClaimDue(Table),
}

/// Returns the next row that ended; pending while there is none. Cancel safe.
async fn next_finished<S: OutboxStore>([events, deliveries]: &mut [Feed<S>; 2]) -> Finished {
    tokio::select! {
        biased;
        finished = events.in_flight.next() => finished,
        finished = deliveries.in_flight.next() => finished,
    }
}

async fn at(instant: Option<Instant>) {
    match instant {
        Some(instant) => sleep_until(instant).await,
        None => pending().await,
    }
}
