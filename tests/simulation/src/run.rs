//! Plays a scenario: its steps, then any lasting trouble, then a calm time with the relays that are left, then a complete build.

use crate::{
    checker::{Broken, Calm, Checker, Violation},
    database::{Database, InMemory},
    history::{Entry, OpenRow},
    processes::Processes,
    scenario::{Build, Guard, Handler, Outcome, Program, Rollout, Scenario, Side, Step},
    stage::{Detail, Stage},
    tables::Tables,
};
use outbox_core::{Relay, Router, testing::MemoryStore, wake_relays};
use std::{
    fmt,
    sync::{Arc, Mutex, Once, PoisonError},
    time::Duration,
};
use tokio::{runtime::Runtime, task::JoinHandle, time::sleep};

/// How long the system gets to deliver after the faults have stopped.
const PATIENCE: Duration = Duration::from_mins(5);

/// The same with one slot. Each call waits there for the timeouts of the independent handlers that still hang.
const PATIENCE_FOR_ONE_SLOT: Duration = Duration::from_mins(30);

/// The result of a run. `Display` prints its history.
#[derive(Debug, PartialEq)]
pub struct Report {
    /// The first promise that was broken.
    pub violation: Option<Violation>,
    /// The virtual time that the run took.
    pub took: Duration,
    pub(crate) history: Vec<(Duration, Entry)>,
}

/// Plays a scenario with the memory store. The same scenario gives the same report.
pub fn run(scenario: &Scenario, detail: Detail) -> Report {
    // A commit wakes all relays of the process, so two runs would change each other's timing.
    static ALONE: Mutex<()> = Mutex::new(());
    static FIRST: Once = Once::new();
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    FIRST.call_once(warm_up);
    runtime().block_on(async { play(scenario, detail, InMemory::default()).await })
}

/// Plays a scenario with other tables. It blocks, so call it outside a runtime.
pub fn run_on(scenario: &Scenario, detail: Detail, database: impl Database) -> Report {
    runtime().block_on(play(scenario, detail, database))
}

/// The first relay of a process draws a random number that later ones don't.
fn warm_up() {
    let router = Router::builder().build().expect("an empty router is valid");
    let pass = async { Relay::new(MemoryStore::default(), router).pass().await };
    runtime().block_on(pass).expect("the memory store works");
}

fn runtime() -> Runtime {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime without I/O needs no resources")
}

async fn play<D: Database>(scenario: &Scenario, detail: Detail, database: D) -> Report {
    fastrand::seed(scenario.noise);
    let mut settings = scenario.settings;
    if database.memory(Side::Outbox).is_none() {
        settings.guards = settings.guards.map(|guard| guard.filter(|guard| *guard != Guard::Tx));
    }
    let (database, stage) = (Arc::new(database), Arc::new(Stage::new(settings, scenario.noise, detail)));
    let mut run = Run {
        tables: Side::ALL.map(|side| Tables { database: database.clone(), stage: stage.clone(), side }),
        processes: Processes::new(database, stage.clone()),
        stage: stage.clone(),
        checker: Checker::new(settings),
    };
    let violation = run.all(scenario).await.err();
    Report { violation, took: stage.elapsed(), history: std::mem::take(&mut stage.state().history) }
}

struct Run<D> {
    stage: Arc<Stage>,
    tables: [Tables<D>; 2],
    processes: Processes<D>,
    checker: Checker,
}

impl<D: Database> Run<D> {
    async fn all(&mut self, scenario: &Scenario) -> Result<(), Violation> {
        for (wait, step) in &scenario.steps {
            if !wait.is_zero() {
                sleep(*wait).await;
            }
            self.step(step, &scenario.builds).await;
        }
        // The trouble lasts until the healthy events are delivered. Its dead letters stay.
        if self.stage.settings.has_one_trouble {
            let replays = |run: &Self, row: &OpenRow| !run.checker.is_in_trouble(row.event);
            self.settle(replays, |run, _| run.checker.check_healthy(run.stage.elapsed())).await?;
        }
        self.calm().await?;
        self.finish().await?;
        for tables in &self.tables {
            tables.show_all().await;
        }
        self.checker.read(&self.stage.state().history)
    }

    async fn step(&mut self, step: &Step, builds: &[Build]) {
        match *step {
            Step::Save(ref events) => {
                self.tables[0].save(events).await;
                wake_relays();
            }
            Step::Deploy(program, build, rollout) => {
                self.processes.deploy(program, builds[build].clone(), rollout);
            }
            Step::RollBack(program, rollout) => self.processes.roll_back(program, rollout),
            Step::Stop(nth) => self.processes.stop(nth),
            Step::Crash { nth, restarts } => self.processes.crash(nth, restarts),
            Step::Calls { side, handler, tenant, outcome, times } => {
                self.stage.state().outcomes.insert((side, handler, tenant), (outcome, times));
                if self.stage.settings.has_one_trouble {
                    self.stage.record(Entry::Troubled(handler, tenant));
                }
            }
            Step::Store { side, call, fault, times } => {
                self.stage.state().faults.insert((side, call), (fault, times));
            }
            Step::Outage(side, time) => {
                self.stage.note(|| format!("{side:?}: the store is down for {time:?}"));
                self.stage.state().outages.insert(side, self.stage.elapsed() + time);
            }
            Step::Operate(side, command) => self.tables[side as usize].operate(command).await,
        }
    }

    /// Ends the faults, except those of independent handlers. The relays that are left have to deliver what they can.
    async fn calm(&mut self) -> Result<(), Violation> {
        // The faults of the last steps get time to meet a call.
        sleep(Duration::from_secs(2)).await;
        let running = self.processes.running();
        let is_independent = |(side, handler): &(Side, Handler)| {
            let mut builds =
                running.iter().filter(|(program, _)| program.side() == *side).map(|(_, build)| build);
            builds.all(|build| build.independent.contains(handler) || !build.handlers.contains(handler))
        };
        let all = Side::ALL.into_iter().flat_map(|side| Handler::ALL.map(|handler| (side, handler)));
        let down = self.end_faults(all.filter(is_independent).collect()).await;
        self.stage.note(|| format!("the faults stop, except those of {down:?}"));
        let calm =
            Calm { running, down, waits_for_programs: self.stage.settings.wait_for_programs.is_none() };
        // The keys of dead letters that proceed have to go on without a replay.
        let replays = |run: &Self, row: &OpenRow| !run.checker.proceeds(row);
        self.settle(replays, |run, open| run.checker.check_running(&calm, open)).await
    }

    /// Returns those of the spared handlers that are still failing or paused.
    async fn end_faults(&self, spared: Vec<(Side, Handler)>) -> Vec<(Side, Handler)> {
        let mut down = Vec::new();
        for tables in &self.tables {
            let own = spared.iter().filter(|(side, _)| *side == tables.side).map(|(_, handler)| *handler);
            let paused = tables
                .resume_except(&own.collect::<Vec<_>>())
                .await
                .expect("the operator's store has no faults");
            down.extend(paused.into_iter().map(|handler| (tables.side, handler)));
        }
        let mut state = self.stage.state();
        // A handler that kills or stalls its process takes the others with it.
        let stays = |outcome| !matches!(outcome, Outcome::Ok | Outcome::Kill | Outcome::OutlivesLease(_));
        state.outcomes.retain(|(side, handler, _), (outcome, times)| {
            spared.contains(&(*side, *handler)) && times.is_none() && stays(*outcome)
        });
        state.faults.clear();
        state.outages.clear();
        down.extend(state.outcomes.keys().map(|(side, handler, _)| (*side, *handler)));
        down
    }

    /// Replaces all relays by a complete build, which has to deliver everything.
    async fn finish(&mut self) -> Result<(), Violation> {
        self.stage.note(|| "all handlers return".to_owned());
        self.end_faults(Vec::new()).await;
        self.processes.stop_all();
        self.processes.deploy(Program::Shop, Build::complete(), Rollout::Beside);
        if [Program::Consumer, Program::Reader]
            .into_iter()
            .any(|program| self.processes.has_deployed(program))
        {
            self.processes.deploy(Program::Consumer, Build::complete(), Rollout::Beside);
        }
        self.settle(
            |_, _| true,
            |run, open| {
                run.checker.check_end(open)?;
                let is_steady = run.processes.is_steady();
                let state = run.stage.state();
                if is_steady
                    && state.catch_ups.is_empty()
                    && state.background.iter().all(JoinHandle::is_finished)
                {
                    return Ok(());
                }
                Err(Violation::new(
                    Broken::Fails,
                    "a relay doesn't stop, or a command doesn't end".to_owned(),
                ))
            },
        )
        .await
    }

    /// Replays the chosen dead letters until a check passes.
    async fn settle(
        &mut self,
        replays: impl Fn(&Self, &OpenRow) -> bool,
        check: impl Fn(&Self, &[OpenRow]) -> Result<(), Violation>,
    ) -> Result<(), Violation> {
        let patience = if self.stage.settings.concurrency == 1 { PATIENCE_FOR_ONE_SLOT } else { PATIENCE };
        let (deadline, mut pause) = (self.stage.elapsed() + patience, Duration::from_millis(250));
        loop {
            self.checker.read(&self.stage.state().history)?;
            for tables in &self.tables {
                tables.replay_all(|row| replays(self, row)).await;
            }
            sleep(pause).await;
            pause = (pause * 2).min(Duration::from_secs(4));
            let open = [self.tables[0].open_rows().await, self.tables[1].open_rows().await].concat();
            self.checker.read(&self.stage.state().history)?;
            let result = check(self, &open);
            if result.is_ok() || self.stage.elapsed() >= deadline {
                return result;
            }
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (time, entry) in &self.history {
            writeln!(f, "{:>9.3} {entry}", time.as_secs_f64())?;
        }
        self.violation.as_ref().map_or(Ok(()), |violation| writeln!(f, "{violation}"))
    }
}
