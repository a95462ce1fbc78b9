//! Turns the rows that have ended into marks, with their hand-overs.

use super::{InFlight, capacity::RowEnd};
use crate::{
    handler::Dispatch,
    observe::AttemptResult,
    origin::log,
    relay::{
        gate::not_started,
        log::{log_recovery, log_transition},
        mark::{MarkNotice, PendingMark},
        row::{DirectResults, EndedRow, Row, RowTask, next_state},
    },
    row::{HandlerReport, LeaseToken, Transition, decide_unreadable},
    store::{Claimed, Mark},
};

impl InFlight {
    /// Adds the rows of a claim to the report, and fails the rows that can't be read.
    pub(in crate::relay) fn count(&mut self, claimed: &Claimed, token: LeaseToken) {
        self.report.claimed += (claimed.rows.len() + claimed.unreadable.len()) as u64;
        let recovered = claimed.rows.iter().filter(|row| row.crashes > 0).count() as u64;
        if recovered > 0 {
            log_recovery(&self.shared.name, recovered);
        }
        self.report.recovered += recovered;
        for row in &claimed.unreadable {
            let transition = decide_unreadable(row, &self.shared.config.retry, fastrand::f64());
            log!(
                error,
                id = row.id.0,
                attempt = row.attempts,
                error = row.error,
                "a claimed row cannot be read"
            );
            let is_observed = !self.shared.observers.is_empty();
            let result = is_observed.then(|| AttemptResult::of_unreadable(row, &transition));
            self.report.count_transition(&transition);
            let mark = Mark { id: row.id, token, transition, is_replay: false };
            self.marks.push_back(PendingMark::new(mark, result, row.ordering_key.is_some()));
        }
    }

    /// Queues `transition` as the result of a claimed row, without calling its handlers.
    pub(in crate::relay) fn skip(&mut self, task: &RowTask, transition: Transition) {
        let mark = self.mark(task, transition, DirectResults::default());
        self.marks.push_back(mark);
    }

    /// Queues the marks of rows that have ended.
    pub(super) fn end_all(&mut self, rows: Vec<EndedRow>) {
        for EndedRow { row, mut transition, lease, mut direct } in rows {
            // A release would forget the direct calls, so the row is postponed as if one of its own handlers had run.
            let called = direct.succeeded.first().map(ToString::to_string).or(direct.leased.first().cloned());
            if called.is_some() && !transition.has_result() {
                let reports = [(called, Ok(())), (None, Err(not_started()))];
                let reports = reports.map(|(handler, result)| HandlerReport { handler, result });
                transition = next_state(&self.shared, &row.task.claimed, &reports);
            }
            let may_wait = self.free_capacity(&row, &transition) && transition == Transition::Dispatched;
            let notice = (!direct.leased.is_empty()).then(|| MarkNotice(row.number, self.to_loop.clone()));
            let dispatch = direct.dispatch.take();

            let mut mark = self.mark(&row.task, transition, direct);
            (mark.may_wait, mark.lease, mark.notice) = (may_wait, lease, notice);
            mark.is_written = dispatch.as_ref().is_some_and(Dispatch::is_stored);
            if dispatch.is_some() && !mark.transition().handed_over().is_empty() {
                mark.set_in_doubt();
            }
            let awaited = std::mem::take(&mut row.results().awaited);
            self.marks.push_back(mark.in_run(row.order.clone(), row.is_last_of_run, awaited));
        }
    }

    /// Frees the capacity of a row that has ended. Returns whether its event type is at its concurrency limit.
    fn free_capacity(&mut self, row: &Row, transition: &Transition) -> bool {
        // The delivery of a direct call has the number of its event, and uses no capacity.
        if self.direct.is_some() && row.task.delivery_of.is_some() {
            return false;
        }
        self.rows.remove(&row.number);
        self.payload_bytes -= row.task.claimed.envelope.payload.len() as u64;
        self.suspects -= usize::from(row.task.claimed.crashes > 0);
        let has_more = self.rows.range(row.run..).next().is_some_and(|(_, (next, _))| next.run == row.run);
        if let Some(group) = row.group_of_run {
            let end = RowEnd {
                ends_run: !has_more,
                is_new: row.number >= self.first_new,
                has_result: transition.has_result(),
                has_lingered: self.lingering.remove(&row.number),
            };
            self.groups.end_row(group, end, crate::clock::now());
        }
        row.group.is_some_and(|group| self.slots.are_all_taken(group))
    }

    /// Logs and counts a finished row, and builds its mark, which includes its hand-over.
    fn mark(&mut self, task: &RowTask, mut transition: Transition, direct: DirectResults) -> PendingMark {
        let RowTask { claimed: row, token, delivery_of, hand_over, .. } = task;
        log_transition(row, &transition);

        let is_dispatched = transition == Transition::Dispatched;
        // A delivery is only a copy, so its success isn't observed as a dispatch. The store keeps it if it has failed.
        let is_copy = is_dispatched && delivery_of.is_some();
        let is_observed = !self.shared.observers.is_empty() && !is_copy;
        let mut result = is_observed.then(|| AttemptResult::of(row, &transition));
        if let Some(AttemptResult::Dead(letter)) = &mut result {
            letter.handler.clone_from(delivery_of);
        }

        if is_copy || (is_dispatched && self.shared.config.retention.deletes_immediately()) {
            transition = Transition::Deleted;
        }
        if !direct.leased.is_empty() {
            let lease = self.shared.config.lease;
            transition = Transition::Leased { handlers: direct.leased, lease, then: Box::new(transition) };
        }
        let is_owed = |id: &&String| !direct.succeeded.iter().any(|done| **done == ***id);
        let handlers: Vec<_> = hand_over.iter().filter(is_owed).cloned().collect();
        if !handlers.is_empty() && transition.has_result() {
            transition = Transition::HandOver { handlers, then: Box::new(transition) };
        }

        self.report.count_transition(&transition);
        let mark = Mark { id: row.id, token: *token, transition, is_replay: row.replay > 0 };
        PendingMark::new(mark, result, row.envelope.ordering_key.is_some())
    }
}
