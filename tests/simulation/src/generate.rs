//! Turns a seed into a scenario. Each choice lists its simplest value first, because shrinking moves towards it.

use crate::{
    one_trouble,
    scenario::{
        Build, Command, Event, Fault, Guard, Handler, Kind, Mode, Outcome, Paused, Program, Rollout,
        Scenario, Settings, Side, Step, StoreCall,
    },
};
use proptest::{
    bool::weighted,
    collection::vec,
    prelude::*,
    sample::select,
    strategy::{Union, ValueTree},
    test_runner::{Config, RngAlgorithm, TestRng, TestRunner},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

const BUILDS: usize = 3;

/// How often a scenario has each kind of step. With one mix for all seeds, rare faults would hardly ever meet.
#[derive(Clone, Copy)]
struct Mix {
    deploys: u32,
    crashes: u32,
    calls: u32,
    marks: u32,
    store: u32,
    commands: u32,
    catch_ups: u32,
}

const SAVES: u32 = 17;
/// Saves of one event many times, so that the rows of a key fill several batches.
const RUNS: u32 = 2;
const EVEN: Mix = Mix { deploys: 10, crashes: 5, calls: 10, marks: 5, store: 5, commands: 7, catch_ups: 2 };
const FEW: Mix = Mix { deploys: 3, crashes: 1, calls: 4, marks: 1, store: 1, commands: 1, catch_ups: 1 };
const MIXES: [Mix; 5] = [
    EVEN,
    EVEN,
    Mix { deploys: 15, crashes: 4, ..FEW },
    Mix { marks: 12, store: 4, calls: 6, ..FEW },
    Mix { calls: 12, commands: 6, catch_ups: 12, ..FEW },
];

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
    let steps = Union::new(MIXES.map(|mix| prop_oneof![3 => steps(mix, false), 1 => steps(mix, true)]));
    let mixed = (steps, vec(build(), BUILDS), settings(), any::<u64>().no_shrink()).prop_map(assemble);
    let one_trouble = (one_trouble::steps(), settings(), any::<bool>(), any::<u64>().no_shrink()).prop_map(
        |((steps, build), settings, has_default_backoff, noise)| {
            let mut settings = one_trouble::settings(settings, has_default_backoff);
            one_trouble::allow_probes(&mut settings, &steps, &build);
            assemble((steps, vec![build], settings, noise))
        },
    );
    prop_oneof![92 => mixed, 8 => one_trouble]
}

fn assemble(
    (steps, mut builds, mut settings, noise): (Vec<(Duration, Step)>, Vec<Build>, Settings, u64),
) -> Scenario {
    // Each handler with a call that mustn't repeat has a step, with or without `or_ask`.
    for (bit, guard) in settings.guards.iter_mut().enumerate() {
        if *guard == Some(Guard::StepWithoutAsk) && (noise >> bit) & 1 == 1 {
            *guard = Some(Guard::Step);
        }
    }
    // The handler of a batch can't take a `Step`.
    for build in &mut builds {
        build.modes.retain(|handler, mode| !(settings.has_step(*handler) && matches!(mode, Mode::Batch(_))));
    }
    Scenario { settings, builds, steps, noise }
}

pub(crate) fn millis(choices: &'static [u64]) -> impl Strategy<Value = Duration> + Clone {
    select(choices).prop_map(Duration::from_millis)
}

fn settings() -> impl Strategy<Value = Settings> {
    let retention = prop_oneof![4 => Just(None), 1 => millis(&[0, 0, 1_000]).prop_map(Some)];
    let sizes = (select(&[100, 100, 4, 2, 1][..]), select(&[32, 32, 2, 1][..]));
    let limits = (select(&[100, 100, 3, 1][..]), select(&[4, 4, 2][..]));
    let times =
        (millis(&[30_000, 10_000, 10_000, 4_000]), millis(&[0, 20, 20, 400, 3_000]), millis(&[1, 4, 40]));
    let waits = prop_oneof![Just(None), millis(&[0, 40_000]).prop_map(Some)];
    (sizes, limits, times, retention, any::<bool>(), waits, guards()).prop_map(
        |(
            sizes,
            limits,
            (lease, handler_time, store_time),
            retention,
            parallel_claims,
            wait_for_programs,
            guards,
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
            has_default_backoff: false,
            has_one_trouble: false,
            guards,
        },
    )
}

fn guards() -> impl Strategy<Value = [Option<Guard>; Handler::ALL.len()]> {
    let guard = select(&[None, Some(Guard::Tx), Some(Guard::Tx), Some(Guard::StepWithoutAsk)][..]);
    let guards = proptest::array::uniform(guard).prop_map(|mut guards: [_; Handler::ALL.len()]| {
        guards[Handler::Broker as usize] = None;
        guards
    });
    prop_oneof![Just([None; Handler::ALL.len()]), guards]
}

/// Each handler with the same probability.
fn handlers(probability: f64) -> impl Strategy<Value = BTreeSet<Handler>> {
    vec(weighted(probability), Handler::ALL.len()).prop_map(|chosen| {
        Handler::ALL.into_iter().zip(chosen).filter_map(|(handler, has)| has.then_some(handler)).collect()
    })
}

fn modes() -> impl Strategy<Value = BTreeMap<Handler, Mode>> {
    use Mode::{Batch, Rate, Tenants, TenantsAndRate};
    let mode =
        select(&[Batch(100), Batch(2), Batch(2), Batch(3), Tenants, Tenants, Rate, TenantsAndRate][..]);
    vec(proptest::option::weighted(0.6, mode), Handler::ALL.len()).prop_map(|modes| {
        let modes = Handler::ALL.into_iter().zip(modes).filter_map(|(handler, mode)| Some((handler, mode?)));
        modes.filter(|chosen| !matches!(chosen, (Handler::Broker, Batch(_)))).collect()
    })
}

fn build() -> impl Strategy<Value = Build> {
    let independent =
        prop_oneof![3 => Just(BTreeSet::new()), 3 => handlers(0.4), 1 => Just(Handler::ALL.into())];
    let sets = (
        handlers(0.6),
        independent,
        handlers(0.1),
        handlers(0.08),
        prop_oneof![Just(BTreeMap::new()), modes()],
        proptest::option::weighted(0.4, handlers(0.5)),
    );
    (sets, weighted(0.6), weighted(0.15), weighted(0.15), weighted(0.25)).prop_map(
        |(
            (handlers, independent, renamed, retired, mut modes, split),
            reads_v2,
            ignores_v2,
            ignores_others,
            drops_shipped,
        )| {
            modes.retain(|handler, _| handlers.contains(handler));
            let implied =
                modes.iter().filter(|(_, mode)| mode.implies_independent()).map(|(handler, _)| *handler);
            Build {
                reads_v2,
                ignores_others: ignores_others && !drops_shipped,
                drops_shipped,
                ignores_v2: ignores_v2 && !reads_v2,
                independent: independent.intersection(&handlers).copied().chain(implied).collect(),
                modes,
                renamed: &renamed & &handlers,
                retired: &retired - &handlers,
                handlers,
                split,
                elsewhere: BTreeSet::new(),
            }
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

fn steps(mix: Mix, has_consumer: bool) -> impl Strategy<Value = Vec<(Duration, Step)>> {
    let programs: &[_] = if has_consumer {
        &[
            Program::Shop,
            Program::Shop,
            Program::Worker,
            Program::Consumer,
            Program::Consumer,
            Program::Reader,
        ]
    } else {
        &[Program::Shop, Program::Shop, Program::Worker]
    };
    let first = (0..BUILDS, 0..BUILDS).prop_map(move |(shop, consumer)| {
        let consumer = has_consumer.then_some((Program::Consumer, consumer));
        let programs = [(Program::Shop, shop)].into_iter().chain(consumer);
        programs.map(|(program, build)| (Duration::ZERO, Step::Deploy(program, build, Rollout::StopFirst)))
    });
    let first = first.prop_map(Vec::from_iter);
    let crashes = prop_oneof![9 => Just(Vec::new()), 1 => crash_loop()];
    (vec((wait(), step(mix, programs)), 0..32), first, crashes)
        .prop_map(|(steps, first, crashes)| [first, crashes, steps].concat())
}

/// One handler of some events kills its process for long enough to make dead letters, and another one can end uncertain.
fn crash_loop() -> impl Strategy<Value = Vec<(Duration, Step)>> {
    use Handler::{Broker, Mail, Search, Sms};
    let handlers = select(&[(Mail, Sms), (Sms, Mail), (Mail, Broker), (Search, Broker)][..]);
    let outcome = select(&[Outcome::Ok, Outcome::Uncertain, Outcome::Uncertain, Outcome::Panic][..]);
    (handlers, outcome, vec(event(), 1..4)).prop_map(|((other, killer), outcome, events)| {
        let calls = |handler, outcome, times| Step::Calls {
            side: Side::Outbox,
            handler,
            tenant: None,
            outcome,
            times,
        };
        vec![
            (Duration::ZERO, calls(other, outcome, Some(1))),
            (Duration::ZERO, calls(killer, Outcome::Kill, None)),
            (Duration::from_secs(1), Step::Save(events)),
            (Duration::from_secs(100), calls(killer, Outcome::Ok, None)),
        ]
    })
}

fn step(mix: Mix, programs: &'static [Program]) -> impl Strategy<Value = Step> {
    let side = select(programs).prop_map(Program::side);
    let rollout = select(&[Rollout::StopFirst, Rollout::Rolling, Rollout::Beside][..]);
    let deploy = prop_oneof![
        4 => (select(programs), 0..BUILDS, rollout.clone())
            .prop_map(|(program, build, rollout)| Step::Deploy(program, build, rollout)),
        1 => (select(programs), rollout).prop_map(|(program, rollout)| Step::RollBack(program, rollout)),
    ];
    let crash = prop_oneof![
        1 => (0..3_usize).prop_map(Step::Stop),
        2 => (0..3_usize, weighted(0.7)).prop_map(|(nth, restarts)| Step::Crash { nth, restarts }),
    ];
    let times = select(&[Some(1), Some(1), Some(2), Some(5), None, None][..]);
    let catch_up = prop_oneof![3 => handler().prop_map(Command::CatchUp), 1 => handler().prop_map(Command::KilledCatchUp), 1 => Just(Command::PublishAgain)];
    let store = prop_oneof![
        8 => store_fault(side.clone(), other_call()),
        1 => (side.clone(), fault_time()).prop_map(|(side, time)| Step::Outage(side, time)),
    ];
    prop_oneof![
        SAVES => vec(event(), 1..5).prop_map(Step::Save),
        RUNS => (event(), 4..8_usize).prop_map(|(event, count)| Step::Save(vec![event; count])),
        mix.deploys => deploy,
        mix.crashes => crash,
        mix.calls => (side.clone(), handler(), proptest::option::weighted(0.3, tenant()), outcome(), times).prop_map(
            |(side, handler, tenant, outcome, times)| Step::Calls { side, handler, tenant, outcome, times }
        ),
        mix.marks => store_fault(side.clone(), result_call()),
        mix.store => store,
        mix.commands => (side.clone(), command()).prop_map(|(side, command)| Step::Operate(side, command)),
        mix.catch_ups => (side, catch_up).prop_map(|(side, command)| Step::Operate(side, command)),
    ]
}

fn event() -> impl Strategy<Value = Event> {
    use Kind::{Counted, Placed, Reserved, Shipped, Visited};
    let kind = prop_oneof![
        8 => Just(Placed),
        9 => select(&[Reserved, Shipped, Counted][..]),
        3 => Just(Visited),
    ];
    let delay = proptest::option::weighted(0.4, millis(&[100, 1_500, 1_500, 8_000, 40_000]));
    (kind, weighted(0.2), tenant(), delay, weighted(0.1)).prop_map(|(kind, is_v2, tenant, delay, expires)| {
        Event {
            kind,
            is_v2: is_v2 && kind.has_v2(),
            key: (kind != Visited).then_some(tenant),
            tenant,
            delay: delay.filter(|_| kind == Visited),
            expires,
        }
    })
}

/// Each tenant has one ordering key.
fn tenant() -> impl Strategy<Value = u8> {
    select(&[0, 0, 0, 0, 1, 1, 2][..])
}

fn handler() -> impl Strategy<Value = Handler> {
    use Handler::{Broker, Ledger, Mail, Search, Sms, Stats};
    select(&[Mail, Mail, Sms, Sms, Search, Search, Ledger, Stats, Broker, Broker][..])
}

fn outcome() -> impl Strategy<Value = Outcome> {
    use Outcome::{Kill, Panic, Terminal, Timeout, Transient, Unavailable, Uncertain};
    prop_oneof![
        6 => select(&[Outcome::Ok, Transient, Transient, Unavailable, Terminal, Uncertain, Panic, Timeout, Kill][..]),
        2 => millis(&[100, 1_500, 6_000, 12_000]).prop_map(Outcome::Slow),
        1 => millis(&[100, 3_000, 20_000]).prop_map(Outcome::Delayed),
        1 => millis(&[100, 3_000, 8_000]).prop_map(Outcome::OutlivesLease),
    ]
}

/// The calls that store the result of a handler.
fn result_call() -> impl Strategy<Value = StoreCall> {
    use StoreCall::{Commit, Effect, Mark};
    select(&[Mark, Mark, Mark, Mark, Mark, Mark, Commit, Effect][..])
}

fn other_call() -> impl Strategy<Value = StoreCall> {
    use StoreCall::{Announce, Claim, Control, Other, Permits, QueueKeys, Receive, Register, Renew};
    select(&[Claim, Claim, Renew, Announce, Control, Register, QueueKeys, Permits, Receive, Other][..])
}

/// Some are longer than a lease, an announcement, or the relay's limit for a call.
fn fault_time() -> impl Strategy<Value = Duration> {
    millis(&[200, 2_000, 6_000, 13_000, 13_000, 35_000, 70_000])
}

fn store_fault(
    side: impl Strategy<Value = Side>,
    call: impl Strategy<Value = StoreCall>,
) -> impl Strategy<Value = Step> {
    let fault = prop_oneof![
        3 => select(&[Fault::Fails, Fault::Conflicts, Fault::Rejected, Fault::LosesAnswer][..]),
        3 => fault_time().prop_map(Fault::Hangs),
        2 => fault_time().prop_map(Fault::ArrivesLate),
        1 => fault_time().prop_map(Fault::AnswersLate),
    ];
    (side, call, fault, select(&[1, 1, 1, 2, 8][..])).prop_map(|(side, call, fault, times)| Step::Store {
        side,
        call,
        fault,
        times,
    })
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
        2 => handler().prop_map(Command::Retire),
    ]
}
