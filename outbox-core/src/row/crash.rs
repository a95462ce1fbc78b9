//! Isolation of rows that may have crashed their relay.
//!
//! Usually the relay was killed for an unrelated reason, and its rows run again at full concurrency. But a row can be
//! the cause, for example because its handler exhausts the memory. So a row that was running in several consecutive
//! crashes is isolated step by step, until it is certain which row crashes its relay. Only that row becomes a dead
//! letter. It is claimed once more for that, because only the relay has the information about independent handlers
//! and steps.

/// How strictly a row is isolated from other rows after it was running in relay crashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Isolation {
    /// The row runs normally, but is claimed only if its handler can start immediately. This limits the number of rows
    /// that are blamed if the relay crashes again.
    None,
    /// The row runs alongside ordinary rows, but a relay runs only one row of this level at a time.
    Single,
    /// The row runs while its relay runs nothing else.
    Alone,
}

/// Returns the isolation level of a row after `crashes` consecutive crashes, or `None` if the row must become a dead letter.
///
/// A row always runs alone before it becomes a dead letter, so unrelated rows are never blamed.
pub fn isolation(crashes: u32, max_crashes: u32) -> Option<Isolation> {
    match max_crashes.saturating_sub(crashes) {
        0 => None,
        1 => Some(Isolation::Alone),
        2 => Some(Isolation::Single),
        _ => Some(Isolation::None),
    }
}

/// Which rows of crashed relays a claim can take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recovery {
    /// The claim can take rows that may run alongside the relay's other rows.
    Beside {
        /// The number of additional rows that the relay can run concurrently.
        slots: u32,
        /// Whether one row that needs [`Isolation::Single`] can start.
        single: bool,
    },
    /// The relay is idle, and the claim takes only one row that needs [`Isolation::Alone`].
    Alone,
}

/// What a claim does with one row of a crashed relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recovered {
    /// The row is claimed and runs again.
    Claim,
    /// The row is left for a later claim or another relay.
    Leave,
    /// The row isn't claimed, because it must run alone in an idle relay.
    NeedsIdleRelay,
    /// The row is claimed only to become a dead letter. No handler is called, so it uses none of the relay's capacity.
    Dead,
}

impl Recovery {
    /// Decides whether to claim a row of a crashed relay, and deducts a claimed row from the remaining capacity.
    /// `crashes` includes the crash that was just detected.
    pub fn take(&mut self, crashes: u32, max_crashes: u32) -> Recovered {
        match (isolation(crashes, max_crashes), self) {
            (None, _) => Recovered::Dead,
            (Some(Isolation::Alone), recovery @ Self::Alone) => {
                *recovery = Self::Beside { slots: 0, single: false };
                Recovered::Claim
            }
            (Some(Isolation::Alone), _) => Recovered::NeedsIdleRelay,
            (Some(Isolation::Single), Self::Beside { slots: slots @ 1.., single: single @ true }) => {
                *slots -= 1;
                *single = false;
                Recovered::Claim
            }
            (Some(Isolation::None), Self::Beside { slots: slots @ 1.., .. }) => {
                *slots -= 1;
                Recovered::Claim
            }
            _ => Recovered::Leave,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Recovered::*, *};

    #[test]
    fn a_row_runs_alone_before_it_dies_of_crashes() {
        let levels = (0..=4).map(|crashes| isolation(crashes, 4)).collect::<Vec<_>>();
        let expected = [Isolation::None, Isolation::None, Isolation::Single, Isolation::Alone];
        assert_eq!(levels, expected.into_iter().map(Some).chain([None]).collect::<Vec<_>>());
        assert_eq!((isolation(1, 2), isolation(2, 2)), (Some(Isolation::Alone), None));
    }

    #[test]
    fn suspects_take_only_free_slots_and_repeated_ones_come_one_by_one() {
        let mut recovery = Recovery::Beside { slots: 3, single: true };
        let taken = [1, 2, 2, 3, 4, 1, 1].map(|crashes| recovery.take(crashes, 4));
        assert_eq!(taken, [Claim, Claim, Leave, NeedsIdleRelay, Dead, Claim, Leave]);
        let mut idle = Recovery::Alone;
        assert_eq!([1, 3, 3].map(|crashes| idle.take(crashes, 4)), [Leave, Claim, NeedsIdleRelay]);
    }
}
