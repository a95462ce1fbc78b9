//! What a seed chooses: settings, builds and steps. Plain data, without a type of the product.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

/// The choices of one seed.
#[derive(Clone, Debug)]
pub struct Scenario {
    pub(crate) settings: Settings,
    pub(crate) builds: Vec<Build>,
    /// Each step with the wait before it.
    pub(crate) steps: Vec<(Duration, Step)>,
    /// Seeds latencies and the product's random delays.
    pub(crate) noise: u64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) lease: Duration,
    pub(crate) batch_size: u32,
    pub(crate) concurrency: usize,
    pub(crate) max_attempts: u32,
    pub(crate) max_crashes: u32,
    /// Of dispatched rows in the outbox; `None` keeps them.
    pub(crate) retention: Option<Duration>,
    /// The longest time that a healthy handler takes.
    pub(crate) handler_time: Duration,
    /// The longest time that a healthy claim or mark takes.
    pub(crate) store_time: Duration,
    pub(crate) parallel_claims: bool,
    pub(crate) wait_for_programs: Option<Duration>,
    /// Whether retries and circuits have the product's default delays. Otherwise they have short ones.
    pub(crate) has_default_backoff: bool,
    /// Whether nothing goes wrong but the calls of one tenant or one independent handler. Then no healthy event may be delayed.
    pub(crate) has_one_trouble: bool,
    /// For each handler. It is the same in all builds, because a build without the argument promises nothing.
    pub(crate) guards: [Option<Guard>; Handler::ALL.len()],
}

impl Settings {
    pub(crate) fn guard(&self, handler: Handler) -> Option<Guard> {
        self.guards[handler as usize]
    }

    pub(crate) fn has_step(&self, handler: Handler) -> bool {
        matches!(self.guard(handler), Some(Guard::StepWithoutAsk | Guard::Step))
    }

    /// Whether the handler has an event only at an `Entry::Committed`, and not when its call returns.
    pub(crate) fn ends_with_commit(&self, handler: Handler) -> bool {
        matches!(self.guard(handler), Some(Guard::Tx | Guard::Step))
    }
}

/// An argument that keeps a handler's effect from repeating.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Guard {
    /// The effect is committed with the handler's progress.
    Tx,
    /// The effect is the call of a step without `or_ask`.
    StepWithoutAsk,
    /// The effect is the call of a step that can ask for its result.
    Step,
}

/// A set of tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Side {
    /// The tables of the service's own events.
    Outbox,
    /// The tables of the consumer.
    Inbound,
}

impl Side {
    pub(crate) const ALL: [Self; 2] = [Self::Outbox, Self::Inbound];
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Program {
    Shop,
    Worker,
    Consumer,
    /// A second consumer of the same subscription.
    Reader,
}

impl Program {
    pub(crate) fn side(self) -> Side {
        if matches!(self, Self::Consumer | Self::Reader) { Side::Inbound } else { Side::Outbox }
    }
}

/// The name of an event. All but `Visited` are ordered, and share their keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Placed,
    Reserved,
    Shipped,
    /// It has `on_dead = proceed`.
    Counted,
    Visited,
}

impl Kind {
    pub(crate) const ALL: [Self; 5] =
        [Self::Placed, Self::Reserved, Self::Shipped, Self::Counted, Self::Visited];

    pub(crate) fn has_v2(self) -> bool {
        matches!(self, Self::Placed | Self::Visited)
    }
}

/// An event without its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Event {
    pub(crate) kind: Kind,
    pub(crate) is_v2: bool,
    pub(crate) key: Option<u8>,
    /// The customer that it belongs to.
    pub(crate) tenant: u8,
    /// How long after its save a scheduled event is due.
    pub(crate) delay: Option<Duration>,
    /// Whether it is given up after [`GIVE_UP_AFTER`].
    pub(crate) expires: bool,
}

pub(crate) const GIVE_UP_AFTER: Duration = Duration::from_secs(6);

/// A handler, under any of its ids. `Broker` is a publication.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Handler {
    Mail,
    Sms,
    Search,
    Ledger,
    Stats,
    Broker,
}

impl Handler {
    pub(crate) const ALL: [Self; 6] =
        [Self::Mail, Self::Sms, Self::Search, Self::Ledger, Self::Stats, Self::Broker];

    /// The id that is stored.
    pub(crate) fn id(self) -> &'static str {
        match self {
            Self::Mail => "mail.send",
            Self::Sms => "sms.send",
            Self::Search => "search.index",
            Self::Ledger => "ledger.book",
            Self::Stats => "stats.count",
            Self::Broker => "broker.orders",
        }
    }

    pub(crate) fn of(id: &str) -> Self {
        Self::ALL.into_iter().find(|handler| handler.id() == id).expect("the first id is the stored one")
    }

    fn handles(self, kind: Kind) -> bool {
        match self {
            Self::Mail | Self::Sms => kind == Kind::Placed,
            Self::Search => matches!(kind, Kind::Reserved | Kind::Shipped | Kind::Counted),
            Self::Ledger => kind == Kind::Shipped,
            Self::Stats => kind == Kind::Visited,
            Self::Broker => true,
        }
    }
}

/// A version of a program.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "a seed chooses each on its own")]
pub(crate) struct Build {
    pub(crate) handlers: BTreeSet<Handler>,
    /// If the build is split, the handlers of `Worker` and `Reader`. `Shop` and `Consumer` run the others.
    pub(crate) split: Option<BTreeSet<Handler>>,
    /// The handlers that the program leaves to another one. They aren't in `handlers`.
    pub(crate) elsewhere: BTreeSet<Handler>,
    pub(crate) reads_v2: bool,
    /// Whether it ignores the events for which it has no handler.
    pub(crate) ignores_others: bool,
    /// Whether it ignores v2, which it doesn't read.
    pub(crate) ignores_v2: bool,
    /// Whether its handlers of several events lack `Shipped` and `Counted`.
    pub(crate) drops_shipped: bool,
    pub(crate) independent: BTreeSet<Handler>,
    /// Handlers with a new id, and `formerly`.
    pub(crate) renamed: BTreeSet<Handler>,
    /// Handlers that it lacks for good.
    pub(crate) retired: BTreeSet<Handler>,
    pub(crate) modes: BTreeMap<Handler, Mode>,
}

/// How a handler is called, if not in the usual way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// With up to so many events.
    Batch(usize),
    /// Each tenant has its own circuit.
    Tenants,
    /// Once in [`RATE`].
    Rate,
    TenantsAndRate,
}

pub(crate) const RATE: Duration = Duration::from_millis(300);

impl Mode {
    pub(crate) fn has_rate(self) -> bool {
        matches!(self, Self::Rate | Self::TenantsAndRate)
    }

    pub(crate) fn implies_independent(self) -> bool {
        self != Self::Tenants
    }
}

impl Build {
    /// A build with all handlers that reads all versions.
    pub(crate) fn complete() -> Self {
        Self { handlers: Handler::ALL.into(), reads_v2: true, ..Self::default() }
    }

    /// The build as this program runs it. A consumer publishes nothing.
    pub(crate) fn of(mut self, program: Program) -> Self {
        for handlers in [&mut self.handlers, &mut self.independent, &mut self.renamed, &mut self.retired] {
            handlers.retain(|handler| program.side() == Side::Outbox || *handler != Handler::Broker);
        }
        if let Some(split) = &self.split {
            let is_second = matches!(program, Program::Worker | Program::Reader);
            (self.handlers, self.elsewhere) =
                self.handlers.iter().partition(|handler| split.contains(handler) == is_second);
        }
        self
    }

    /// The build with the handlers of all its programs.
    pub(crate) fn whole(&self) -> Self {
        Self { handlers: &self.handlers | &self.elsewhere, elsewhere: BTreeSet::new(), ..self.clone() }
    }

    pub(crate) fn handlers_of(&self, kind: Kind) -> impl Iterator<Item = Handler> {
        let is_dropped = self.drops_shipped && matches!(kind, Kind::Shipped | Kind::Counted);
        let drops = move |handler| is_dropped && handler != Handler::Ledger;
        self.handlers.iter().copied().filter(move |handler| handler.handles(kind) && !drops(*handler))
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// Saves events in one transaction.
    Save(Vec<Event>),
    Deploy(Program, usize, Rollout),
    /// Deploys the build that the program had before.
    RollBack(Program, Rollout),
    /// Stops one of the running relays, counted from the newest.
    Stop(usize),
    /// Kills one of them.
    Crash {
        nth: usize,
        restarts: bool,
    },
    /// The next calls of a handler end like this. Without a number, all do until the next such step.
    Calls {
        side: Side,
        handler: Handler,
        /// Only the calls with an event of this tenant.
        tenant: Option<u8>,
        outcome: Outcome,
        times: Option<u32>,
    },
    /// The next calls of the store meet a fault.
    Store {
        side: Side,
        call: StoreCall,
        fault: Fault,
        times: u32,
    },
    /// All calls of the store fail for this time.
    Outage(Side, Duration),
    Operate(Side, Command),
}

/// What a deploy does with the program's running relays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rollout {
    /// They stop before the new one starts.
    StopFirst,
    /// They stop after it has started.
    Rolling,
    /// They keep running.
    Beside,
}

/// How a call of a handler ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Ok,
    Slow(Duration),
    Transient,
    Delayed(Duration),
    Terminal,
    /// The effect happens, and the handler reports that it can't be sure.
    Uncertain,
    Unavailable,
    Panic,
    Timeout,
    /// The process can't renew its leases. The effect happens this long after the lease of the call has ended.
    OutlivesLease(Duration),
    /// The handler kills its process.
    Kill,
}

impl Outcome {
    pub(crate) fn takes_effect(self) -> bool {
        matches!(self, Self::Ok | Self::Slow(_) | Self::Uncertain | Self::OutlivesLease(_))
    }
}

/// A group of the store's methods.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StoreCall {
    Mark,
    Claim,
    Renew,
    Announce,
    Control,
    Register,
    QueueKeys,
    Permits,
    Receive,
    /// The commit of a handler with `Tx`.
    Commit,
    /// The record of the call of a step.
    Effect,
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The call fails without an effect, because the connection is lost.
    Fails,
    /// The same, because of a deadlock.
    Conflicts,
    /// The same, with an error that the relay doesn't recognise.
    Rejected,
    /// The call takes effect after this time, if the caller still waits.
    Hangs(Duration),
    /// The call fails, and takes effect after this time.
    ArrivesLate(Duration),
    /// The call takes effect, and fails.
    LosesAnswer,
    /// The call takes effect, and returns after this time.
    AnswersLate(Duration),
}

/// A command of an operator. A number selects one of the rows that the command applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    Replay(usize),
    Skip(usize),
    RetryNow(usize),
    Release(usize),
    Pause(Paused),
    Resume,
    PublishAgain,
    CatchUp(Handler),
    /// Its command is killed after a few steps.
    KilledCatchUp(Handler),
    Retire(Handler),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Paused {
    Handler(Handler),
    Event(Kind),
    All,
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}.v{}", self.kind, 1 + u8::from(self.is_v2))?;
        self.key.map_or(Ok(()), |key| write!(f, " with key {key}"))?;
        write!(f, " of tenant {}", self.tenant)?;
        self.delay.map_or(Ok(()), |delay| write!(f, " in {delay:?}"))?;
        f.write_str(if self.expires { " that expires" } else { "" })
    }
}

impl fmt::Display for Build {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.handlers)?;
        self.split.iter().try_for_each(|split| write!(f, ", split off {split:?}"))?;
        let sets = [
            ("elsewhere", &self.elsewhere),
            ("independent", &self.independent),
            ("renamed", &self.renamed),
            ("retired", &self.retired),
        ];
        for (name, handlers) in sets.iter().filter(|(_, handlers)| !handlers.is_empty()) {
            write!(f, ", {name} {handlers:?}")?;
        }
        for (handler, mode) in &self.modes {
            write!(f, ", {handler:?} with {mode:?}")?;
        }
        let flags = [
            (self.reads_v2, "reads v2"),
            (self.ignores_v2, "ignores v2"),
            (self.drops_shipped, "drops Shipped"),
            (self.ignores_others, "ignores other events"),
        ];
        flags.iter().filter(|(is_set, _)| *is_set).try_for_each(|(_, text)| write!(f, ", {text}"))
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:?}", self.settings)?;
        for (wait, step) in &self.steps {
            write!(f, "  after {wait:>5?}: ")?;
            match step {
                Step::Save(events) => {
                    let events: Vec<_> = events.iter().map(Event::to_string).collect();
                    writeln!(f, "Save {}", events.join(", "))
                }
                Step::Deploy(program, build, rollout) => {
                    writeln!(f, "Deploy {program:?} ({rollout:?}) with {}", self.builds[*build])
                }
                step => writeln!(f, "{step:?}"),
            }?;
        }
        Ok(())
    }
}
