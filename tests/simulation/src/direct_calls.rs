//! Written scenarios for direct calls. They need a disturbance within milliseconds of the moment at which a call lets its row go, which
//! few seeds have.

use crate::{
    Detail, Report, Scenario,
    history::Entry,
    run,
    scenario::{
        Build, Event, Fault, Guard, Handler, Kind, Mode, Outcome, Program, Rollout, Settings, Side, Step,
        StoreCall,
    },
};
use std::time::Duration;

const CRASH: Step = Step::Crash { nth: 0, restarts: true };

fn once(handler: Handler, outcome: Outcome) -> Step {
    Step::Calls { side: Side::Outbox, handler, tenant: None, outcome, times: Some(1) }
}

fn slow(handler: Handler, millis: u64) -> Step {
    once(handler, Outcome::Slow(Duration::from_millis(millis)))
}

fn store(call: StoreCall, fault: Fault) -> Step {
    Step::Store { side: Side::Outbox, call, fault, times: 1 }
}

fn save(events: usize) -> Step {
    Step::Save(vec![
        Event {
            kind: Kind::Placed,
            is_v2: true,
            key: Some(0),
            tenant: 0,
            delay: None,
            expires: false
        };
        events
    ])
}

/// Runs steps, each some milliseconds after the previous one. `Mail` is independent, and `Sms` is ordinary.
fn assert_promises(
    guard: Option<Guard>,
    mode: Option<Mode>,
    steps: impl IntoIterator<Item = (u64, Step)>,
) -> Report {
    let settings = Settings {
        lease: Duration::from_secs(5),
        batch_size: 10,
        concurrency: 4,
        max_attempts: 5,
        max_crashes: 5,
        retention: None,
        handler_time: Duration::ZERO,
        store_time: Duration::ZERO,
        has_one_trouble: false,
        guards: Handler::ALL.map(|handler| guard.filter(|_| handler == Handler::Mail)),
        ..Scenario::of(0).settings
    };
    let modes = mode.map(|mode| (Handler::Mail, mode)).into_iter().collect();
    let handlers = [Handler::Mail, Handler::Sms].into();
    let build = Build { handlers, independent: [Handler::Mail].into(), modes, ..Build::complete() };
    let start = [(0, Step::Deploy(Program::Shop, 0, Rollout::Beside)), (1_000, save(1))];
    let steps = start.into_iter().chain(steps).map(|(millis, step)| (Duration::from_millis(millis), step));
    let scenario = Scenario { settings, builds: vec![build], steps: steps.collect(), noise: 0 };
    let report = run(&scenario, Detail::Full);
    assert_eq!(report.violation, None, "{scenario}\n{report}");
    report
}

/// The time and the event of each call of a handler.
fn calls(report: &Report, handler: Handler) -> Vec<(Duration, usize)> {
    let calls = report.history.iter().filter_map(|(time, entry)| match entry {
        Entry::Called(_, called, events) if *called == handler => {
            Some(events.iter().map(|event| (*time, *event)))
        }
        _ => None,
    });
    calls.flatten().collect()
}

/// Saves three events, of which the first gets a slow call, for each kind of handler. A disturbance at 0 ms comes before the save.
fn with_slow_calls(disturbance: &(u64, Step)) -> Vec<Report> {
    let mut reports = Vec::new();
    for (guard, mode) in
        [None, Some(Guard::Tx)].into_iter().flat_map(|guard| [(guard, None), (guard, Some(Mode::Batch(2)))])
    {
        for millis in [100, 803, 7_000] {
            let mut steps = vec![(1_000, slow(Handler::Mail, millis)), (0, save(3))];
            steps.insert(if disturbance.0 == 0 { 1 } else { 2 }, disturbance.clone());
            reports.push(assert_promises(guard, mode, steps));
        }
    }
    reports
}

#[test]
fn a_slow_call_keeps_the_promises_through_kills_and_faults() {
    let disturbances = [
        (500, CRASH),
        (900, CRASH),
        (900, Step::Stop(0)),
        (700, store(StoreCall::Mark, Fault::LosesAnswer)),
        (700, store(StoreCall::Mark, Fault::Hangs(Duration::from_secs(13)))),
        (700, store(StoreCall::Commit, Fault::LosesAnswer)),
        (0, store(StoreCall::Commit, Fault::ArrivesLate(Duration::from_secs(2)))),
    ];
    for disturbance in &disturbances {
        with_slow_calls(disturbance);
    }
}

#[test]
fn a_slow_call_is_neither_cancelled_nor_repeated() {
    let disturbances = [
        (0, slow(Handler::Sms, 300)),
        (0, store(StoreCall::Commit, Fault::AnswersLate(Duration::from_secs(2)))),
        (700, store(StoreCall::Mark, Fault::Fails)),
        (700, store(StoreCall::QueueKeys, Fault::Fails)),
        (700, store(StoreCall::QueueKeys, Fault::Hangs(Duration::from_secs(2)))),
        (900, Step::Deploy(Program::Shop, 0, Rollout::Beside)),
    ];
    for report in disturbances.iter().flat_map(with_slow_calls) {
        assert_eq!(
            [Handler::Mail, Handler::Sms].map(|handler| calls(&report, handler).len()),
            [4, 4],
            "{report}"
        );
    }
}

#[test]
fn a_slow_call_delays_the_other_handlers_by_less_than_a_second() {
    for report in with_slow_calls(&(10, save(1))) {
        let [_, (first, _), .., (last, _)] = calls(&report, Handler::Sms)[..] else { panic!("{report}") };
        assert!(last < first + Duration::from_secs(1), "{report}");
    }
}

#[test]
fn no_call_overtakes_the_ordinary_handlers_of_an_earlier_event() {
    for report in with_slow_calls(&(0, once(Handler::Sms, Outcome::Delayed(Duration::from_secs(3))))) {
        let (retried_at, event) = calls(&report, Handler::Sms)[2];
        let is_in_turn = |(time, other): &(Duration, usize)| *other <= event || *time >= retried_at;
        assert!(calls(&report, Handler::Mail).iter().all(is_in_turn), "{report}");
    }
}

/// The second and the third event get their task together, after the call with the first.
#[test]
fn a_failed_call_ends_the_direct_calls_of_its_key() {
    let steps =
        [(1_000, slow(Handler::Mail, 100)), (0, save(3)), (50, once(Handler::Mail, Outcome::Transient))];
    assert_promises(None, None, steps);
}

/// The ordinary handler has fewer slots than events, so the stop finds rows that have had only their direct call.
#[test]
fn a_stop_keeps_the_direct_calls_of_rows_that_it_has_not_started() {
    let Step::Save(mut events) = save(8) else { unreachable!() };
    events.iter_mut().zip(0..).for_each(|(event, key)| event.key = Some(key));
    let outcome = Outcome::Slow(Duration::from_secs(1));
    let sms =
        Step::Calls { side: Side::Outbox, handler: Handler::Sms, tenant: None, outcome, times: Some(8) };
    let steps =
        [(1_000, sms), (0, Step::Save(events)), (100, Step::Deploy(Program::Shop, 0, Rollout::StopFirst))];
    let report = assert_promises(None, None, steps);
    assert_eq!(calls(&report, Handler::Mail).len(), 9, "{report}");
}

/// The call with the second event is let go, and its success is never marked. Meanwhile, the call with the third one succeeds
/// before its row ends.
#[test]
fn a_crash_repeats_the_calls_that_followed_a_stored_delivery() {
    let sms = Step::Calls {
        side: Side::Outbox,
        handler: Handler::Sms,
        tenant: None,
        outcome: Outcome::Slow(Duration::from_millis(40)),
        times: Some(2),
    };
    let steps = [
        (1_000, slow(Handler::Mail, 100)),
        (0, sms),
        (0, save(3)),
        (60, slow(Handler::Sms, 2_000)),
        (0, slow(Handler::Mail, 1_000)),
        (900, store(StoreCall::Mark, Fault::Hangs(Duration::from_secs(35)))),
        (1_500, CRASH),
    ];
    assert_promises(None, None, steps);
}
