use outbox_core::{
    Envelope, HandlerError, OutboxEvent, OutboxStore, Relay, RelayConfig, Router, RouterBuilder, Upcast,
};
use outbox_tests::{running::Running, wait::until};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{Arc, Mutex},
    time::Duration,
};

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "deploys.step-taken", version = 1, ordering = key(key))]
pub(super) struct Step {
    key: u32,
    pub(super) number: u32,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "deploys.step-taken", version = 2, ordering = key(key), upcast_from = Step)]
struct StepV2 {
    key: u32,
    number: u32,
}

impl Upcast<Step> for StepV2 {
    fn upcast(Step { key, number }: Step) -> Result<Self, String> {
        Ok(Self { key, number })
    }
}

/// Events with these numbers, which take turns between some keys.
pub(super) fn steps(numbers: Range<u32>, keys: u32) -> Vec<Envelope> {
    numbers.map(|number| Envelope::new(&Step { key: number % keys, number }).unwrap()).collect()
}

pub(super) fn steps_v2(numbers: Range<u32>, keys: u32) -> Vec<Envelope> {
    numbers.map(|number| Envelope::new(&StepV2 { key: number % keys, number }).unwrap()).collect()
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Behaviour {
    #[default]
    Succeed,
    Take(Duration),
    Fail,
    BeDown,
    Reject(u32),
}

/// How a handler behaves, and the numbers of its successful calls.
type Handled = (Behaviour, Vec<u32>);

#[derive(Clone, Debug, Default)]
pub(super) struct Log(Arc<Mutex<BTreeMap<&'static str, Handled>>>);

impl Log {
    pub(super) fn set(&self, id: &'static str, behaviour: Behaviour) {
        self.0.lock().unwrap().entry(id).or_default().0 = behaviour;
    }

    pub(super) fn calls(&self, id: &'static str) -> Vec<u32> {
        self.0.lock().unwrap().entry(id).or_default().1.clone()
    }

    pub(super) fn count(&self, id: &'static str) -> usize {
        self.calls(id).len()
    }

    /// Asserts that a handler got each of these [`steps`] once, in the order of its key.
    #[track_caller]
    pub(super) fn assert_in_order(&self, id: &'static str, numbers: Range<u32>, keys: u32) {
        let (mut calls, mut expected) = (self.calls(id), numbers.collect::<Vec<_>>());
        for numbers in [&mut calls, &mut expected] {
            numbers.sort_by_key(|number| number % keys);
        }
        assert_eq!(calls, expected, "{id}");
    }

    async fn call(self, id: &'static str, number: u32) -> Result<(), HandlerError> {
        let behaviour = self.0.lock().unwrap().entry(id).or_default().0;
        match behaviour {
            Behaviour::Take(time) => tokio::time::sleep(time).await,
            Behaviour::Fail => return Err(HandlerError::transient("it has a bug")),
            Behaviour::BeDown => return Err(HandlerError::unavailable("its server is down")),
            Behaviour::Reject(bad) if bad == number => return Err(HandlerError::terminal("no such address")),
            Behaviour::Succeed | Behaviour::Reject(_) => {}
        }
        self.0.lock().unwrap().entry(id).or_default().1.push(number);
        Ok(())
    }

    /// Handlers that read only version 1.
    pub(super) fn router(&self, ids: &[&'static str]) -> RouterBuilder {
        ids.iter().fold(Router::builder(), |router, id| {
            let (log, id) = (self.clone(), *id);
            router.on(id, move |step: Step| log.clone().call(id, step.number))
        })
    }

    /// Adds a handler that reads both versions.
    pub(super) fn add_v2(&self, router: RouterBuilder, id: &'static str) -> RouterBuilder {
        let log = self.clone();
        router.on(id, move |step: StepV2| log.clone().call(id, step.number))
    }
}

pub(super) fn relay<S: OutboxStore + Clone>(store: &S, program: &str, router: RouterBuilder) -> Relay<S> {
    let config =
        RelayConfig { program: program.to_owned(), name: "host".to_owned(), ..RelayConfig::default() };
    Relay::new(store.clone(), router.build().unwrap()).with_config(config)
}

/// Starts a relay, and waits until it has registered its handlers.
pub(super) async fn run(store: &(impl OutboxStore + Clone), program: &str, router: RouterBuilder) -> Running {
    let relay = relay(store, program, router);
    let health = relay.health();
    let running = Running::start(relay);
    until("the relay has started", async || health.status() != outbox_core::HealthStatus::Stopped).await;
    running
}
