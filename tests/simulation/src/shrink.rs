//! Reduces a failing scenario to a few steps.

use crate::{generate::tree, run::run, scenario::Scenario, stage::Detail};
use proptest::strategy::ValueTree;

/// Returns a small scenario that breaks the same promise as that of the seed; `None` if the seed passes.
pub fn shrink(seed: u64) -> Option<Scenario> {
    let broken = |scenario: &Scenario| run(scenario, Detail::Checked).violation.map(|found| found.broken);
    let mut tree = tree(seed);
    let mut smallest = tree.current();
    let wanted = Some(broken(&smallest)?);
    let mut has_more = tree.simplify();
    while has_more {
        let scenario = tree.current();
        has_more = if broken(&scenario) == wanted {
            smallest = scenario;
            tree.simplify()
        } else {
            tree.complicate() || tree.simplify()
        };
    }
    // Proptest tries to remove each step only once, before it simplifies the others.
    let without = |scenario: &Scenario, place: usize| {
        let mut scenario = scenario.clone();
        let (wait, _) = scenario.steps.remove(place);
        if let Some((next, _)) = scenario.steps.get_mut(place) {
            *next += wait;
        }
        (broken(&scenario) == wanted).then_some(scenario)
    };
    while let Some(smaller) = (0..smallest.steps.len()).find_map(|place| without(&smallest, place)) {
        smallest = smaller;
    }
    Some(smallest)
}
