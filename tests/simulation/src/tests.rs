//! The seeds of the ordinary test run.

use crate::{Detail, Scenario, run, shrink};
use std::ops::Range;

/// Makes a test of each hundred seeds, so that they use all cores.
macro_rules! seeds_keep_the_promises {
    ($($name:ident $first:literal)*) => { $(
        #[test]
        fn $name() {
            assert_promises($first..$first + 100);
        }
    )* };
}

seeds_keep_the_promises! {
    first_seeds_0 0 first_seeds_100 100 first_seeds_200 200
}

/// The deliveries of 100 events whose calls hang are stored in another order than the events, with a healthy one among them.
#[test]
fn a_search_tries_the_deliveries_of_the_newest_events_first() {
    assert_promises(3_888..3_889);
}

/// One relay makes the rows of a tenant due twice within a second. Both times, a relay whose circuit is still open claims them.
#[test]
fn rows_that_are_made_due_during_a_plan_of_comebacks_get_a_new_plan() {
    assert_promises(71_987..71_988);
}

fn assert_promises(seeds: Range<u64>) {
    for seed in seeds {
        if let Some(scenario) = shrink(seed) {
            panic!("seed {seed} fails. Shrunk:\n{scenario}\n{}", run(&scenario, Detail::Full));
        }
    }
}

#[test]
fn a_seed_repeats_exactly() {
    let history = |seed| run(&Scenario::of(seed), Detail::Full).to_string();
    for seed in 0..50 {
        assert_eq!(history(seed), history(seed), "seed {seed}");
    }
    assert_ne!(history(0), history(1));
}
