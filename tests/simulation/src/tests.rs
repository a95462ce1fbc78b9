//! The seeds of the ordinary test run.

use crate::{Detail, run, shrink};

#[test]
fn fixed_seeds_keep_the_promises() {
    for seed in 0..2_000 {
        if let Some(scenario) = shrink(seed) {
            panic!("seed {seed} fails. Shrunk:\n{scenario}\n{}", run(&scenario, Detail::Full));
        }
    }
}
