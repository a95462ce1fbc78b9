//! The part of `StartOptions` that all stores share: it assembles the relay, the consumers and the monitors of a process.
//!
//! A store's crate keeps a [`Startup`] in its `StartOptions`, and gets the public methods from the macro in `methods`. It opens its
//! connections, calls [`Startup::assemble`], migrates its tables, [checks for risks](Assembled::check_risks), and
//! [spawns](Assembled::spawn) the result.

mod assembled;
mod methods;

pub use assembled::{Assembled, Preparation};

use crate::{
    consume::{Build, Consumer, ConsumerError, InboundStore, Source},
    event::EventName,
    observe::{Monitor, Observed, Observers},
    operate::{OutboxOperator, archive::Archive},
    origin::Origin,
    relay::{ConfigError, Relay, RelayConfig, RiskGate, RiskWatch, Task},
    risk::{AcceptedRisks, SetupRisk},
    router::{CodeLocation, IdPattern, Purpose, Router, RouterBuilder, RouterError, RouterErrors},
};
use std::fmt;

type RelayFn<S> = Box<dyn FnOnce(Relay<S>) -> Relay<S> + Send>;
type MonitorFn<S> = Box<dyn Fn(Monitor<S>) -> Monitor<S> + Send>;
type RouterFn<S, C> =
    Box<dyn FnOnce(RouterBuilder, &Stores<S, C>) -> Result<RouterBuilder, RouterError> + Send>;
type ConsumerFn<S> = Box<dyn FnOnce(Relay<S>, Vec<EventName>, Build) -> Task<ConsumerError> + Send>;

/// The options of a process. `S` is the store, and `C` is the connection from which states are built.
#[expect(clippy::struct_excessive_bools, reason = "they are options that don't depend on each other")]
pub struct Startup<S, C> {
    /// The settings of the relay and of each consumer.
    pub config: RelayConfig,
    /// The maximum size of the handlers' pool, if the user has set one.
    pub handler_connections: Option<u32>,
    /// Whether everything runs on the application's pool.
    pub shares_pool: bool,
    /// Whether the process creates and updates the tables.
    pub migrates: bool,
    /// Whether the process runs handlers.
    pub runs_handlers: bool,
    /// Whether a state keeps the pool that handlers have at the start.
    pub keeps_pool: bool,
    /// The archive of the service's own events.
    pub archive: Option<Archive>,
    /// The name of the database among several with the same options.
    pub shard: Option<String>,
    /// The name that `only_handlers` has set. It replaces `config.program`.
    program: Option<String>,
    router: RouterBuilder,
    chosen: Option<Vec<IdPattern>>,
    /// The additions to the router that need connections.
    router_steps: Vec<RouterFn<S, C>>,
    relay_steps: Vec<RelayFn<S>>,
    observers: Observers,
    monitor_steps: Vec<MonitorFn<S>>,
    /// Each consumer with the ids of its handlers.
    consumers: Vec<(Vec<IdPattern>, ConsumerFn<S>)>,
    /// The names of the consumers' subscriptions.
    subscriptions: Vec<String>,
}

/// The stores on which a process runs.
#[derive(Debug)]
pub struct Stores<S, C> {
    /// The outbox of the service's own events.
    pub own: S,
    /// The tables of received events.
    pub received: S,
    /// The outbox, on the connections of the handlers.
    pub for_handlers: S,
    /// The connection of the handlers.
    pub for_states: C,
}

impl<S, C> Default for Startup<S, C> {
    fn default() -> Self {
        Self {
            config: RelayConfig::default(),
            handler_connections: None,
            shares_pool: false,
            migrates: true,
            runs_handlers: true,
            keeps_pool: false,
            archive: None,
            shard: None,
            program: None,
            router: RouterBuilder::discovering_by_default(),
            chosen: None,
            router_steps: Vec::new(),
            relay_steps: Vec::new(),
            observers: Observers::default(),
            monitor_steps: Vec::new(),
            consumers: Vec::new(),
            subscriptions: Vec::new(),
        }
    }
}

impl<S: InboundStore + Clone + OutboxOperator, C: Clone> Startup<S, C> {
    /// Changes the router.
    pub fn configure_router(&mut self, configure: impl FnOnce(RouterBuilder) -> RouterBuilder) {
        self.router = configure(std::mem::take(&mut self.router));
    }

    /// Adds a state. An error for a second one of its type names the caller.
    #[track_caller]
    pub fn add_value<T: Clone + Send + Sync + 'static>(&mut self, state: T) {
        self.router = std::mem::take(&mut self.router).state(state);
    }

    /// Adds a state that is built from the connection of the handlers.
    pub fn add_state<T: Clone + Send + Sync + 'static>(
        &mut self,
        state: impl FnOnce(C) -> T + Send + 'static,
    ) {
        self.keeps_pool = true;
        self.router_steps.push(Box::new(|router, stores| Ok(router.state(state(stores.for_states.clone())))));
    }

    /// Changes the router once the connections of the handlers exist.
    #[track_caller]
    pub fn configure_router_with<E: fmt::Display>(
        &mut self,
        configure: impl FnOnce(RouterBuilder, S) -> Result<RouterBuilder, E> + Send + 'static,
    ) {
        let location = CodeLocation::caller();
        self.router_steps.push(Box::new(move |router, stores| {
            configure(router, stores.for_handlers.clone())
                .map_err(|error| RouterError::Failed { location, reason: error.to_string() })
        }));
    }

    /// Changes the relay of the service's own events before it starts.
    pub fn configure_relay(&mut self, configure: impl FnOnce(Relay<S>) -> Relay<S> + Send + 'static) {
        self.relay_steps.push(Box::new(configure));
    }

    /// Limits the process to the handlers with these ids, and names its program.
    #[track_caller]
    pub fn choose_handlers(&mut self, program: &str, ids: impl IntoIterator<Item = impl Into<String>>) {
        self.program = Some(program.to_owned());
        self.chosen = Some(IdPattern::all_of(ids));
    }

    /// Adds a consumer, and reserves the handlers with these ids for received events.
    #[track_caller]
    pub fn add_consumer<B: Source>(
        &mut self,
        source: B,
        ids: impl IntoIterator<Item = impl Into<String>>,
        configure: impl FnOnce(Consumer<B, S>) -> Consumer<B, S> + Send + 'static,
    ) {
        self.subscriptions.push(source.name().to_owned());
        let create = |relay, elsewhere: Vec<_>, build| {
            configure(Consumer::with_relay(source, relay, &elsewhere).in_build(build)).into_task()
        };
        self.consumers.push((IdPattern::all_of(ids), Box::new(create)));
    }

    /// Adds an observer of the relay and of all consumers.
    pub fn add_observer(&mut self, observer: impl Fn(&Observed<'_>) + Send + Sync + 'static) {
        self.observers.add(observer);
    }

    /// Changes the monitor of each set of tables. Without a call, no monitor runs.
    pub fn configure_monitors(&mut self, configure: impl Fn(Monitor<S>) -> Monitor<S> + Send + 'static) {
        self.monitor_steps.push(Box::new(configure));
    }

    /// Whether any consumer was added.
    pub fn has_consumers(&self) -> bool {
        !self.consumers.is_empty()
    }

    /// Checks the settings, before any connection is opened.
    ///
    /// # Errors
    ///
    /// All invalid settings.
    pub fn validate(&self) -> Result<(), ConfigError> {
        if self.program.as_ref().is_some_and(String::is_empty) {
            return Err(ConfigError::of(
                "`only_handlers` needs the name of the program, such as \"mail-worker\"",
            ));
        }
        if self.consumers.iter().any(|(ids, _)| ids.is_empty()) {
            return Err(ConfigError::of(
                "`consume` needs the ids of its handlers, or it would skip all messages",
            ));
        }
        if self.shard.as_ref().is_some_and(|name| name.is_empty() || name.contains(char::is_control)) {
            return Err(ConfigError::of("`shard` needs a name without control characters, such as \"eu\""));
        }
        if let Some(mistake) = AcceptedRisks::with_environment(&self.router.accepted_risks).mistake() {
            return Err(ConfigError::of(&mistake));
        }
        self.final_config().validate()
    }

    /// The shard in whose [scope](Origin::scope) the process has to be prepared and started.
    pub fn origin(&self) -> Origin {
        Origin { shard: self.shard.clone(), ..Origin::default() }
    }

    fn final_config(&self) -> RelayConfig {
        let program = self.program.clone().unwrap_or_else(|| self.config.program.clone());
        RelayConfig { program, ..self.config.clone() }
    }

    /// Creates everything that the process runs, without using the database. `add_states` adds the states that the store provides.
    ///
    /// # Errors
    ///
    /// All mistakes of the router.
    pub fn assemble(
        self,
        stores: &Stores<S, C>,
        add_states: impl FnOnce(RouterBuilder) -> RouterBuilder,
    ) -> Result<Assembled<S>, RouterErrors> {
        let config = self.final_config();
        let Self {
            runs_handlers,
            chosen,
            router_steps,
            relay_steps,
            observers,
            monitor_steps,
            consumers,
            ..
        } = self;
        let builder = router_steps.into_iter().try_fold(self.router, |router, step| step(router, stores));
        let mut builder = add_states(builder.map_err(|error| RouterErrors(vec![error]))?);
        builder.selection.chosen = if runs_handlers { chosen } else { Some(Vec::new()) };
        builder.selection.received = consumers.iter().flat_map(|(ids, _)| ids.clone()).collect();
        let runs_all = builder.selection.chosen.is_none();
        let validated = builder.validate()?;

        let gate = RiskGate::of_process();
        let relay_on = |store: &S, router: &Router| {
            Relay::new(store.clone(), router.clone())
                .with_config(config.clone())
                .with_observers(observers.clone())
                .with_risk_gate(gate.clone())
        };
        let own = validated.router(Purpose::OwnEvents);
        let received = validated.router(Purpose::ReceivedEvents);
        let elsewhere = validated.events(Purpose::ReceivedElsewhere);
        let is_chosen = |(ids, _): &(Vec<IdPattern>, _)| runs_all || has_handler(&received, ids);
        let consumers = consumers.into_iter().filter(is_chosen);
        let build = Build { subscriptions: self.subscriptions, ..Build::default() };
        let consumers: Vec<_> = consumers
            .map(|(_, create)| {
                create(relay_on(&stores.received, &received), elsewhere.clone(), build.clone())
            })
            .collect();
        // A process that only consumes needs no relay for its own events.
        let has_work = !own.routes().is_empty() || !own.recurring().is_empty();
        let runs_relay = runs_handlers && (has_work || consumers.is_empty());

        let watched = [Some(&stores.own), (!consumers.is_empty()).then_some(&stores.received)];
        let watched = watched.into_iter().flatten().filter(|_| !monitor_steps.is_empty());
        let monitor_of =
            |store: &S| monitor_steps.iter().fold(Monitor::new(store.clone()), |monitor, step| step(monitor));
        let mut risks = RiskWatch::new(own.accepted().clone(), gate.clone());
        risks.of_program.extend(validated.two_sources(&own, &received));
        risks
            .of_program
            .extend(self.shard.filter(|_| !consumers.is_empty()).as_deref().map(consumer_on_shard));
        Ok(Assembled {
            risks,
            monitors: watched.map(monitor_of).collect(),
            relay: relay_steps.into_iter().fold(relay_on(&stores.own, &own), |relay, step| step(relay)),
            runs_relay,
            relay_of_consumers: relay_on(&stores.received, &received),
            consumers,
            background: Vec::new(),
        })
    }
}

fn consumer_on_shard(shard: &str) -> SetupRisk {
    let text = format!(
        "a consumer stores its events in the shard {shard}. If another shard reads the same Kafka group, queue or subscription, \
         events are reordered and effects of `Tx` repeat"
    );
    SetupRisk::new(
        "consumer-on-shard",
        shard,
        text,
        "give each shard a topic or queue of its own, and then accept this risk",
    )
}

fn has_handler(router: &Router, ids: &[IdPattern]) -> bool {
    router.subscribers().any(|handler| ids.iter().any(|id| id.matches(handler.name.unwrap_or(handler.id))))
}

impl<S, C> fmt::Debug for Startup<S, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Startup").field("config", &self.config).finish_non_exhaustive()
    }
}
