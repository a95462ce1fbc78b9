//! Claims of rows with an ordering key.

use super::{MemoryStore, Tables};
use crate::{
    operate::{BlockCause, BlockedKey},
    row::{OutboxRow, Recovery, RowId, Status, key_order::rows_per_key},
    store::{
        BLOCKED, ClaimRequest, Claimed, Control, Queue, QueuedRow, Replays, Selection, WITHOUT_TURN,
        delivery::Table,
    },
    store_rules::{
        after, behind, blocked_key, blocks_key, dead_cause, give_turn, is_expired, is_unresolved, locked,
        reset, wait_cause,
    },
    tuning::{MAX_LOOKS, MAX_RUN, MAX_WINDOW},
};
use chrono::{DateTime, Utc};
use std::collections::BTreeSet;

impl MemoryStore {
    /// Returns up to `limit` blocked ordering keys of the outbox and the per-handler queues. Keys blocked by dead
    /// letters come first.
    pub(super) fn all_blocked_keys(
        &self,
        control: &Control,
        now: DateTime<Utc>,
        limit: usize,
    ) -> Vec<BlockedKey> {
        let of = |table: Table| {
            self.table(table).blocked_keys(control, now, limit).into_iter().map(move |key| table.blocked(key))
        };
        let mut keys: Vec<_> = Table::ALL.into_iter().flat_map(of).collect();
        keys.sort_by_key(|key| !matches!(key.cause, BlockCause::Dead | BlockCause::Replaying));
        keys.truncate(limit);
        keys
    }

    pub(super) fn claim_in_order(&self, request: &ClaimRequest<'_>, recovery: Recovery) -> Claimed {
        let now = self.now();
        let mut tables = self.table(Table::of_events(request.routes));
        let mut claimed = Claimed::default();
        let mut window = (request.limit as usize * 2).min(MAX_WINDOW);
        for _ in 0..MAX_LOOKS {
            let queue = tables.read_queue(request, now, window);
            claimed.oldest = claimed.oldest.or(queue.oldest);
            if queue.needs_claim() {
                tables.claim_keys(request, recovery, &queue, now, &mut claimed);
            }
            if queue.len < window || !claimed.rows.is_empty() {
                break;
            }
            if !queue.needs_claim() && window == MAX_WINDOW {
                let hidden = Queue::of_keys(tables.free_keys(now));
                tables.claim_keys(request, recovery, &hidden, now, &mut claimed);
                break;
            }
            window = MAX_WINDOW;
        }
        claimed
    }
}

impl Tables {
    /// Reads the oldest `window` ordered rows that are due and have no live lease.
    fn read_queue(&self, request: &ClaimRequest<'_>, now: DateTime<Utc>, window: usize) -> Queue {
        let mut found = Vec::new();
        for event in request.routes {
            let is_free = |row: &&OutboxRow| {
                row.finished_at.is_none()
                    && row.envelope.ordering_key.is_some()
                    && row.envelope.event_name() == *event
                    && row.turn_at <= now
                    && request.since.is_none_or(|since| row.turn_at >= since)
                    && (row.lease.is_none() || is_expired(row, now))
            };
            let mut rows: Vec<_> = self.rows.values().filter(is_free).collect();
            rows.sort_by_key(|row| (row.turn_at, row.id));
            found.extend(rows.into_iter().take(window));
        }
        found.sort_by_key(|row| (row.turn_at, row.id));
        let mut queue = Queue::default();
        for row in found.into_iter().take(window) {
            let key = row.envelope.ordering_key.clone().unwrap_or_default();
            let behind = behind(row.id, self.of_key(&key).next(), request, now);
            let id = row.id;
            let turn_at = row.turn_at;
            let is_replay = row.replay > 0;
            queue.add(QueuedRow { id, key, turn_at, is_replay, behind });
        }
        queue
    }

    fn claim_keys(
        &mut self,
        request: &ClaimRequest<'_>,
        recovery: Recovery,
        queue: &Queue,
        now: DateTime<Utc>,
        claimed: &mut Claimed,
    ) {
        let keys: Vec<&String> = queue.keys.iter().take(request.limit as usize).collect();
        let replayed: Vec<&String> = queue.replays.keys().collect();
        let each = rows_per_key(request.limit, keys.len() + replayed.len()).min(MAX_RUN);
        let replays = queue.replay_runs(&replayed, &self.first_replays(&replayed, |_| true, each + 1));
        let open = keys.iter().filter(|key| !self.is_blocked(request.proceed, key));
        let first = open.flat_map(|key| self.of_key(key).take(each + 1)).map(|row| row.id);
        let mut ids: Vec<_> = replays.iter().flatten().copied().chain(first).collect();
        ids.sort_unstable();
        let rows = ids.iter().filter_map(|id| self.rows.get(id)).map(|row| locked(row, now)).collect();
        let mut selection = Selection::new(request, recovery);
        selection.choose(&keys, &replays, rows, each);
        self.apply_recovery(&selection, now, claimed);
        let mut ids = selection.claimed.clone();
        ids.sort_unstable();
        claimed.rows.extend(ids.into_iter().filter_map(|id| self.take(id, request, now)));
        let waiting: Vec<&String> = keys.into_iter().chain(&queue.behind).collect();
        let stuck: Vec<&String> =
            waiting.iter().copied().filter(|key| !selection.served.contains(*key)).collect();
        // Release the rows that a crashed relay had claimed but not started.
        for id in queue.rows_behind(&stuck) {
            if let Some(row) = self.rows.get_mut(&id).filter(|row| is_expired(row, now)) {
                reset(row);
            }
        }
        let (blocked, open): (Vec<_>, Vec<_>) =
            waiting.iter().copied().partition(|key| selection.blocked.contains(*key));
        let blocked: Vec<_> = blocked.into_iter().filter_map(|key| self.first_waiting(key)).collect();
        let next: Vec<_> = open.into_iter().filter_map(|key| self.give_turn(key, now)).collect();
        let next_replays = self.give_replay_turns(&replayed, now);
        let behind = queue.rows_of(&stuck).filter(|id| !next.contains(id));
        for id in behind.chain(queue.replays_behind(&next_replays)) {
            let is_brief = blocked.contains(&id) || self.rows[&id].replay > 0;
            let until = after(now, if is_brief { BLOCKED } else { WITHOUT_TURN });
            let row =
                self.rows.get_mut(&id).filter(|row| row.status == Status::Pending && row.turn_at <= now);
            if let Some(row) = row {
                row.turn_at = until;
            }
        }
    }

    /// Returns the ordering keys whose first unfinished row is unclaimed and due, oldest first.
    fn free_keys(&self, now: DateTime<Utc>) -> Vec<String> {
        let live = self.rows.values().filter(|row| row.finished_at.is_none() && row.replay == 0);
        let mut seen = BTreeSet::new();
        let heads = live.filter(|row| row.envelope.ordering_key.as_ref().is_some_and(|key| seen.insert(key)));
        let free = heads.filter(|row| row.lease.is_none() && row.turn_at <= now);
        free.filter_map(|row| row.envelope.ordering_key.clone()).collect()
    }

    fn first_waiting(&self, key: &str) -> Option<RowId> {
        self.of_key(key).find(|row| row.lease.is_none()).map(|row| row.id)
    }

    /// Makes the first unclaimed, unfinished row of an ordering key the next to be claimed, and returns its id.
    pub(super) fn give_turn(&mut self, key: &str, now: DateTime<Utc>) -> Option<RowId> {
        let next = self.first_waiting(key)?;
        give_turn(self.rows.get_mut(&next)?, now);
        Some(next)
    }

    /// Makes the first unclaimed replay of each ordering key the next to be claimed, and returns these replays.
    pub(super) fn give_replay_turns(&mut self, keys: &[&String], now: DateTime<Utc>) -> Replays {
        let next = self.first_replays(keys, |row| row.lease.is_none(), 1);
        for id in next.values().flatten() {
            self.rows.entry(*id).and_modify(|row| give_turn(row, now));
        }
        next
    }

    /// Returns the first `each` unfinished replays of each key that match, in the order of their dead letters.
    fn first_replays(&self, keys: &[&String], matches: fn(&OutboxRow) -> bool, each: usize) -> Replays {
        let mut first = Replays::new();
        for dead in self.rows.values().filter(|row| is_unresolved(row) && row.replay == 0) {
            if let Some(key) = dead.envelope.ordering_key.as_ref().filter(|key| keys.contains(key))
                && first.get(key).is_none_or(|ids| ids.len() < each)
                && let Some(row) =
                    self.of_message(&dead.envelope).find(|row| row.finished_at.is_none() && matches(row))
            {
                first.entry(key.clone()).or_default().push(row.id);
            }
        }
        first
    }

    /// Returns the unfinished rows of an ordering key in id order, without replays.
    pub(super) fn of_key<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a OutboxRow> {
        let is_of_key = move |row: &&OutboxRow| {
            row.finished_at.is_none() && row.replay == 0 && row.envelope.ordering_key.as_deref() == Some(key)
        };
        self.rows.values().filter(is_of_key)
    }

    /// Whether a dead letter blocks the key.
    fn is_blocked(&self, proceed: &[&str], key: &str) -> bool {
        self.rows
            .values()
            .any(|row| blocks_key(row, proceed) && row.envelope.ordering_key.as_deref() == Some(key))
    }

    /// Returns up to `limit` blocked ordering keys. Keys blocked by dead letters come first.
    fn blocked_keys(&self, control: &Control, now: DateTime<Utc>, limit: usize) -> Vec<BlockedKey> {
        let proceed: Vec<_> = control.proceed().into_iter().collect();
        let first_by_key = |of: &dyn Fn(&OutboxRow) -> bool| {
            let mut rows: Vec<_> = self.rows.values().filter(|row| row.replay == 0 && of(row)).collect();
            rows.retain(|row| row.envelope.ordering_key.is_some());
            rows.sort_by_key(|row| (row.envelope.ordering_key.clone(), row.id));
            rows.dedup_by(|next, first| next.envelope.ordering_key == first.envelope.ordering_key);
            rows
        };
        let dead = first_by_key(&|row| blocks_key(row, &proceed)).into_iter();
        let dead = dead.map(|row| (row, dead_cause(&self.copies(row))));
        let heads = first_by_key(&|row| row.finished_at.is_none()).into_iter();
        let waiting = heads.filter_map(|row| {
            if self.is_blocked(&proceed, row.envelope.ordering_key.as_deref()?) {
                return None;
            }
            Some((row, wait_cause(row, control, now)?))
        });
        let blocked = |(row, cause): (&OutboxRow, BlockCause)| {
            let key = row.envelope.ordering_key.as_deref().unwrap_or_default();
            let followers = self.of_key(key).filter(|follower| follower.id > row.id).count() as u64;
            blocked_key(row, &self.copies(row), cause, followers)
        };
        dead.chain(waiting).take(limit).map(blocked).collect()
    }
}
