//! The seeds of the ordinary test run.

use crate::{Detail, Scenario, run, shrink};

#[test]
fn fixed_seeds_keep_the_promises() {
    for seed in 0..1_000 {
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
