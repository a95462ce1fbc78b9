//! The steps from one state to the next.

use super::{
    World, claim,
    state::{Ending, Entry, Relay, Row, Stage, State},
};
use outbox_core::{
    Envelope, ErrorClass, MessageId, RetryPolicy, RowId, Status,
    observe::ClaimedRow,
    operate::Progress,
    spi::{Failure, HandlerReport, RowState, Transition, decide, isolation},
};
use std::{sync::LazyLock, time::Duration};

/// A step: its name, the relay and the row.
#[derive(Clone, Copy, Debug)]
pub(super) struct Step(&'static str, u8, u8);

impl std::fmt::Display for Step {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self(name, u8::MAX, u8::MAX) => f.write_str(name),
            Self(name, who, u8::MAX) => write!(f, "relay {who}: {name}"),
            Self(name, u8::MAX, row) => write!(f, "{name} row {row}"),
            Self(name, who, row) => write!(f, "relay {who}: {name} row {row}"),
        }
    }
}

const NONE: u8 = u8::MAX;

pub(super) type Reached = Result<State, String>;

/// Returns all steps from a state, with the states to which they lead.
pub(super) fn all(world: &World, state: &State) -> Vec<(Step, Reached)> {
    let mut reached = Vec::new();
    for who in 0..2 {
        let claim = claim::steps(world, state, usize::from(who)).into_iter();
        reached.extend(claim.map(|(name, result)| (Step(name, who, NONE), result)));
        runs(world, state, who, &mut reached);
        if state.troubles > 0 && state.relays[usize::from(who)] != Relay::default() {
            let mut next = state.clone();
            next.troubles -= 1;
            next.relays[usize::from(who)] = Relay::default();
            reached.push((Step("dies", who, NONE), Ok(next)));
        }
    }
    let next = time_passes(world, state);
    if next != *state && (world.ends.is_none() || state.ends > 0) {
        reached.push((Step("leases end, and what waits is due", NONE, NONE), Ok(next)));
    }
    operator_actions(world, state, &mut reached);
    reached
}

/// Takes the row from the relay that owns it.
pub(super) fn disown(relays: &mut [Relay; 2], id: u8) {
    let entries = relays.iter_mut().flat_map(|relay| &mut relay.runs).flatten();
    entries.filter(|entry| entry.row == id).for_each(|entry| entry.owns = false);
}

fn runs(world: &World, state: &State, who: u8, reached: &mut Vec<(Step, Reached)>) {
    // The mark of a replay waits for the lane of its key.
    let waits = |entry: &Entry| {
        let row = &state.rows[usize::from(entry.row)];
        row.replay_of.is_some() && state.is_locked(world, row.key)
    };
    for (r, run) in state.relays[usize::from(who)].runs.iter().enumerate() {
        let mut is_first = true;
        for (e, entry) in run.iter().enumerate() {
            let mut step = |name, change: &dyn Fn(&mut State) -> Result<(), String>| {
                let mut next = state.clone();
                let result = change(&mut next).map(|()| next);
                reached.push((Step(name, who, entry.row), result));
            };
            let place = (usize::from(who), r, e);
            let crashes = state.rows[usize::from(entry.row)].crashes.into();
            match entry.stage {
                Stage::Waiting if is_first && isolation(crashes, world.max_crashes).is_none() => {
                    step("ends without a call", &|next| {
                        end(world, next, place, Ending::Dead);
                        Ok(())
                    });
                }
                Stage::Waiting if is_first && entry.in_time => step("starts", &|next| {
                    start(next, place);
                    Ok(())
                }),
                Stage::Waiting if is_first => step("is too late for", &|next| {
                    end(world, next, place, Ending::Release);
                    Ok(())
                }),
                Stage::Running => {
                    step("succeeds at", &|next| succeed(world, next, place));
                    if state.troubles > 0 && entry.owns {
                        step("fails at", &|next| {
                            next.troubles -= 1;
                            end(world, next, place, failed(world, entry.attempts));
                            Ok(())
                        });
                    }
                }
                Stage::Ended(Ending::Dispatched) if waits(entry) => {}
                Stage::Ended(ending) => step("marks", &|next| mark(world, next, place, ending)),
                Stage::New | Stage::Waiting | Stage::Marked => {}
            }
            // The next row starts when this one has succeeded, and is released if it has failed.
            is_first &= matches!(entry.stage, Stage::Ended(_) | Stage::Marked);
        }
    }
}

type Place = (usize, usize, usize);

fn start(state: &mut State, (who, run, entry): Place) {
    state.relays[who].runs[run][entry].stage = Stage::Running;
}

fn succeed(world: &World, state: &mut State, place: Place) -> Result<(), String> {
    let (who, run, entry) = place;
    let Entry { row: id, owns, in_time, .. } = state.relays[who].runs[run][entry];
    let row = &state.rows[usize::from(id)];
    if row.is_handled && !row.may_repeat {
        return Err(format!("row {id} was handled twice, and no lease was lost"));
    }
    if !row.is_handled
        && let Some(earlier) = state.overtaken_by(world, id)
    {
        return Err(format!("row {id} was handled before row {earlier}"));
    }
    let row = &mut state.rows[usize::from(id)];
    row.is_handled = true;
    row.may_repeat |= !owns || !in_time;
    end(world, state, place, Ending::Dispatched);
    Ok(())
}

/// Ends a row. If it wasn't dispatched, the later rows of the run are released.
fn end(world: &World, state: &mut State, (who, run, entry): Place, ending: Ending) {
    let run = &mut state.relays[who].runs[run];
    run[entry].stage = Stage::Ended(ending);
    if ending != Ending::Dispatched && world.failures_end_runs {
        run[entry + 1..].iter_mut().for_each(|entry| entry.stage = Stage::Ended(Ending::Release));
    }
}

fn mark(world: &World, state: &mut State, (who, run, entry): Place, ending: Ending) -> Result<(), String> {
    let entry = &mut state.relays[who].runs[run][entry];
    entry.stage = Stage::Marked;
    let (id, owns) = (entry.row, entry.owns);
    if !owns && world.marks_name_tokens {
        return Ok(());
    }
    if !owns {
        return Err(format!("row {id} was marked by a relay that had lost it"));
    }
    disown(&mut state.relays, id);
    let row = &mut state.rows[usize::from(id)];
    row.is_expired = false;
    if ending != Ending::Release {
        row.crashes = 0;
    }
    match ending {
        Ending::Dispatched => {
            row.status = Status::Dispatched;
            let (key, replay_of) = (row.key, row.replay_of);
            let mut next = replay_of;
            while let Some(dead) = next.map(|id| &mut state.rows[usize::from(id)]) {
                dead.is_resolved = true;
                next = dead.replay_of;
            }
            if replay_of.is_some() {
                state.give_turn(world, key);
            }
        }
        Ending::Dead => row.status = Status::Dead,
        Ending::Retry => (row.status, row.is_due) = (Status::Pending, false),
        Ending::Release => {
            row.status = Status::Pending;
            row.attempts = row.attempts.saturating_sub(1);
        }
    }
    Ok(())
}

fn time_passes(world: &World, state: &State) -> State {
    let mut next = state.clone();
    next.ends = if world.ends.is_some() { state.ends.saturating_sub(1) } else { 0 };
    for row in &mut next.rows {
        row.is_due = true;
        row.is_expired = row.status == Status::Claimed;
        row.may_repeat |= row.is_expired && row.is_handled;
    }
    for entry in next.relays.iter_mut().flat_map(|relay| &mut relay.runs).flatten() {
        entry.in_time = false;
    }
    next
}

/// The actions of an operator. A dead letter can always be skipped; other actions count as troubles.
fn operator_actions(world: &World, state: &State, reached: &mut Vec<(Step, Reached)>) {
    for id in (0_u8..).zip(&state.rows).map(|(id, _)| id) {
        let mut action =
            |name, rule: fn(RowState) -> Result<(), &'static str>, change: &dyn Fn(&mut State)| {
                if rule(state.row_state(id)).is_ok() {
                    let mut next = state.clone();
                    change(&mut next);
                    reached.push((Step(name, NONE, id), Ok(next)));
                }
            };
        let row = &state.rows[usize::from(id)];
        // It waits for the lane of the key.
        if !state.is_locked(world, row.key) && (row.status == Status::Dead || state.troubles > 0) {
            action("the operator skips", RowState::skip, &|next| {
                next.troubles -= u8::from(row.status != Status::Dead);
                disown(&mut next.relays, id);
                let mut skipped = Some(id);
                while let Some(row) = skipped.map(|id| &mut next.rows[usize::from(id)]) {
                    (row.status, row.is_resolved, row.is_expired) = (Status::Dead, true, false);
                    skipped = row.replay_of;
                }
                next.give_turn(world, row.key);
            });
        }
        if state.troubles > 0 {
            action("the operator replays", RowState::replay, &|next| {
                next.troubles -= 1;
                next.rows.push(Row { replay_of: Some(id), ..Row::pending(row.key) });
            });
            action("the operator releases", RowState::release, &|next| {
                next.troubles -= 1;
                disown(&mut next.relays, id);
                let row = &mut next.rows[usize::from(id)];
                (row.status, row.is_expired) = (Status::Pending, false);
            });
            if !row.is_due {
                action("the operator makes due", RowState::retry_now, &|next| {
                    next.troubles -= 1;
                    let row = &mut next.rows[usize::from(id)];
                    (row.is_due, row.has_turn) = (true, true);
                });
            }
        }
    }
}

/// Returns the decision of `outbox-core` about a row whose handler failed.
fn failed(world: &World, attempts: u8) -> Ending {
    static ROW: LazyLock<ClaimedRow> = LazyLock::new(|| ClaimedRow {
        id: RowId(1),
        envelope: Envelope::stored(MessageId::new(), "protocol.event".into(), 1, "{}".into()),
        attempts: 1,
        claims: 1,
        crashes: 0,
        progress: Progress::new(),
        replay: 0,
        time_left: None,
    });
    let policy = RetryPolicy { max_attempts: world.max_attempts, ..RetryPolicy::default() };
    let row = ClaimedRow { attempts: attempts.into(), ..ROW.clone() };
    let failure = Failure { retry_after: Some(Duration::ZERO), ..Failure::new(ErrorClass::Transient, "no") };
    let report = HandlerReport { handler: Some("protocol.handle".to_owned()), result: Err(failure) };
    match decide(&row, &[report], &policy, 0.5) {
        Transition::Retry { .. } => Ending::Retry,
        Transition::Dead(_) => Ending::Dead,
        other => unreachable!("{other:?}"),
    }
}
