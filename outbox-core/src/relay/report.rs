//! The report of a pass.

use crate::row::Transition;

/// Counts the rows of one `Relay::pass` by outcome. A copy of an event that is queued for one handler is a row too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PassReport {
    /// Claimed rows.
    pub claimed: u64,
    /// Claimed rows that were running in a relay when it crashed.
    pub recovered: u64,
    /// Rows for which each handler has either succeeded or received a copy in its own queue.
    pub dispatched: u64,
    /// Rows that are retried later.
    pub retried: u64,
    /// Rows that wait without using an attempt, because a handler is paused or its dependency is down.
    pub waiting: u64,
    /// Rows that became dead letters.
    pub dead: u64,
    /// Rows that were abandoned because their `give_up_after` had passed. They need no action from an operator.
    pub too_late: u64,
    /// Rows that were released without being started.
    pub released: u64,
    /// Rows whose lease was lost before they could be marked: another relay has them, or has finished them.
    pub lost: u64,
}

impl PassReport {
    pub(crate) fn add(&mut self, other: &Self) {
        let Self { claimed, recovered, dispatched, retried, waiting, dead, too_late, released, lost } = other;
        self.claimed += claimed;
        self.recovered += recovered;
        self.dispatched += dispatched;
        self.retried += retried;
        self.waiting += waiting;
        self.dead += dead;
        self.too_late += too_late;
        self.released += released;
        self.lost += lost;
    }

    pub(crate) fn count_transition(&mut self, transition: &Transition) {
        let count = match transition {
            Transition::Dispatched | Transition::Deleted => &mut self.dispatched,
            Transition::Retry { .. } => &mut self.retried,
            Transition::Wait { .. } => &mut self.waiting,
            Transition::Dead(_) => &mut self.dead,
            Transition::TooLate => &mut self.too_late,
            Transition::Release => &mut self.released,
            Transition::HandOver { then, .. } | Transition::Leased { then, .. } => {
                return self.count_transition(then);
            }
        };
        *count += 1;
    }
}
