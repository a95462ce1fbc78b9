//! Claims of rows with an ordering key, as pure decisions.
//!
//! Rows wait in a queue, sorted by `turn_at`, so the oldest are claimed first. Only the first row of a key has its turn
//! there. A row that is found behind another one loses its turn, and gets it back when it is the first. So rows behind
//! a blocked key are read only once.
//!
//! A store first reads the [`Queue`] without locks. Then it locks keys and their first rows, lets [`Selection`] choose,
//! and passes the turn of each key on.

use super::ClaimRequest;
use crate::{
    event::EventName,
    row::{
        Recovered, Recovery, RowId,
        key_order::{KeyRowState, run},
    },
};
use chrono::{DateTime, Utc};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    time::Duration,
};

/// A row that lost its turn gets it back after a day at the latest, in case something went wrong.
pub const WITHOUT_TURN: Duration = Duration::from_hours(24);

/// The first row behind a dead letter gets its turn back after this time, because newer relays may let it proceed.
pub const BLOCKED: Duration = Duration::from_mins(10);

/// How long rows behind a claimed one keep their turns. If only such rows are found, the store searches by key, so that
/// keys with many rows don't hide others.
pub const JUST_CLAIMED: Duration = Duration::from_secs(1);

/// What is in front of a row in its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Behind {
    /// Nothing: it is the first row.
    Nothing,
    /// A row that a relay has just claimed.
    JustClaimed,
    /// A row that a relay claimed some time ago.
    Claimed,
    /// A row that waits.
    Waiting,
}

/// A row as it is found in the queue.
#[derive(Clone, Debug)]
pub struct QueuedRow {
    /// The row.
    pub id: RowId,
    /// Its ordering key.
    pub key: String,
    /// Its position in the queue.
    pub turn_at: DateTime<Utc>,
    /// Whether it replays a dead letter. Then it doesn't wait for its key.
    pub is_replay: bool,
    /// What is in front of it.
    pub behind: Behind,
}

/// The oldest rows of the queue, added in their order.
#[derive(Clone, Debug, Default)]
pub struct Queue {
    /// Keys whose first row was found, in the order of their turns.
    pub keys: Vec<String>,
    /// Keys of which only rows behind others were found. These rows lose their turn.
    pub behind: BTreeSet<String>,
    /// Replays of dead letters.
    pub replays: Vec<RowId>,
    /// When the oldest row became due.
    pub oldest: Option<DateTime<Utc>>,
    /// The number of rows.
    pub len: usize,
    /// The first rows of their keys.
    heads: BTreeSet<RowId>,
    by_key: BTreeMap<String, Vec<RowId>>,
}

impl Queue {
    /// Keys that were found without the queue.
    pub fn of_keys(keys: Vec<String>) -> Self {
        Self { keys, ..Self::default() }
    }

    /// Adds the next row.
    pub fn add(&mut self, row: QueuedRow) {
        let QueuedRow { id, key, turn_at, is_replay, behind } = row;
        self.len += 1;
        self.oldest = self.oldest.or(Some(turn_at));
        if is_replay {
            return self.replays.push(id);
        }
        let others = self.by_key.entry(key.clone()).or_default();
        let has_head = others.first().is_some_and(|first| self.heads.contains(first));
        // The first row behind claimed ones keeps its turn: it is the next of its key.
        let keeps_turn = has_head || (behind == Behind::Claimed && others.is_empty());
        others.push(id);
        match behind {
            Behind::Nothing => {
                self.heads.insert(id);
                self.keys.push(key);
            }
            // The key is probably free soon, and moving its rows back and forth would cost more than looking again.
            Behind::JustClaimed => {}
            _ if keeps_turn => {}
            _ => drop(self.behind.insert(key)),
        }
    }

    /// Whether there are rows to claim, or to move in the queue.
    pub fn needs_claim(&self) -> bool {
        !(self.keys.is_empty() && self.behind.is_empty() && self.replays.is_empty())
    }

    /// The rows that were found for some keys.
    pub fn rows_of<'a>(&'a self, keys: &'a [&String]) -> impl Iterator<Item = RowId> + 'a {
        keys.iter().filter_map(|key| self.by_key.get(*key)).flatten().copied()
    }

    /// The same without the first row of each key.
    pub fn rows_behind<'a>(&'a self, keys: &'a [&String]) -> impl Iterator<Item = RowId> + 'a {
        self.rows_of(keys).filter(|id| !self.heads.contains(id))
    }
}

/// A locked row.
#[derive(Clone, Debug)]
#[allow(clippy::struct_excessive_bools)] // Independent facts about a row.
pub struct LockedRow {
    /// The row.
    pub id: RowId,
    /// Its ordering key.
    pub key: String,
    /// Its event.
    pub event: EventName,
    /// The size of its payload.
    pub bytes: u64,
    /// Crashes in which it was running.
    pub crashes: u32,
    /// Whether it replays a dead letter.
    pub is_replay: bool,
    /// Whether it is dispatched, or a dead letter that doesn't block its key. It can have died since the key was found.
    pub is_finished: bool,
    /// Whether it is pending and due.
    pub is_due: bool,
    /// Whether a relay holds its lease.
    pub is_claimed: bool,
    /// Whether its relay stopped without reporting.
    pub is_expired: bool,
}

/// Chooses the rows that a claim takes among locked ones.
#[derive(Debug)]
pub struct Selection<'a> {
    request: &'a ClaimRequest<'a>,
    recovery: Recovery,
    /// Whether only a row that needs an idle relay can be claimed.
    only_suspects: bool,
    /// The rows to claim.
    pub claimed: Vec<RowId>,
    /// Those of them that were running when their relay crashed.
    pub crashed: Vec<RowId>,
    /// Rows that get their attempt back: a crashed relay had claimed and not started them, or this claim won't start them.
    pub reset: Vec<RowId>,
    /// Keys whose first row is claimed or can be. Those behind it keep their turns for a while.
    pub served: BTreeSet<String>,
    /// Keys of which all rows are claimed, with the first of these rows.
    emptied: BTreeMap<String, RowId>,
    /// Keys that a dead letter blocks.
    pub blocked: BTreeSet<String>,
    /// Whether a row waits for a relay that runs nothing else.
    pub needs_idle_relay: bool,
    bytes: u64,
    by_event: HashMap<EventName, u32>,
}

impl<'a> Selection<'a> {
    /// An empty selection.
    pub fn new(request: &'a ClaimRequest<'a>, recovery: Recovery) -> Self {
        Self {
            request,
            recovery,
            only_suspects: recovery == Recovery::Alone,
            claimed: Vec::new(),
            crashed: Vec::new(),
            reset: Vec::new(),
            served: BTreeSet::new(),
            emptied: BTreeMap::new(),
            blocked: BTreeSet::new(),
            needs_idle_relay: false,
            bytes: 0,
            by_event: HashMap::new(),
        }
    }

    /// The request of the claim.
    pub fn request(&self) -> &ClaimRequest<'a> {
        self.request
    }

    /// Chooses among the first `each` + 1 rows of some keys, and among replays. `rows` are in the order of their ids. A
    /// key without rows is blocked by a dead letter.
    pub fn choose(&mut self, keys: &[&String], rows: Vec<LockedRow>, each: usize) {
        let mut by_key: HashMap<String, Vec<LockedRow>> = HashMap::new();
        for row in rows {
            if !row.is_replay {
                by_key.entry(row.key.clone()).or_default().push(row);
            } else if !self.is_suspect(&row) && self.is_ready(&row) {
                self.take(&row);
            }
        }
        for key in keys {
            match by_key.remove(*key) {
                Some(rows) => self.choose_run(key, &rows, each),
                None => drop(self.blocked.insert((*key).clone())),
            }
        }
    }

    /// Whether no row of a key is left that needs its turn. That is certain only if the first row of the queue is claimed:
    /// otherwise another relay may have deleted rows since the first ones of the key were chosen, and there can be more.
    pub fn has_emptied(&self, key: &str, queue: &Queue) -> bool {
        self.emptied.get(key).is_some_and(|first| queue.heads.contains(first))
    }

    /// Chooses the unbroken run of a key. A row that may have killed its relay is a run of its own.
    fn choose_run(&mut self, key: &str, rows: &[LockedRow], each: usize) {
        let live: Vec<_> = rows.iter().filter(|row| !row.is_finished).collect();
        let Some(first) = live.first() else { return };
        // Rows of a key run one after the other, so only the first one was running.
        self.reset.extend(live[1..].iter().filter(|row| row.is_expired).map(|row| row.id));
        if !first.is_claimed && self.is_suspect(first) {
            return;
        }
        // Even if this claim is full: the next one finds the key where it is.
        if first.is_claimed || self.is_ready(first) {
            self.served.insert(key.to_owned());
        }
        let state =
            |row: &&LockedRow| if self.is_ready(row) { KeyRowState::Ready } else { KeyRowState::Blocking };
        let states: Vec<_> = live.iter().map(state).collect();
        let taken = run(&states, each).take_while(|place| self.take(live[*place])).count();
        if taken == live.len() && rows.len() <= each {
            self.emptied.insert(key.to_owned(), first.id);
        }
    }

    /// Whether the row was running when its relay crashed. Then it is claimed here, if that is possible now.
    fn is_suspect(&mut self, row: &LockedRow) -> bool {
        if !row.is_expired && (row.crashes == 0 || !row.is_due) {
            return false;
        }
        let is_wanted = self.request.routes.contains(&row.event) && self.has_room(row);
        if is_wanted && self.recover(row.id, row.crashes, row.is_expired) {
            self.take(row);
        }
        true
    }

    /// Decides about a row of a crashed relay. Returns whether to claim it.
    pub fn recover(&mut self, id: RowId, crashes: u32, is_expired: bool) -> bool {
        let decision = self.recovery.take(crashes + u32::from(is_expired), self.request.max_crashes);
        match decision {
            Recovered::Claim if is_expired => self.crashed.push(id),
            Recovered::Dead if is_expired => {
                self.crashed.push(id);
                self.reset.push(id);
            }
            Recovered::NeedsIdleRelay => self.needs_idle_relay = true,
            _ => {}
        }
        matches!(decision, Recovered::Claim | Recovered::Dead)
    }

    fn is_ready(&self, row: &LockedRow) -> bool {
        (row.is_due || row.is_expired) && !self.only_suspects && self.request.routes.contains(&row.event)
    }

    fn has_room(&self, row: &LockedRow) -> bool {
        self.claimed.len() < self.request.limit as usize
            && self.by_event.get(&row.event).is_none_or(|rows| *rows < self.request.event_limit)
            && (self.bytes < self.request.max_bytes || self.claimed.is_empty())
    }

    /// Takes a row, unless the claim is full.
    fn take(&mut self, row: &LockedRow) -> bool {
        let has_room = self.has_room(row);
        if has_room {
            *self.by_event.entry(row.event.clone()).or_default() += 1;
            self.bytes += row.bytes;
            self.claimed.push(row.id);
        }
        has_room
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::row::LeaseToken;

    fn request(routes: &[EventName]) -> ClaimRequest<'_> {
        ClaimRequest {
            claimed_by: "me",
            token: LeaseToken::new(),
            lease: Duration::from_secs(30),
            limit: 1,
            event_limit: 1,
            max_bytes: 1,
            max_crashes: 3,
            routes,
            proceed: &[],
            since: None,
            now: None,
        }
    }

    fn row(event: &EventName, id: i64, key: &str, is_due: bool, is_claimed: bool) -> LockedRow {
        LockedRow {
            id: RowId(id),
            key: key.to_owned(),
            event: event.clone(),
            bytes: 1,
            crashes: 0,
            is_replay: false,
            is_finished: false,
            is_due,
            is_claimed,
            is_expired: false,
        }
    }

    #[test]
    fn a_key_that_was_claimed_since_it_was_found_keeps_its_turns() {
        let event = EventName::new("a.b", 1);
        let routes = [event.clone()];
        let request = request(&routes);
        let row = |id, key, is_due, is_claimed| row(&event, id, key, is_due, is_claimed);
        let names = ["free", "no room", "claimed", "backoff"].map(str::to_owned);
        let rows = vec![
            row(1, "free", true, false),
            row(2, "no room", true, false),
            row(3, "claimed", false, true),
            row(4, "backoff", false, false),
        ];
        let mut selection = Selection::new(&request, Recovery::Beside { slots: 1, single: true });
        selection.choose(&names.iter().collect::<Vec<_>>(), rows, 1);
        assert_eq!(selection.claimed, [RowId(1)]);
        let keep: Vec<_> = selection.served.iter().map(String::as_str).collect();
        assert_eq!(keep, ["claimed", "free", "no room"]);
    }

    /// Another relay can have deleted the first row meanwhile, and with it the proof that there are no more rows.
    #[test]
    fn a_key_is_emptied_only_if_its_first_row_is_claimed() {
        let event = EventName::new("a.b", 1);
        let routes = [event.clone()];
        let request = request(&routes);
        let mut selection = Selection::new(&request, Recovery::Beside { slots: 1, single: true });
        let key = "k".to_owned();
        selection.choose(&[&key], vec![row(&event, 2, "k", true, false)], 1);
        for (head, is_emptied) in [(1, false), (2, true)] {
            let mut queue = Queue::default();
            let (turn_at, behind) = (DateTime::UNIX_EPOCH, Behind::Nothing);
            queue.add(QueuedRow { id: RowId(head), key: key.clone(), turn_at, is_replay: false, behind });
            assert_eq!(selection.has_emptied(&key, &queue), is_emptied);
        }
    }
}
