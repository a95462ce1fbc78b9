//! Launches, stops and kills relays and consumers, as a supervisor does.

use crate::{
    database::Database,
    faulty_store::FaultyStore,
    handlers::startup,
    history::{Entry, Process},
    scenario::{Build, Program, Rollout, Settings, Side},
    stage::Stage,
    tables::Tables,
};
use outbox_core::{
    CircuitPolicy, RelayConfig, RelayError, Retention, RetryPolicy, consume::ConsumerError, spi::Stores,
};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::{Notify, Semaphore},
    task::JoinHandle,
    time::sleep,
};

/// With more instances, a deploy stops the oldest one.
const MAX_INSTANCES: usize = 4;
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// How long old relays run after the new one of a rolling deploy has started.
const OVERLAP: Duration = Duration::from_secs(2);

pub(crate) struct Processes<D> {
    database: Arc<D>,
    stage: Arc<Stage>,
    launches: Arc<AtomicUsize>,
    /// The instances that weren't told to stop, oldest first.
    running: Vec<Arc<Instance>>,
    tasks: Vec<JoinHandle<()>>,
    /// The builds that each program has had.
    deployed: BTreeMap<Program, Vec<Build>>,
}

/// A build that is kept running, in one process after the other.
struct Instance {
    program: Program,
    build: Build,
    stop: Latch,
    ended: Latch,
    crash: Notify,
}

/// Opens once. It wakes tasks in a fixed order, which a `watch` channel doesn't.
struct Latch(Semaphore);

impl Latch {
    fn new() -> Self {
        Self(Semaphore::new(0))
    }

    fn open(&self) {
        self.0.close();
    }

    fn is_open(&self) -> bool {
        self.0.is_closed()
    }

    async fn opened(&self) {
        drop(self.0.acquire().await);
    }
}

impl<D: Database> Processes<D> {
    pub(crate) fn new(database: Arc<D>, stage: Arc<Stage>) -> Self {
        let (running, tasks, deployed) = (Vec::new(), Vec::new(), BTreeMap::new());
        Self { database, stage, launches: Arc::default(), running, tasks, deployed }
    }

    pub(crate) fn deploy(&mut self, program: Program, build: Build, rollout: Rollout) {
        self.deployed.entry(program).or_default().push(build.clone());
        let is_replaced = |old: &mut Arc<Instance>| old.program == program && rollout != Rollout::Beside;
        let old: Vec<_> = self.running.extract_if(.., is_replaced).collect();
        if self.running.len() >= MAX_INSTANCES {
            self.running.remove(0).stop.open();
        }
        let (build, crash) = (build.of(program), Notify::new());
        let new = Arc::new(Instance { program, build, stop: Latch::new(), ended: Latch::new(), crash });
        self.running.push(new.clone());
        let tables =
            Tables { database: self.database.clone(), stage: self.stage.clone(), side: program.side() };
        let (launches, stage) = (self.launches.clone(), self.stage.clone());
        self.tasks.push(tokio::spawn(async move {
            if rollout == Rollout::StopFirst {
                stop_all(&old).await;
            }
            let earlier = launches.load(Ordering::Relaxed);
            let replace = async {
                let is_new = |process: &Process| process.program == program && process.number > earlier;
                tokio::select! {
                    biased;
                    () = stage.until(|state| state.started.iter().any(is_new)) => sleep(OVERLAP).await,
                    () = new.ended.opened() => {}
                }
                stop_all(&old).await;
            };
            tokio::join!(supervise(&new, tables, &launches), replace);
        }));
    }

    pub(crate) fn roll_back(&mut self, program: Program, rollout: Rollout) {
        if let Some([.., earlier, _]) = self.deployed.get(&program).map(Vec::as_slice) {
            self.deploy(program, earlier.clone(), rollout);
        }
    }

    /// The place of an instance, counted from the newest.
    fn place(&self, nth: usize) -> Option<usize> {
        nth.checked_rem(self.running.len()).map(|nth| self.running.len() - 1 - nth)
    }

    pub(crate) fn stop(&mut self, nth: usize) {
        if let Some(place) = self.place(nth) {
            self.running.remove(place).stop.open();
        }
    }

    pub(crate) fn crash(&mut self, nth: usize, restarts: bool) {
        if let Some(place) = self.place(nth) {
            self.running[place].crash.notify_waiters();
        }
        if !restarts {
            self.stop(nth);
        }
    }

    pub(crate) fn stop_all(&mut self) {
        self.running.drain(..).for_each(|instance| instance.stop.open());
    }

    pub(crate) fn has_deployed(&self, program: Program) -> bool {
        self.deployed.contains_key(&program)
    }

    /// The builds that keep running.
    pub(crate) fn running(&self) -> Vec<(Program, Build)> {
        self.running.iter().map(|instance| (instance.program, instance.build.clone())).collect()
    }

    /// Whether all instances have ended that were told to.
    pub(crate) fn is_steady(&self) -> bool {
        self.tasks.iter().filter(|task| !task.is_finished()).count() == self.running.len()
    }
}

async fn stop_all(instances: &[Arc<Instance>]) {
    for instance in instances {
        instance.stop.open();
    }
    for instance in instances {
        instance.ended.opened().await;
    }
}

/// Launches an instance again after each crash and each failed start, until it has to stop.
async fn supervise<D: Database>(instance: &Arc<Instance>, tables: Tables<D>, launches: &AtomicUsize) {
    let stage = &tables.stage;
    while !instance.stop.is_open() {
        let process =
            Process { number: launches.fetch_add(1, Ordering::Relaxed) + 1, program: instance.program };
        stage.record(Entry::Launched(process, instance.build.clone()));
        let mut task = tokio::spawn(work(instance.clone(), tables.clone(), process));
        let end = tokio::select! {
            biased;
            () = instance.crash.notified() => Entry::Crashed(process),
            () = stage.until(|state| state.killed.contains(&process)) => Entry::Crashed(process),
            result = &mut task => match result {
                Ok(Ok(()) | Err(ConsumerError::Relay(RelayError::Store(_)))) => Entry::Stopped(process),
                Ok(Err(error)) => Entry::Failed(format!("{process}: {error}")),
                Err(panic) => Entry::Failed(format!("{process}: {panic}")),
            },
        };
        task.abort();
        stage.record(end);
        if !instance.stop.is_open() {
            sleep(RESTART_DELAY).await;
        }
    }
    instance.ended.open();
}

async fn work<D: Database>(
    instance: Arc<Instance>,
    tables: Tables<D>,
    process: Process,
) -> Result<(), ConsumerError> {
    let stage = tables.stage.clone();
    let (store, stop) = (FaultyStore { tables, process }, instance.stop.opened());
    let mut startup = startup(&store, &instance.build);
    startup.config = config(&stage.settings, process);
    startup.validate().map_err(RelayError::from)?;
    let stores = Stores { own: store.clone(), received: store.clone(), for_handlers: store, for_states: () };
    let mut assembled = startup.assemble(&stores, |router| router).expect("all builds are valid");
    // A consumer belongs to another service, whose own outbox isn't simulated.
    assembled.runs_relay &= process.program.side() == Side::Outbox;
    assembled.run(stop).await
}

fn config(settings: &Settings, process: Process) -> RelayConfig {
    let (mut retry, mut circuit) = (
        RetryPolicy { max_attempts: settings.max_attempts, ..RetryPolicy::default() },
        CircuitPolicy::default(),
    );
    if !settings.has_default_backoff {
        let cap = Duration::from_secs(4);
        (retry.cap, circuit.cap, circuit.failures) = (cap, cap, 3);
    }
    // A consumer recognises the copy of a message only while it keeps the row.
    let dispatched = settings.retention.filter(|_| process.program.side() == Side::Outbox);
    RelayConfig {
        name: process.to_string(),
        program: format!("{:?}", process.program),
        wait_for_programs: settings.wait_for_programs,
        batch_size: settings.batch_size,
        concurrency: settings.concurrency,
        max_crashes: settings.max_crashes,
        lease: settings.lease,
        handler_timeout: Duration::from_secs(15),
        poll_min: Duration::from_millis(200),
        poll_max: Duration::from_secs(2),
        shutdown_timeout: Duration::from_secs(5),
        retry,
        circuit,
        retention: Retention { dispatched, ..Retention::default() },
        ..RelayConfig::default()
    }
}
