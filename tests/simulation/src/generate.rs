//! Turns a seed into a scenario. Each choice lists its simplest value first, because shrinking moves towards it.

use crate::scenario::{
    Build, Command, Event, Fault, Handler, Kind, Outcome, Paused, Program, Rollout, Scenario, Settings, Side,
    Step, StoreCall,
};
use proptest::{
    bool::weighted,
    collection::vec,
    prelude::*,
    sample::select,
    strategy::ValueTree,
    test_runner::{Config, RngAlgorithm, TestRng, TestRunner},
};
use std::{collections::BTreeSet, time::Duration};

const BUILDS: usize = 3;

impl Scenario {
    /// The scenario of a seed.
    pub fn of(seed: u64) -> Self {
        tree(seed).current()
    }
}

/// The scenario of a seed with its simpler forms.
pub(crate) fn tree(seed: u64) -> impl ValueTree<Value = Scenario> {
    thread_local! {
        static SCENARIOS: BoxedStrategy<Scenario> = scenario().boxed();
    }
    let random = TestRng::from_seed(RngAlgorithm::ChaCha, &seed.to_le_bytes().repeat(4));
    let mut runner = TestRunner::new_with_rng(Config::default(), random);
    SCENARIOS.with(|scenarios| scenarios.new_tree(&mut runner)).expect("no strategy rejects a value")
}

fn scenario() -> impl Strategy<Value = Scenario> {
    let steps = prop_oneof![3 => steps(false), 1 => steps(true)];
    (steps, vec(build(), BUILDS), settings(), any::<u64>().no_shrink())
        .prop_map(|(steps, builds, settings, noise)| Scenario { settings, builds, steps, noise })
}

fn millis(choices: &'static [u64]) -> impl Strategy<Value = Duration> + Clone {
    select(choices).prop_map(Duration::from_millis)
}

fn settings() -> impl Strategy<Value = Settings> {
    let retention = prop_oneof![4 => Just(None), 1 => millis(&[0, 0, 1_000]).prop_map(Some)];
    let sizes = (select(&[100, 100, 4, 2, 1][..]), select(&[32, 32, 2, 1][..]));
    let limits = (select(&[100, 100, 3, 1][..]), select(&[4, 4, 2][..]));
    let times = (millis(&[30_000, 10_000, 10_000, 4_000]), millis(&[0, 20, 20, 400]), millis(&[1, 4, 40]));
    let waits = prop_oneof![Just(None), millis(&[0, 40_000]).prop_map(Some)];
    (sizes, limits, times, retention, any::<bool>(), waits).prop_map(
        |(
            sizes,
            limits,
            (lease, handler_time, store_time),
            retention,
            parallel_claims,
            wait_for_programs,
        )| Settings {
            lease,
            batch_size: sizes.0,
            concurrency: sizes.1,
            max_attempts: limits.0,
            max_crashes: limits.1,
            retention,
            handler_time,
            store_time,
            parallel_claims,
            wait_for_programs,
        },
    )
}

/// Each handler with the same probability.
fn handlers(probability: f64) -> impl Strategy<Value = BTreeSet<Handler>> {
    vec(weighted(probability), Handler::ALL.len()).prop_map(|chosen| {
        Handler::ALL.into_iter().zip(chosen).filter_map(|(handler, has)| has.then_some(handler)).collect()
    })
}

fn build() -> impl Strategy<Value = Build> {
    let independent =
        prop_oneof![3 => Just(BTreeSet::new()), 3 => handlers(0.4), 1 => Just(Handler::ALL.into())];
    let sets = (handlers(0.6), independent, handlers(0.1), handlers(0.08));
    (sets, weighted(0.6), weighted(0.15), weighted(0.15)).prop_map(
        |((handlers, independent, renamed, retired), reads_v2, ignores_v2, ignores_others)| Build {
            reads_v2,
            ignores_others,
            ignores_v2: ignores_v2 && !reads_v2,
            independent: &independent & &handlers,
            renamed: &renamed & &handlers,
            retired: &retired - &handlers,
            handlers,
        },
    )
}

/// Most waits are short, so that steps meet running calls. The long ones outlast leases and announcements.
fn wait() -> impl Strategy<Value = Duration> {
    prop_oneof![
        10 => millis(&[0, 0, 2, 10, 30, 100]),
        7 => millis(&[300, 1_000, 2_500]),
        1 => millis(&[5_000, 12_000, 12_000, 35_000, 65_000]),
    ]
}

fn steps(has_consumer: bool) -> impl Strategy<Value = Vec<(Duration, Step)>> {
    let programs: &[_] = if has_consumer {
        &[Program::Shop, Program::Shop, Program::Worker, Program::Consumer, Program::Consumer]
    } else {
        &[Program::Shop, Program::Shop, Program::Worker]
    };
    let first = (0..BUILDS, 0..BUILDS).prop_map(move |(shop, consumer)| {
        let consumer = has_consumer.then_some((Program::Consumer, consumer));
        let programs = [(Program::Shop, shop)].into_iter().chain(consumer);
        programs.map(|(program, build)| (Duration::ZERO, Step::Deploy(program, build, Rollout::StopFirst)))
    });
    let first = first.prop_map(Vec::from_iter);
    (vec((wait(), step(programs)), 0..32), first).prop_map(|(steps, first)| [first, steps].concat())
}

fn step(programs: &'static [Program]) -> impl Strategy<Value = Step> {
    let side = select(programs).prop_map(Program::side);
    let rollout = select(&[Rollout::StopFirst, Rollout::Rolling, Rollout::Beside][..]);
    let times = select(&[Some(1), Some(1), Some(2), Some(5), None, None][..]);
    prop_oneof![
        10 => vec(event(), 1..5).prop_map(Step::Save),
        4 => (select(programs), 0..BUILDS, rollout.clone())
            .prop_map(|(program, build, rollout)| Step::Deploy(program, build, rollout)),
        1 => (select(programs), rollout).prop_map(|(program, rollout)| Step::RollBack(program, rollout)),
        1 => (0..3_usize).prop_map(Step::Stop),
        2 => (0..3_usize, weighted(0.7)).prop_map(|(nth, restarts)| Step::Crash { nth, restarts }),
        5 => (side.clone(), handler(), outcome(), times)
            .prop_map(|(side, handler, outcome, times)| Step::Calls { side, handler, outcome, times }),
        5 => store_fault(side.clone()),
        4 => (side, command()).prop_map(|(side, command)| Step::Operate(side, command)),
    ]
}

fn event() -> impl Strategy<Value = Event> {
    use Kind::{Placed, Reserved, Shipped, Visited};
    let kind = select(&[Placed, Placed, Placed, Placed, Reserved, Shipped, Shipped, Visited][..]);
    (kind, weighted(0.2), select(&[0, 0, 0, 0, 1, 1, 2][..])).prop_map(|(kind, is_v2, key)| Event {
        kind,
        is_v2: is_v2 && kind.has_v2(),
        key: (kind != Visited).then_some(key),
    })
}

fn handler() -> impl Strategy<Value = Handler> {
    use Handler::{Broker, Ledger, Mail, Search, Sms, Stats};
    select(&[Mail, Mail, Sms, Sms, Search, Ledger, Stats, Broker, Broker][..])
}

fn outcome() -> impl Strategy<Value = Outcome> {
    use Outcome::{Kill, Panic, Terminal, Timeout, Transient, Unavailable, Uncertain};
    prop_oneof![
        6 => select(&[Outcome::Ok, Transient, Transient, Unavailable, Terminal, Uncertain, Panic, Timeout, Kill][..]),
        2 => millis(&[100, 1_500, 6_000, 12_000]).prop_map(Outcome::Slow),
        1 => millis(&[100, 3_000, 20_000]).prop_map(Outcome::Delayed),
    ]
}

fn store_fault(side: impl Strategy<Value = Side> + Clone) -> impl Strategy<Value = Step> {
    use StoreCall::{Announce, Claim, Control, Mark, Other, QueueKeys, Receive, Register, Renew};
    let others = select(&[Claim, Claim, Renew, Announce, Control, Register, QueueKeys, Receive, Other][..]);
    let call = prop_oneof![Just(Mark), others];
    let time = millis(&[200, 2_000, 6_000, 13_000, 13_000, 35_000, 70_000]);
    let fault = prop_oneof![
        3 => select(&[Fault::Fails, Fault::Conflicts, Fault::Rejected, Fault::LosesAnswer][..]),
        3 => time.clone().prop_map(Fault::Hangs),
        2 => time.clone().prop_map(Fault::ArrivesLate),
        1 => time.clone().prop_map(Fault::AnswersLate),
    ];
    prop_oneof![
        12 => (side.clone(), call, fault, select(&[1, 1, 1, 2, 8][..]))
            .prop_map(|(side, call, fault, times)| Step::Store { side, call, fault, times }),
        1 => (side, time).prop_map(|(side, time)| Step::Outage(side, time)),
    ]
}

fn command() -> impl Strategy<Value = Command> {
    let paused = prop_oneof![
        4 => handler().prop_map(Paused::Handler),
        1 => select(&Kind::ALL[..]).prop_map(Paused::Event),
        1 => Just(Paused::All),
    ];
    prop_oneof![
        3 => (0..4_usize).prop_map(Command::Replay),
        2 => (0..4_usize).prop_map(Command::Skip),
        1 => (0..4_usize).prop_map(Command::RetryNow),
        1 => (0..4_usize).prop_map(Command::Release),
        2 => paused.prop_map(Command::Pause),
        2 => Just(Command::Resume),
        1 => Just(Command::PublishAgain),
        4 => handler().prop_map(Command::CatchUp),
        1 => handler().prop_map(Command::Retire),
    ]
}
