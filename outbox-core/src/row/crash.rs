//! Isolation of rows that may have crashed their relay.
//!
//! Usually the relay was killed, and its rows have nothing to do with it: they run again at full speed. But a row can
//! be the reason, for example because its handler uses up the memory. So a row that was running in several crashes in a
//! row is isolated step by step, until it is certain which row kills its relay. Only that row becomes a dead letter.
//! It is claimed once more for that, because the relay knows its independent handlers and the calls that mustn't repeat.

/// How a row runs after crashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Isolation {
    /// At full speed, but it is claimed only if a handler can start at once. The next crash then has few suspects.
    None,
    /// Beside other rows, but only one such row at a time in a relay.
    Single,
    /// With nothing beside it in the relay.
    Alone,
}

/// Returns how a row runs after it was running in `crashes` crashes in a row, or `None` if it is a dead letter.
///
/// It always runs alone before it dies, so no other row dies with it.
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
    /// Beside the rows that the relay runs already.
    Beside {
        /// Free handler slots.
        slots: u32,
        /// Whether one row that needs [`Isolation::Single`] can start.
        single: bool,
    },
    /// Only one row that needs [`Isolation::Alone`], because the relay runs nothing else.
    Alone,
}

/// What a claim does with one row of a crashed relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recovered {
    /// It claims the row.
    Claim,
    /// It leaves the row for later, or for another relay.
    Leave,
    /// It leaves the row, which waits for a relay that runs nothing else.
    NeedsIdleRelay,
    /// It claims the row, which needs no slot: the relay makes it a dead letter without a call.
    Dead,
}

impl Recovery {
    /// Decides about the next row, and counts it. `crashes` includes the crash that is found now.
    pub fn take(&mut self, crashes: u32, max_crashes: u32) -> Recovered {
        match (isolation(crashes, max_crashes), self) {
            (None, _) => Recovered::Dead,
            (Some(Isolation::Alone), recovery @ Self::Alone) => {
                *recovery = Self::Beside { slots: 0, single: false };
                Recovered::Claim
            }
            (Some(Isolation::Alone), _) => Recovered::NeedsIdleRelay,
            (Some(Isolation::Single), Self::Beside { slots: slots @ 1.., single: single @ true }) => {
                (*slots, *single) = (*slots - 1, false);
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
