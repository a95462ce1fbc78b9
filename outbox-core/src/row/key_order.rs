//! Chooses the rows of an ordering key that can be claimed.
//!
//! The guarantee for each key: a row isn't dispatched before all earlier rows of the key are dispatched or resolved.
//! The ids give the order, because they are assigned under the key's lock.
//!
//! * A claim takes an unbroken run from the first live row of a key. The first row that isn't dispatched ends the run:
//!   the relay releases the rows behind it.
//! * A dead letter blocks its key until it is resolved, unless its event says `on_dead = proceed`. Its replay waits
//!   only for the replays of the key's earlier dead letters.
//! * A row that the relay has no handler for blocks its key for that relay.
//! * The order of *first completions* is kept. A relay that lost its lease can repeat rows; `claims` distinguishes it
//!   from the new owner.

/// Whether a row can be claimed, and whether it blocks the later rows of its ordering key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyRowState {
    /// The row can be claimed.
    Ready,
    /// The row is dispatched, or a resolved dead letter, and blocks nothing.
    Finished,
    /// The row blocks its key: it is in flight, due later, a dead letter, or has no handler in this relay.
    Blocking,
}

/// Returns the positions of the rows to claim, at most `limit`. `rows` are the first rows of a key in the order of
/// their ids.
pub fn run(rows: &[KeyRowState], limit: usize) -> impl Iterator<Item = usize> {
    let unblocked = rows.iter().take_while(|state| **state != KeyRowState::Blocking).enumerate();
    unblocked.filter(|(_, state)| **state == KeyRowState::Ready).map(|(index, _)| index).take(limit)
}

/// Returns how many rows a claim takes from each key: `limit` divided evenly among the keys, rounded up.
pub fn rows_per_key(limit: u32, keys: usize) -> usize {
    (limit as usize).div_ceil(keys.max(1))
}

#[cfg(test)]
mod tests {
    use super::{KeyRowState::*, *};

    #[test]
    fn a_run_ends_at_the_first_row_that_blocks() {
        let claimed = |rows: &[KeyRowState], limit| run(rows, limit).collect::<Vec<_>>();
        assert_eq!(claimed(&[Ready, Ready, Blocking, Ready], 9), [0, 1]);
        assert_eq!(claimed(&[Finished, Ready, Finished, Ready], 9), [1, 3]);
        assert_eq!(claimed(&[Ready, Ready, Ready], 2), [0, 1]);
        assert_eq!(claimed(&[Blocking, Ready], 9), [0; 0]);
        assert_eq!(claimed(&[], 9), [0; 0]);
    }

    #[test]
    fn a_claim_is_spread_over_its_keys() {
        assert_eq!([rows_per_key(100, 1), rows_per_key(100, 10), rows_per_key(100, 100)], [100, 10, 1]);
        assert_eq!([rows_per_key(10, 3), rows_per_key(10, 0)], [4, 10]);
    }
}
