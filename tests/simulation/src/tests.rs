//! The seeds of the ordinary test run.

use crate::{
    Detail, Report, Scenario,
    checker::{Broken, Checker},
    history::Entry,
    run,
    scenario::{Build, Event, Guard, Handler, Kind, Outcome, Program, Rollout, Settings, Side, Step},
    shrink,
};
use std::{ops::Range, time::Duration};

/// Makes a test of each fifty seeds, so that they use all cores.
macro_rules! seeds_keep_the_promises {
    ($($name:ident $first:literal)*) => { $(
        #[test]
        fn $name() {
            assert_promises($first..$first + 50);
        }
    )* };
}

seeds_keep_the_promises! {
    first_seeds_0 0 first_seeds_50 50
}

/// The deliveries of 100 events whose calls hang are stored in another order than the events, with a healthy one among them.
#[test]
fn a_search_tries_the_deliveries_of_the_newest_events_first() {
    assert_promises(3_888..3_889);
}

/// One relay makes the rows of a tenant due twice within a second. Both times, a relay whose circuit is still open claims them.
#[test]
fn rows_that_are_made_due_during_a_plan_of_comebacks_get_a_new_plan() {
    // About one timing in 150 has the situation.
    let report = first_timing_with(71_987, 349..2_000, postpones_a_row_that_was_made_due);
    assert_eq!(report.violation, None, "{report}");
}

/// Whether a relay postpones a row twice within a second, because another relay has made it due in between.
fn postpones_a_row_that_was_made_due(Report { history, .. }: &Report) -> bool {
    history.iter().enumerate().any(|(index, (since, first))| {
        let Entry::Postponed(relay, _) = first else { return false };
        let mut soon =
            history[index..].iter().take_while(|(time, _)| *time < *since + Duration::from_secs(1));
        soon.any(|(_, entry)| matches!(entry, Entry::MadeDue(other) if other != relay))
            && soon.any(|(_, entry)| entry == first)
    })
}

/// The event is kept as a resolved dead letter, for longer than its delivery.
#[test]
fn a_delivery_that_was_given_up_and_purged_is_not_shown_as_finished() {
    let report = first_timing_with(4_699, 0..2_000, shows_a_given_up_delivery_as_not_recorded);
    assert_eq!(report.violation, None, "{report}");
}

fn shows_a_given_up_delivery_as_not_recorded(report: &Report) -> bool {
    let entries = || report.history.iter().map(|(_, entry)| entry);
    entries().any(|entry| {
        let Entry::Shown(shown) = entry else { return false };
        let given_up = Entry::GivenUp(shown.side, shown.event, [shown.handler].into());
        shown.state == "not-recorded" && entries().any(|entry| *entry == given_up)
    })
}

/// Another handler delays the event, which is therefore kept for longer than its delivery.
#[test]
fn a_late_success_whose_delivery_is_purged_is_shown_as_finished() {
    let report = first_timing_with(6_321, 0..2_000, shows_a_late_success_as_finished);
    assert_eq!(report.violation, None, "{report}");
}

fn shows_a_late_success_as_finished(report: &Report) -> bool {
    let entries = || report.history.iter().map(|(_, entry)| entry);
    entries().any(|entry| {
        let Entry::Shown(shown) = entry else { return false };
        let is_its_error = |entry: &Entry| {
            let Entry::Returned(_, handler, event, Outcome::Delayed(_)) = *entry else { return false };
            (handler, event) == (shown.handler, shown.event)
        };
        (shown.state, shown.failed_calls) == ("finished", 0) && entries().any(is_its_error)
    })
}

/// A call has its effect without a result, and another handler uses the last attempt. Few seeds have both in one row.
#[test]
fn the_checker_finds_a_call_that_ends_unseen() {
    let mut settings = Settings { max_attempts: 1, has_one_trouble: false, ..Scenario::of(0).settings };
    settings.handler_time = Duration::ZERO;
    settings.guards = Handler::ALL.map(|handler| (handler == Handler::Mail).then_some(Guard::Step));
    let calls =
        |handler, outcome| Step::Calls { side: Side::Outbox, handler, tenant: None, outcome, times: Some(1) };
    let event =
        Event { kind: Kind::Placed, is_v2: true, key: Some(0), tenant: 0, delay: None, expires: false };
    let steps = [
        Step::Deploy(Program::Shop, 0, Rollout::Beside),
        calls(Handler::Mail, Outcome::Uncertain),
        calls(Handler::Sms, Outcome::Transient),
        Step::Save(vec![event]),
    ];
    let steps = steps.map(|step| (Duration::from_secs(1), step)).into();
    let mut report =
        run(&Scenario { settings, builds: vec![Build::complete()], steps, noise: 0 }, Detail::Full);
    assert_eq!(report.violation, None, "{report}");

    for (_, entry) in &mut report.history {
        if let Entry::Died { is_uncertain, .. } = entry {
            *is_uncertain = false;
        }
    }
    let checked = Checker::new(settings).read(&report.history).map_err(|violation| violation.broken);
    assert_eq!(checked, Err(Broken::EndsUnseen), "{report}");
}

/// Runs a seed with other timings until it has a situation. Each change of the relay shifts which timings have it.
fn first_timing_with(seed: u64, timings: Range<u64>, has_situation: fn(&Report) -> bool) -> Report {
    let seed = Scenario::of(seed);
    let mut reports =
        timings.map(|timing| run(&Scenario { noise: seed.noise + timing, ..seed.clone() }, Detail::Full));
    reports.find(has_situation).expect("the seed still has the situation")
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
    for seed in 0..10 {
        assert_eq!(history(seed), history(seed), "seed {seed}");
    }
    assert_ne!(history(0), history(1));
}
