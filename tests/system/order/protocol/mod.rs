//! A model checker for the protocol that keeps events in order.
//!
//! Two relays and an operator work on the rows of a few keys. Each statement of a claim is a step, and so is each start
//! and end of a handler, each mark, the end of all leases, and a relay's crash. The decisions are those of
//! `outbox-core`. Only the SQL is modelled here; `store/model.rs` compares it with the store in memory. The test visits
//! every reachable state, and checks that all rows can still be finished from there.

mod claim;
mod search;
mod state;
mod steps;

use search::{Explored, explore};
use state::State;

/// The size of the model, and its guards.
#[derive(Clone, Copy, Debug)]
#[allow(clippy::struct_excessive_bools)] // Each is a guard of its own.
struct World {
    /// Rows of each key, in the order of their ids.
    keys: &'static [u8],
    /// How often something else than the end of leases can happen: a handler fails, a relay crashes, an operator acts.
    troubles: u8,
    /// How often leases can end; `None` is unlimited.
    ends: Option<u8>,
    max_attempts: u32,
    max_crashes: u32,
    /// Whether all keys have one lane.
    shares_lane: bool,
    /// Whether dead letters don't block their key.
    proceeds: bool,
    /// The guards. Removing any of them must break something.
    dead_letters_block: bool,
    rows_are_read_again: bool,
    failures_end_runs: bool,
    marks_name_tokens: bool,
    lanes_are_locked: bool,
    turns_are_given: bool,
}

const WORLD: World = World {
    keys: &[3],
    troubles: 0,
    ends: None,
    max_attempts: 2,
    max_crashes: 2,
    shares_lane: false,
    proceeds: false,
    dead_letters_block: true,
    rows_are_read_again: true,
    failures_end_runs: true,
    marks_name_tokens: true,
    lanes_are_locked: true,
    turns_are_given: true,
};

/// Checks that no row overtakes another one, and that all rows can be finished.
#[track_caller]
fn holds(name: &str, world: World) {
    match explore(&world) {
        Ok(Explored { states, steps, longest }) => {
            eprintln!("{name}: {states} states, {steps} steps, the farthest {longest} steps away");
            // A model in which nothing happens would pass as well.
            assert!(states > 1_000, "only {states} states");
        }
        Err(broken) => panic!("{name}: {broken}"),
    }
}

/// Returns what breaks without a guard.
#[track_caller]
fn breaks(world: World) -> String {
    explore(&world).expect_err("nothing breaks without this guard").what
}

#[test]
fn rows_of_a_key_keep_their_order_and_end_whatever_happens() {
    holds("2 rows of a key, leases end, one thing goes wrong", World { keys: &[2], troubles: 1, ..WORLD });
    if enlarged() {
        holds("3 rows of a key, leases end", WORLD);
        holds("3 rows of a key, leases end, one thing goes wrong", World { troubles: 1, ..WORLD });
        holds("2 rows of a key, leases end, two things go wrong", World { keys: &[2], troubles: 2, ..WORLD });
    }
}

#[test]
fn two_keys_keep_their_order_and_do_not_block_each_other() {
    let troubled = World { keys: &[2, 2], ends: Some(0), troubles: 1, ..WORLD };
    holds("2 rows of each of 2 keys, one thing goes wrong", troubled);
    holds("those keys in one lane", World { shares_lane: true, ..troubled });
    if enlarged() {
        let troubled = World { keys: &[3, 3], ..troubled };
        holds("3 rows of each of 2 keys, one thing goes wrong", troubled);
        holds("those keys in one lane", World { shares_lane: true, ..troubled });
        let world = World { keys: &[2, 1], ends: Some(1), troubles: 0, ..WORLD };
        holds("3 rows of 2 keys, leases end once", world);
        holds("4 rows of 2 keys, leases end once", World { keys: &[2, 2], ..world });
        holds("2 rows of 2 keys, leases end once, one thing goes wrong", World { troubles: 1, ..world });
        holds(
            "a row of each of 2 keys, leases end, one thing goes wrong",
            World { keys: &[1, 1], troubles: 1, ..WORLD },
        );
    }
}

#[test]
fn dead_letters_that_may_be_passed_hold_up_nothing() {
    let world = World { keys: &[2], ends: Some(2), proceeds: true, max_attempts: 1, troubles: 1, ..WORLD };
    holds("dead letters proceed", world);
}

/// Rows are read again under their locks. Lanes only keep relays from waiting for each other.
#[test]
fn the_order_does_not_depend_on_lanes() {
    holds("without lanes", World { keys: &[2], lanes_are_locked: false, ..WORLD });
}

#[test]
fn each_guard_is_needed() {
    let world = World { troubles: 1, ..WORLD };
    let dead = World { dead_letters_block: false, max_attempts: 1, ..world };
    assert_eq!(breaks(dead), "row 1 was handled before row 0");
    let unread = World { rows_are_read_again: false, ..world };
    assert_eq!(breaks(unread), "row 0 was claimed, and it was dispatched");
    let stuck = World { turns_are_given: false, keys: &[2], max_attempts: 1, ..world };
    assert!(breaks(stuck).starts_with("these rows can never be finished"));
    let running = World { failures_end_runs: false, ..world };
    assert_eq!(breaks(running), "row 1 was handled before row 0");
    let unguarded = World { marks_name_tokens: false, ..world };
    assert!(breaks(unguarded).ends_with("was marked by a relay that had lost it"));
}

/// Larger models take minutes without optimisation. `scripts/checks.sh interleavings` explores them.
fn enlarged() -> bool {
    std::env::var_os("OUTBOX_EXPLORE").is_some()
}
