//! Generates scenarios in which one tenant or one independent handler fails, and all else works.

use crate::{
    generate::millis,
    scenario::{Build, Event, Guard, Handler, Kind, Mode, Outcome, Program, Rollout, Settings, Side, Step},
};
use proptest::{bool::weighted, collection::vec, option, prelude::*, sample::select};
use std::time::Duration;

const FAILING_TENANT: u8 = 0;

/// Which events share an ordering key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Keys {
    /// Those of a tenant.
    OfTenant,
    /// None: each has its own, as the first event of an order has.
    OfEvent,
    Unordered,
}

/// Events of one tenant that are saved together.
#[derive(Clone, Copy, Debug)]
struct Wave {
    wait: Duration,
    tenant: u8,
    count: u8,
    /// It applies to unordered events only.
    delay: Option<Duration>,
}

/// Gives the relay its default capacity. So a healthy event never waits a minute for other healthy ones.
pub(crate) fn settings(chosen: Settings, has_default_backoff: bool) -> Settings {
    Settings {
        batch_size: 100,
        concurrency: 32,
        max_attempts: 100,
        handler_time: chosen.handler_time.min(Duration::from_millis(400)),
        has_default_backoff,
        has_one_trouble: true,
        ..chosen
    }
}

/// Takes a step that can't ask from a handler without `circuit_by` whose calls for one tenant end without a result. Each probe of it would be
/// a dead letter, so the manual promises no search for its healthy events.
pub(crate) fn allow_probes(settings: &mut Settings, steps: &[(Duration, Step)], build: &Build) {
    for (_, step) in steps {
        if let Step::Calls { handler, tenant: Some(_), outcome: Outcome::Timeout | Outcome::Panic, .. } = step
            && build.modes.get(handler) != Some(&Mode::Tenants)
        {
            settings.guards[*handler as usize].take_if(|guard| *guard == Guard::StepWithoutAsk);
        }
    }
}

/// The steps, and the build that they deploy.
pub(crate) fn steps() -> impl Strategy<Value = (Vec<(Duration, Step)>, Build)> {
    let keys = select(&[Keys::OfTenant, Keys::OfEvent, Keys::Unordered][..]);
    let mode =
        select(&[None, None, None, Some(Mode::Tenants), Some(Mode::Tenants), Some(Mode::Batch(3))][..]);
    let handler = (weighted(0.15), mode, any::<bool>(), any::<bool>());
    (keys, handler, option::weighted(0.85, Just(FAILING_TENANT)), outcome(), waves(), weighted(0.2)).prop_map(
        |(keys, (publishes, mode, is_independent, has_neighbour), tenant, outcome, waves, has_two_relays)| {
            let own = if keys == Keys::Unordered { Handler::Stats } else { Handler::Mail };
            let (handler, neighbour) =
                if publishes { (Handler::Broker, own) } else { (own, Handler::Broker) };
            let mode = mode.filter(|mode| !publishes || *mode == Mode::Tenants);
            let is_independent =
                is_independent || tenant.is_none() || mode.is_some_and(Mode::implies_independent);
            let build = Build {
                handlers: [handler]
                    .into_iter()
                    .chain((has_neighbour || tenant.is_none()).then_some(neighbour))
                    .collect(),
                independent: is_independent.then_some(handler).into_iter().collect(),
                modes: mode.map(|mode| (handler, mode)).into_iter().collect(),
                ..Build::default()
            };
            let deploy = (Duration::ZERO, Step::Deploy(Program::Shop, 0, Rollout::Beside));
            let mut steps = vec![deploy; 1 + usize::from(has_two_relays)];
            let fail = Step::Calls { side: Side::Outbox, handler, tenant, outcome, times: None };
            steps.push((Duration::from_secs(1), fail));
            steps.extend(saves(keys, &waves));
            (steps, build)
        },
    )
}

fn outcome() -> impl Strategy<Value = Outcome> {
    use Outcome::{Delayed, Panic, Terminal, Timeout, Transient, Unavailable, Uncertain};
    let delayed = |seconds| Delayed(Duration::from_secs(seconds));
    select(vec![
        Transient,
        Transient,
        delayed(3),
        delayed(90),
        Terminal,
        Uncertain,
        Unavailable,
        Panic,
        Timeout,
    ])
}

/// The failing tenant comes first. All waves together have fewer events than there are keys.
fn waves() -> impl Strategy<Value = Vec<Wave>> {
    let first = select(&[1, 12, 12, 30, 100][..]).prop_map(|count| Wave {
        wait: Duration::ZERO,
        tenant: FAILING_TENANT,
        count,
        delay: None,
    });
    let delay = option::weighted(0.2, millis(&[1_500, 8_000]));
    let wave = |tenants| {
        (millis(&[0, 2_000, 15_000]), tenants, select(&[1, 5, 20][..]), delay.clone())
            .prop_map(|(wait, tenant, count, delay)| Wave { wait, tenant, count, delay })
    };
    (first, wave(1..2_u8), vec(wave(0..3), 0..3))
        .prop_map(|(first, healthy, more)| [vec![first, healthy], more].concat())
}

fn saves(keys: Keys, waves: &[Wave]) -> impl Iterator<Item = (Duration, Step)> {
    let mut unused = 0..;
    waves.iter().map(move |&Wave { wait, tenant, count, delay }| {
        let event = |own| {
            let (kind, key, delay) = match keys {
                Keys::OfTenant => (Kind::Placed, Some(tenant), None),
                Keys::OfEvent => (Kind::Placed, Some(own), None),
                Keys::Unordered => (Kind::Visited, None, delay),
            };
            Event { kind, is_v2: false, key, tenant, delay, expires: false }
        };
        (wait, Step::Save(unused.by_ref().take(count.into()).map(event).collect()))
    })
}
