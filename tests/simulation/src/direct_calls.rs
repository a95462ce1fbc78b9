//! Written scenarios for direct calls. They need a trouble within milliseconds of the moment at which a call lets its row go, which
//! few seeds have.

use crate::{
    Detail, Scenario, run,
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
fn assert_promises(guard: Option<Guard>, mode: Option<Mode>, steps: impl IntoIterator<Item = (u64, Step)>) {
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
    let build = Build { independent: [Handler::Mail].into(), modes, ..Build::complete() };
    let start = [(0, Step::Deploy(Program::Shop, 0, Rollout::Beside)), (1_000, save(1))];
    let steps = start.into_iter().chain(steps).map(|(millis, step)| (Duration::from_millis(millis), step));
    let scenario = Scenario { settings, builds: vec![build], steps: steps.collect(), noise: 0 };
    let report = run(&scenario, Detail::Full);
    assert_eq!(report.violation, None, "{scenario}\n{report}");
}

#[test]
fn a_slow_call_keeps_the_promises_through_each_trouble() {
    let troubles = [
        (0, save(1)),
        (0, once(Handler::Sms, Outcome::Transient)),
        (0, slow(Handler::Sms, 300)),
        (500, CRASH),
        (700, store(StoreCall::Mark, Fault::Fails)),
        (700, store(StoreCall::Mark, Fault::LosesAnswer)),
        (700, store(StoreCall::Mark, Fault::Hangs(Duration::from_secs(13)))),
        (700, store(StoreCall::QueueKeys, Fault::Fails)),
        (700, store(StoreCall::Commit, Fault::LosesAnswer)),
        (900, save(2)),
        (900, CRASH),
        (900, Step::Stop(0)),
        (900, Step::Deploy(Program::Shop, 0, Rollout::Beside)),
    ];
    for guard in [None, Some(Guard::Tx)] {
        for mode in [None, Some(Mode::Batch(2))] {
            for millis in [100, 803, 7_000] {
                for trouble in troubles.clone() {
                    let (before, after) =
                        if trouble.0 == 0 { (Some(trouble), None) } else { (None, Some(trouble)) };
                    let steps = [(1_000, slow(Handler::Mail, millis))].into_iter().chain(before);
                    assert_promises(guard, mode, steps.chain([(0, save(3))]).chain(after));
                }
            }
        }
    }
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
