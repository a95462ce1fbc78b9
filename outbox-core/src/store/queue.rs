//! Pure logic of ordered claims: chooses among rows with an ordering key.
//!
//! Rows wait in a queue, sorted by `turn_at`, so the oldest are claimed first. A row *has its turn* while claims find
//! it there, which only the first row of a key needs. A row that is found behind another row *loses its turn*: its
//! `turn_at` is postponed until it becomes the first row. So rows behind a blocked key are read only once.
//!
//! A store first reads the [`Queue`] without locks. Then it locks keys and their first rows, lets [`Selection`] choose,
//! and passes the turn of each key on.
//!
//! The replays of a key form a second sequence with its own turn, in the order of the dead letters that they repeat. They don't wait
//! for the key's other rows. A store finds them through the key's unresolved dead letters, so that it needn't read past those rows.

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

/// How long claims skip a row that waits behind another row of its ordering key. This is a fallback: normally claims
/// consider the row again as soon as it is the first of its key.
pub const WITHOUT_TURN: Duration = Duration::from_hours(24);

/// How long claims skip the first row that a dead letter blocks. The row is then checked again, because a newer build
/// may allow events to pass that dead letter. Replays wait behind each other for the same time, because relays that don't order
/// replays pass no turn on.
pub const BLOCKED: Duration = Duration::from_mins(10);

/// How long an ordering key counts as just claimed, so that its waiting rows aren't postponed. If a scan finds only
/// such rows, the store searches key by key, so that keys with many rows don't starve others.
pub const JUST_CLAIMED: Duration = Duration::from_secs(1);

/// The ids of replays, by ordering key.
pub type Replays = BTreeMap<String, Vec<RowId>>;

/// The state of the row that precedes a queued row in its ordering key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Behind {
    /// The row is the first unfinished row of its key.
    Nothing,
    /// The key's first row was claimed within the last [`JUST_CLAIMED`].
    JustClaimed,
    /// The key's first row was claimed longer ago than [`JUST_CLAIMED`].
    Claimed,
    /// The key's first row is an earlier row that isn't claimed.
    Waiting,
}

/// A row with an ordering key, found by the lock-free scan with which a claim looks for candidates.
#[derive(Clone, Debug)]
pub struct QueuedRow {
    /// The id of the row.
    pub id: RowId,
    /// The ordering key of the row.
    pub key: String,
    /// The time from which claims consider the row. Claims scan rows in the order of this time.
    pub turn_at: DateTime<Utc>,
    /// Whether the row replays a dead letter. A replay waits only for other replays of its key.
    pub is_replay: bool,
    /// The state of the row that precedes this row in its ordering key.
    pub behind: Behind,
}

/// The result of scanning the oldest ordered rows without locks, grouped by ordering key.
#[derive(Clone, Debug, Default)]
pub struct Queue {
    /// The ordering keys whose first unfinished row the scan found, starting with the row that has waited longest.
    pub keys: Vec<String>,
    /// The ordering keys whose scanned rows all wait behind earlier rows. The store postpones the scanned rows, so that
    /// later scans skip them.
    pub behind: BTreeSet<String>,
    /// The scanned rows that replay dead letters.
    pub replays: Replays,
    /// When the oldest row became due.
    pub oldest: Option<DateTime<Utc>>,
    /// The number of scanned rows.
    pub len: usize,
    /// The scanned rows that are first in their ordering keys.
    heads: BTreeSet<RowId>,
    by_key: BTreeMap<String, Vec<RowId>>,
}

impl Queue {
    /// Creates a scan result that lists ordering keys to claim from, without any scanned rows.
    pub fn of_keys(keys: Vec<String>) -> Self {
        Self { keys, ..Self::default() }
    }

    /// Adds a scanned row. Rows must be added in the order of `turn_at`.
    pub fn add(&mut self, row: QueuedRow) {
        let QueuedRow { id, key, turn_at, is_replay, behind } = row;
        self.len += 1;
        self.oldest = self.oldest.or(Some(turn_at));
        if is_replay {
            return self.replays.entry(key).or_default().push(id);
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
            // The key is probably free soon, and moving its rows back and forth would cost more than scanning them again.
            Behind::JustClaimed => {}
            _ if keeps_turn => {}
            _ => drop(self.behind.insert(key)),
        }
    }

    /// Whether the scan found rows to claim, or rows to postpone because they wait behind others of their ordering key.
    pub fn needs_claim(&self) -> bool {
        !(self.keys.is_empty() && self.behind.is_empty() && self.replays.is_empty())
    }

    /// Returns the scanned rows of the given keys.
    pub fn rows_of<'a>(&'a self, keys: &'a [&String]) -> impl Iterator<Item = RowId> + 'a {
        keys.iter().filter_map(|key| self.by_key.get(*key)).flatten().copied()
    }

    /// Returns the scanned rows of the given keys, except rows that are first in their key.
    pub fn rows_behind<'a>(&'a self, keys: &'a [&String]) -> impl Iterator<Item = RowId> + 'a {
        self.rows_of(keys).filter(|id| !self.heads.contains(id))
    }

    /// Returns the replays that a claim can take from each of `keys`, oldest run first. `first` has the first unfinished replays of
    /// the keys, in their order. It lacks a key whose dead letters were deleted, so the scanned replays stand in for them.
    pub fn replay_runs(&self, keys: &[&String], first: &Replays) -> Vec<Vec<RowId>> {
        let replays = keys.iter().filter_map(|key| first.get(*key).or(self.replays.get(*key)));
        // Relays call and mark the rows of a run in the order of their ids.
        let runs = replays.filter_map(|ids| ids.chunk_by(|earlier, later| earlier < later).next());
        runs.collect::<BTreeSet<_>>().into_iter().map(<[RowId]>::to_vec).collect()
    }

    /// Returns the scanned replays that lose their turn, because the first unclaimed replay of their key is another one: `next`.
    pub fn replays_behind(&self, next: &Replays) -> Vec<RowId> {
        let scanned = next.iter().filter_map(|(key, next)| Some((self.replays.get(key)?, next)));
        scanned.flat_map(|(ids, next)| ids.iter().copied().filter(move |id| !next.contains(id))).collect()
    }
}

/// A candidate for an ordered claim, read again under its row lock.
#[derive(Clone, Debug)]
#[allow(clippy::struct_excessive_bools)] // Independent facts about a row.
pub struct LockedRow {
    /// The id of the row.
    pub id: RowId,
    /// The ordering key of the row.
    pub key: String,
    /// The name and version of the row's event.
    pub event: EventName,
    /// The size of the payload in bytes.
    pub bytes: u64,
    /// The number of consecutive relay crashes during which the row was running.
    pub crashes: u32,
    /// Whether the row replays a dead letter.
    pub is_replay: bool,
    /// Whether the row is dispatched, or is a dead letter that doesn't block its key. It may have become a dead letter
    /// since the scan.
    pub is_finished: bool,
    /// Whether the row is pending and due.
    pub is_due: bool,
    /// Whether a relay holds an unexpired lease on the row.
    pub is_claimed: bool,
    /// Whether the row's lease expired before its relay wrote a result.
    pub is_expired: bool,
}

/// Chooses which of the locked rows a claim takes, within the limits of its request.
#[derive(Debug)]
pub struct Selection<'a> {
    request: &'a ClaimRequest<'a>,
    recovery: Recovery,
    /// Whether the claim is restricted to a row that must run alone after repeated crashes.
    only_suspects: bool,
    /// The rows to claim.
    pub claimed: Vec<RowId>,
    /// The claimed rows that were running when their previous relay crashed.
    pub crashed: Vec<RowId>,
    /// Rows whose last attempt doesn't count: a crashed relay had claimed and not started them, or this claim won't start them.
    pub reset: Vec<RowId>,
    /// The ordering keys whose first row is claimed or claimable. Their later rows aren't postponed immediately.
    pub served: BTreeSet<String>,
    /// Keys whose unfinished rows this claim takes completely, each with the id of its first row.
    emptied: BTreeMap<String, RowId>,
    /// Keys that a dead letter blocks.
    pub blocked: BTreeSet<String>,
    /// Whether a row was skipped because, after repeated crashes, it must run alone in an idle relay.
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

    /// Selects the rows to claim. `rows` is sorted by id, and contains the rows of [`Queue::replay_runs`] that could be locked, and the
    /// first `rows_per_key` + 1 rows of each ordering key in `keys`. A key without rows is recorded as blocked by a dead letter.
    pub fn choose(
        &mut self,
        keys: &[&String],
        replays: &[Vec<RowId>],
        rows: Vec<LockedRow>,
        rows_per_key: usize,
    ) {
        let mut by_key: HashMap<String, Vec<LockedRow>> = HashMap::new();
        let mut by_id = HashMap::new();
        for row in rows {
            if row.is_replay {
                by_id.insert(row.id, row);
            } else {
                by_key.entry(row.key.clone()).or_default().push(row);
            }
        }
        for ids in replays {
            let run: Vec<_> = ids.iter().map_while(|id| by_id.remove(id)).collect();
            self.choose_run(None, &run, rows_per_key);
        }
        for key in keys {
            match by_key.remove(*key) {
                Some(rows) => self.choose_run(Some(key), &rows, rows_per_key),
                None => drop(self.blocked.insert((*key).clone())),
            }
        }
    }

    /// Whether this claim takes all unfinished rows of an ordering key, so that none is left for a later claim.
    ///
    /// That is certain only if the claim includes the row that the scan found first in the key. Otherwise another relay
    /// may have deleted rows since the candidates were chosen, and more rows can follow.
    pub fn has_emptied(&self, key: &str, queue: &Queue) -> bool {
        self.emptied.get(key).is_some_and(|first| queue.heads.contains(first))
    }

    /// Selects the consecutive claimable rows at the start of a key. A row that may have crashed its relay is claimed
    /// without its successors. `key` is `None` for replays, which leave the turns of the key's other rows alone.
    fn choose_run(&mut self, key: Option<&String>, rows: &[LockedRow], rows_per_key: usize) {
        let live: Vec<_> = rows.iter().filter(|row| !row.is_finished).collect();
        let Some(first) = live.first() else { return };
        // Rows of a key run one after the other, so only the first one was running.
        self.reset.extend(live[1..].iter().filter(|row| row.is_expired).map(|row| row.id));
        if !first.is_claimed && self.recover_if_suspect(first) {
            return;
        }
        // The key keeps its position even if this claim is full, so the next claim finds it.
        if first.is_claimed || self.is_ready(first) {
            self.served.extend(key.cloned());
        }
        let state =
            |row: &&LockedRow| if self.is_ready(row) { KeyRowState::Ready } else { KeyRowState::Blocking };
        let states: Vec<_> = live.iter().map(state).collect();
        let taken = run(&states, rows_per_key).take_while(|index| self.take(live[*index])).count();
        if taken == live.len() && rows.len() <= rows_per_key {
            self.emptied.extend(key.map(|key| (key.clone(), first.id)));
        }
    }

    /// Returns whether the row was running when a relay crashed. If so, also adds the row to the claim, provided that
    /// the claim has capacity and the relay can isolate the row enough from other rows.
    fn recover_if_suspect(&mut self, row: &LockedRow) -> bool {
        if !row.is_expired && (row.crashes == 0 || !row.is_due) {
            return false;
        }
        let is_wanted = self.request.routes.contains(&row.event) && self.has_capacity(row);
        if is_wanted && self.recover(row.id, row.crashes, row.is_expired) {
            self.take(row);
        }
        true
    }

    /// Decides whether to claim a row that was running in a relay crash, and records the decision. After repeated
    /// crashes, a row is claimed only if the relay can run it apart from other rows.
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

    fn has_capacity(&self, row: &LockedRow) -> bool {
        self.claimed.len() < self.request.limit as usize
            && self.by_event.get(&row.event).is_none_or(|rows| *rows < self.request.event_limit)
            && (self.bytes < self.request.max_bytes || self.claimed.is_empty())
    }

    /// Adds a row to the claim. Returns false if the claim has no capacity for it.
    fn take(&mut self, row: &LockedRow) -> bool {
        let has_capacity = self.has_capacity(row);
        if has_capacity {
            *self.by_event.entry(row.event.clone()).or_default() += 1;
            self.bytes += row.bytes;
            self.claimed.push(row.id);
        }
        has_capacity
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
            report_on: None,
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
        selection.choose(&names.iter().collect::<Vec<_>>(), &[], rows, 1);
        assert_eq!(selection.claimed, [RowId(1)]);
        let keep: Vec<_> = selection.served.iter().map(String::as_str).collect();
        assert_eq!(keep, ["claimed", "free", "no room"]);
    }

    /// If another relay has deleted a key's first row since the scan, the claim must not assume that it took all rows.
    #[test]
    fn a_key_is_emptied_only_if_its_first_row_is_claimed() {
        let event = EventName::new("a.b", 1);
        let routes = [event.clone()];
        let request = request(&routes);
        let mut selection = Selection::new(&request, Recovery::Beside { slots: 1, single: true });
        let key = "k".to_owned();
        selection.choose(&[&key], &[], vec![row(&event, 2, "k", true, false)], 1);
        for (head, is_emptied) in [(1, false), (2, true)] {
            let mut queue = Queue::default();
            let turn_at = DateTime::UNIX_EPOCH;
            let behind = Behind::Nothing;
            queue.add(QueuedRow { id: RowId(head), key: key.clone(), turn_at, is_replay: false, behind });
            assert_eq!(selection.has_emptied(&key, &queue), is_emptied);
        }
    }
}
