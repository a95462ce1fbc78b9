//! The steps of a claim, with the decisions of `outbox-core`.

use super::{
    World,
    state::{Claim, Entry, Row, Stage, State},
    steps::{Reached, disown},
};
use outbox_core::{
    EventName, RowId, Status,
    spi::{
        Behind, ClaimRequest, LeaseToken, LockedRow, Queue, QueuedRow, Recovery, Selection,
        key_order::rows_per_key,
    },
};
use std::{sync::LazyLock, time::Duration};

/// The limit of a claim, larger than the number of rows.
const LIMIT: u32 = 4;

static ROUTES: LazyLock<[EventName; 1]> = LazyLock::new(|| [EventName::new("protocol.event", 1)]);

fn request(world: &World) -> ClaimRequest<'static> {
    ClaimRequest {
        claimed_by: "relay",
        token: LeaseToken::new(),
        lease: Duration::from_secs(1),
        limit: LIMIT,
        event_limit: LIMIT,
        max_bytes: u64::MAX,
        max_crashes: world.max_crashes,
        routes: &*ROUTES,
        proceed: &[],
        since: None,
        report_on: None,
    }
}

/// Returns the next steps of a relay's claim.
pub(super) fn steps(world: &World, state: &State, me: usize) -> Vec<(&'static str, Reached)> {
    let mut next = state.clone();
    let claim = &mut next.relays[me].claim;
    let name = match &state.relays[me].claim {
        Claim::No => {
            let found = look(state);
            if !queue(state, &found).needs_claim() {
                return Vec::new();
            }
            *claim = Claim::Found(found);
            "looks for the oldest rows"
        }
        Claim::Found(found) => {
            let queue = queue(state, found);
            let keys = queue.keys.iter().chain(&queue.behind).map(|key| number(key));
            let is_free = |key: &u8| !world.lanes_are_locked || !state.is_locked(world, *key);
            let keys: Vec<_> = keys.filter(is_free).collect();
            let rows = first_rows(world, state, &queue, &keys);
            *claim = if keys.is_empty() && rows.is_empty() {
                Claim::No
            } else {
                Claim::Read { found: found.clone(), keys, rows }
            };
            "locks lanes and reads the first rows of keys"
        }
        Claim::Read { found, keys, rows } => {
            let take = |recovery| take(world, state.clone(), me, (found, keys, rows), recovery);
            let mut taken = vec![("claims", take(Recovery::Beside { slots: LIMIT, single: true }))];
            if state.relays[me].runs.is_empty() {
                taken.push(("claims a row to run it alone", take(Recovery::Alone)));
            }
            return taken;
        }
        Claim::Taken { found, open, blocked, .. } => {
            let queue = queue(state, found);
            let names = |keys: &[u8]| keys.iter().map(|key| name(*key)).collect::<Vec<_>>();
            let (open_names, blocked_names) = (names(open), names(blocked));
            let (open_names, blocked_names): (Vec<_>, Vec<_>) =
                (open_names.iter().collect(), blocked_names.iter().collect());
            let behind = queue.rows_behind(&open_names).chain(queue.rows_of(&blocked_names));
            for id in behind.map(index) {
                let Some(row) = next.rows.get_mut(usize::from(id)) else { continue };
                if row.status == Status::Claimed && row.is_expired {
                    (row.status, row.is_expired) = (Status::Pending, false);
                    row.attempts = row.attempts.saturating_sub(1);
                    disown(&mut next.relays, id);
                }
                let row = &mut next.rows[usize::from(id)];
                row.has_turn &= row.status != Status::Pending || !row.is_due;
            }
            let waiting: Vec<_> = open.iter().filter_map(|key| next.first_waiting(*key)).collect();
            for id in waiting {
                next.rows[usize::from(id)].has_turn = true;
            }
            next.relays[me].claim = Claim::No;
            let entries = next.relays[me].runs.iter_mut().flatten();
            entries.filter(|entry| entry.stage == Stage::New).for_each(|entry| entry.stage = Stage::Waiting);
            "passes turns on, and commits"
        }
    };
    vec![(name, Ok(next))]
}

/// The first rows of locked keys, one more of each than a claim takes, and the replays.
fn first_rows(world: &World, state: &State, queue: &Queue, locked: &[u8]) -> Vec<(u8, bool)> {
    let each = each(queue, locked);
    let keys = queue.keys.iter().map(|key| number(key)).filter(|key| locked.contains(key));
    let unblocked = keys.filter(|key| !state.is_blocked(world, *key));
    let first = unblocked.flat_map(|key| state.of_key(key).take(each + 1));
    let mut rows: Vec<_> = queue.replays.values().flatten().map(|id| index(*id)).chain(first).collect();
    rows.sort_unstable();
    let is_due = |row: &Row| row.is_ready() || (row.status == Status::Claimed && row.is_expired);
    let was_due = |id: u8| !world.rows_are_read_again && is_due(&state.rows[usize::from(id)]);
    rows.into_iter().map(|id| (id, was_due(id))).collect()
}

/// Returns the rows of the queue, each with its position in its key.
fn look(state: &State) -> Vec<(u8, u8)> {
    let is_free = |row: &Row| match row.status {
        Status::Pending => row.is_due && row.has_turn,
        _ => row.status == Status::Claimed && row.is_expired,
    };
    let found = (0_u8..).zip(&state.rows).filter(|(_, row)| is_free(row));
    let behind = |id: u8, row: &Row| match state.of_key(row.key).next() {
        Some(first) if row.replay_of.is_some() || first == id => 0,
        Some(first) if state.rows[usize::from(first)].status == Status::Claimed => 1,
        Some(_) => 2,
        None => 0,
    };
    found.map(|(id, row)| (id, behind(id, row))).collect()
}

fn queue(state: &State, found: &[(u8, u8)]) -> Queue {
    let mut queue = Queue::default();
    for (id, behind) in found {
        let row = &state.rows[usize::from(*id)];
        queue.add(QueuedRow {
            id: RowId(i64::from(*id)),
            key: name(row.key),
            turn_at: chrono::DateTime::UNIX_EPOCH,
            is_replay: row.replay_of.is_some(),
            behind: [Behind::Nothing, Behind::Claimed, Behind::Waiting][usize::from(*behind)],
        });
    }
    queue
}

fn each(queue: &Queue, locked: &[u8]) -> usize {
    let keys = queue.keys.iter().filter(|key| locked.contains(&number(key))).count();
    rows_per_key(LIMIT, keys)
}

fn name(key: u8) -> String {
    key.to_string()
}

fn number(key: &str) -> u8 {
    key.parse().expect("a number")
}

fn index(id: RowId) -> u8 {
    u8::try_from(id.0).expect("few rows")
}

type Looked<'a> = (&'a Vec<(u8, u8)>, &'a Vec<u8>, &'a Vec<(u8, bool)>);

/// Locks the rows and claims those that the core selects.
fn take(
    world: &World,
    mut state: State,
    me: usize,
    (found, locked, rows): Looked<'_>,
    recovery: Recovery,
) -> Reached {
    let queue = queue(&state, found);
    let keys: Vec<_> = queue.keys.iter().filter(|key| locked.contains(&number(key))).collect();
    let rows = rows.iter().map(|(id, was_due)| locked_row(world, &state, *id, *was_due)).collect();
    let request = request(world);
    let mut selection = Selection::new(&request, recovery);
    let replays = queue.replay_runs(&Vec::from_iter(queue.replays.keys()), &queue.replays);
    selection.choose(&keys, &replays, rows, each(&queue, locked));
    for id in selection.reset.iter().map(|id| index(*id)) {
        disown(&mut state.relays, id);
    }
    for id in &selection.reset {
        let row = &mut state.rows[usize::from(index(*id))];
        (row.status, row.is_expired, row.attempts) = (Status::Pending, false, row.attempts.saturating_sub(1));
    }
    for id in &selection.crashed {
        // All numbers above the limit mean the same.
        let row = &mut state.rows[usize::from(index(*id))];
        row.crashes += u8::from(u32::from(row.crashes) < world.max_crashes);
    }
    own(&mut state, me, &selection.claimed)?;
    let left = keys.iter().filter(|key| !selection.has_emptied(key, &queue)).map(|key| number(key));
    let behind = queue.behind.iter().map(|key| number(key)).filter(|key| locked.contains(key));
    let is_blocked = |key: &u8| selection.blocked.contains(&name(*key));
    let (blocked, open) = left.chain(behind).partition(is_blocked);
    state.relays[me].claim = Claim::Taken { found: found.clone(), keys: locked.clone(), open, blocked };
    Ok(state)
}

/// The relay runs the claimed rows of each key one after the other.
fn own(state: &mut State, me: usize, claimed: &[RowId]) -> Result<(), String> {
    let mut ids: Vec<_> = claimed.iter().map(|id| index(*id)).collect();
    ids.sort_unstable();
    let mut runs: Vec<(Option<u8>, Vec<Entry>)> = Vec::new();
    for id in ids {
        disown(&mut state.relays, id);
        let row = &mut state.rows[usize::from(id)];
        if row.status != Status::Pending && !row.is_expired {
            return Err(format!("row {id} was claimed, and it was {}", row.status));
        }
        (row.status, row.is_expired, row.has_turn) = (Status::Claimed, false, true);
        row.attempts += 1;
        let entry = Entry { row: id, attempts: row.attempts, owns: true, in_time: true, stage: Stage::New };
        let key = row.replay_of.is_none().then_some(row.key);
        match runs.iter_mut().find(|(of, _)| key.is_some() && *of == key) {
            Some((_, run)) => run.push(entry),
            None => runs.push((key, vec![entry])),
        }
    }
    state.relays[me].runs.extend(runs.into_iter().map(|(_, run)| run));
    Ok(())
}

fn locked_row(world: &World, state: &State, id: u8, was_due: bool) -> LockedRow {
    let row = &state.rows[usize::from(id)];
    let is_read_again = world.rows_are_read_again;
    LockedRow {
        id: RowId(i64::from(id)),
        key: name(row.key),
        event: ROUTES[0].clone(),
        bytes: 1,
        crashes: row.crashes.into(),
        is_replay: row.replay_of.is_some(),
        is_finished: is_read_again && row.is_done(world.proceeds),
        is_due: if is_read_again { row.is_ready() } else { was_due },
        is_claimed: is_read_again && row.status == Status::Claimed && !row.is_expired,
        is_expired: is_read_again && row.status == Status::Claimed && row.is_expired,
    }
}
