//! The state of the model.

use super::World;
use outbox_core::{Status, spi::RowState};

/// A row in the database. Instead of times, it has flags for what is due or expired.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[allow(clippy::struct_excessive_bools)] // The columns of a row.
pub(super) struct Row {
    pub(super) key: u8,
    pub(super) status: Status,
    pub(super) attempts: u8,
    pub(super) is_due: bool,
    /// Its lease has expired.
    pub(super) is_expired: bool,
    /// Consecutive crashes in which it was running.
    pub(super) crashes: u8,
    /// Whether it is in the queue when it is due.
    pub(super) has_turn: bool,
    pub(super) is_resolved: bool,
    pub(super) replay_of: Option<u8>,
    /// Its handler has succeeded.
    pub(super) is_handled: bool,
    /// Whether its handler may run again, because a relay lost the row.
    pub(super) may_repeat: bool,
}

/// A relay, with the rows that it has claimed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct Relay {
    pub(super) claim: Claim,
    /// The rows of a key that were claimed together, in order.
    pub(super) runs: Vec<Vec<Entry>>,
}

/// The progress of a claim.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum Claim {
    #[default]
    No,
    /// The rows of the queue were read, each with its place in its key.
    Found(Vec<(u8, u8)>),
    /// The lanes of these keys are locked. Their first rows were read, and whether each was due then.
    Read { found: Vec<(u8, u8)>, keys: Vec<u8>, rows: Vec<(u8, bool)> },
    /// Rows are claimed, but not committed. Other rows of these keys wait.
    Taken { found: Vec<(u8, u8)>, keys: Vec<u8>, open: Vec<u8>, blocked: Vec<u8> },
}

/// A row in a relay's memory.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct Entry {
    pub(super) row: u8,
    pub(super) attempts: u8,
    /// Its token is still the row's.
    pub(super) owns: bool,
    /// The lease is valid by the relay's clock.
    pub(super) in_time: bool,
    pub(super) stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum Stage {
    /// Its claim isn't committed yet.
    New,
    Waiting,
    Running,
    Ended(Ending),
    Marked,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum Ending {
    Dispatched,
    Retry,
    Dead,
    Release,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct State {
    pub(super) rows: Vec<Row>,
    pub(super) relays: [Relay; 2],
    /// The remaining number of [`World::troubles`].
    pub(super) troubles: u8,
    /// The remaining number of [`World::ends`], if it is limited.
    pub(super) ends: u8,
}

impl Row {
    pub(super) fn pending(key: u8) -> Self {
        Self {
            key,
            status: Status::Pending,
            attempts: 0,
            is_due: true,
            is_expired: false,
            crashes: 0,
            has_turn: true,
            is_resolved: false,
            replay_of: None,
            is_handled: false,
            may_repeat: false,
        }
    }

    pub(super) fn is_live(&self) -> bool {
        matches!(self.status, Status::Pending | Status::Claimed)
    }

    pub(super) fn is_ready(&self) -> bool {
        self.status == Status::Pending && self.is_due
    }

    /// Whether it is dispatched, or a dead letter that doesn't block its key.
    pub(super) fn is_done(&self, proceeds: bool) -> bool {
        !self.is_live() && (self.status == Status::Dispatched || self.is_resolved || proceeds)
    }

    fn is_owed(&self) -> bool {
        self.is_live() || (self.status == Status::Dead && !self.is_resolved)
    }
}

impl State {
    pub(super) fn initial(world: &World) -> Self {
        let keys = (0_u8..).zip(world.keys);
        let rows = keys.flat_map(|(key, rows)| (0..*rows).map(move |_| Row::pending(key))).collect();
        Self { rows, relays: Default::default(), troubles: world.troubles, ends: world.ends.unwrap_or(0) }
    }

    /// Whether all rows are dispatched or resolved.
    pub(super) fn is_finished(&self) -> bool {
        !self.rows.iter().any(Row::is_owed)
    }

    /// Removes differences that have no effect, so that the search visits fewer states: the order of the relays, rows
    /// that a relay has lost and can no longer change, and the exact number of attempts beyond the maximum.
    pub(super) fn normal(mut self, world: &World) -> Self {
        let too_many = u8::try_from(world.max_attempts).map_or(u8::MAX, |most| most + 1);
        for row in &mut self.rows {
            row.attempts = row.attempts.min(too_many);
            row.may_repeat &= row.is_live();
        }
        for relay in &mut self.relays {
            let rows = &self.rows;
            let matters = |entry: &Entry| match entry.stage {
                Stage::Marked => false,
                _ if entry.owns || !world.marks_name_tokens => true,
                stage => stage == Stage::Running && !rows[usize::from(entry.row)].is_handled,
            };
            for run in &mut relay.runs {
                run.retain(matters);
                for entry in run {
                    entry.attempts = if entry.owns { entry.attempts.min(too_many) } else { 0 };
                }
            }
            relay.runs.retain(|run| !run.is_empty());
            relay.runs.sort();
            relay.runs.dedup();
        }
        self.relays.sort();
        self
    }

    /// The live rows of a key, without replays.
    pub(super) fn of_key(&self, key: u8) -> impl Iterator<Item = u8> {
        let is_of_key = move |row: &Row| row.key == key && row.is_live() && row.replay_of.is_none();
        (0_u8..).zip(&self.rows).filter(move |(_, row)| is_of_key(row)).map(|(id, _)| id)
    }

    /// The first row of a key that no relay has claimed.
    pub(super) fn first_waiting(&self, key: u8) -> Option<u8> {
        self.of_key(key).find(|id| self.rows[usize::from(*id)].status == Status::Pending)
    }

    /// Whether a claim has locked the lane of a key.
    pub(super) fn is_locked(&self, world: &World, key: u8) -> bool {
        let is_held = |claim: &Claim| match claim {
            Claim::Read { keys, .. } | Claim::Taken { keys, .. } => {
                keys.contains(&key) || (world.shares_lane && !keys.is_empty())
            }
            Claim::No | Claim::Found(_) => false,
        };
        self.relays.iter().any(|relay| is_held(&relay.claim))
    }

    /// Gives the turn of a key to its first waiting row.
    pub(super) fn give_turn(&mut self, world: &World, key: u8) {
        if let Some(id) = self.first_waiting(key).filter(|_| world.turns_are_given) {
            self.rows[usize::from(id)].has_turn = true;
        }
    }

    /// Whether a dead letter blocks a key.
    pub(super) fn is_blocked(&self, world: &World, key: u8) -> bool {
        let blocks = |row: &Row| row.key == key && row.status == Status::Dead && !row.is_resolved;
        world.dead_letters_block && !world.proceeds && self.rows.iter().any(blocks)
    }

    /// The state that decides whether an operator's action is allowed.
    pub(super) fn row_state(&self, id: u8) -> RowState {
        let row = &self.rows[usize::from(id)];
        RowState {
            status: row.status,
            resolved: row.is_resolved,
            replayed: self.rows.iter().any(|row| row.replay_of == Some(id)),
            lease_expired: row.status == Status::Claimed && row.is_expired,
        }
    }

    /// Finds a row that should have been handled before this one.
    pub(super) fn overtaken_by(&self, world: &World, id: u8) -> Option<u8> {
        let row = &self.rows[usize::from(id)];
        let came_before = |other: &Row| {
            let passes = world.proceeds && other.status == Status::Dead;
            other.key != row.key
                || other.replay_of.is_some()
                || other.is_handled
                || other.is_resolved
                || passes
        };
        let earlier = (0..id).zip(&self.rows).filter(|_| row.replay_of.is_none());
        earlier.into_iter().find(|(_, other)| !came_before(other)).map(|(id, _)| id)
    }
}
