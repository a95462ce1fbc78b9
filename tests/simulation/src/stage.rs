//! The state that all parts of a run share: the history, and the faults that wait for a call.

use crate::{
    catch_ups::Promise,
    history::{Entry, Process},
    scenario::{Event, Fault, Handler, Outcome, Settings, Side, StoreCall},
};
use outbox_core::testing::MemoryBroker;
use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{
    sync::Notify,
    task::JoinHandle,
    time::{Instant, sleep},
};

/// How much a history shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    /// What the checker needs.
    Checked,
    /// Also commands, claims and marks.
    Full,
}

pub(crate) struct Stage {
    pub(crate) settings: Settings,
    pub(crate) broker: MemoryBroker,
    /// Notified when a relay has started, or has to die.
    pub(crate) changed: Notify,
    began: Instant,
    detail: Detail,
    state: Mutex<State>,
}

/// The calls of a handler, for one tenant or for all.
type Calls = (Side, Handler, Option<u8>);

#[derive(Default)]
pub(crate) struct State {
    pub(crate) history: Vec<(Duration, Entry)>,
    /// The saved events. Their numbers begin with 1.
    pub(crate) events: Vec<Event>,
    /// How the next calls end, and how many; `None`: all.
    pub(crate) outcomes: BTreeMap<Calls, (Outcome, Option<u32>)>,
    pub(crate) faults: BTreeMap<(Side, StoreCall), (Fault, u32)>,
    /// When the outage of a store ends.
    pub(crate) outages: BTreeMap<Side, Duration>,
    /// Until when the renewals of a process fail.
    pub(crate) stalls: BTreeMap<Process, Duration>,
    /// Late calls and commands that run beside the scenario.
    pub(crate) background: Vec<JoinHandle<()>>,
    /// Processes that a handler has killed.
    pub(crate) killed: Vec<Process>,
    pub(crate) started: Vec<Process>,
    /// The catch-ups that haven't ended, by their ids.
    pub(crate) catch_ups: BTreeMap<String, Promise>,
    noise: Option<fastrand::Rng>,
}

impl Stage {
    pub(crate) fn new(settings: Settings, noise: u64, detail: Detail) -> Self {
        let state = Mutex::new(State { noise: Some(fastrand::Rng::with_seed(noise)), ..State::default() });
        let (broker, changed) = (MemoryBroker::default(), Notify::new());
        Self { settings, broker, changed, began: Instant::now(), detail, state }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The virtual time since the run began.
    pub(crate) fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    pub(crate) fn event(&self, number: usize) -> Event {
        self.state().events[number - 1]
    }

    pub(crate) fn record(&self, entry: Entry) {
        self.state().history.push((self.elapsed(), entry));
    }

    pub(crate) fn note(&self, text: impl FnOnce() -> String) {
        self.record_detail(|| Entry::Note(text()));
    }

    pub(crate) fn record_detail(&self, entry: impl FnOnce() -> Entry) {
        if self.detail == Detail::Full {
            self.record(entry());
        }
    }

    /// A random time up to the limit.
    pub(crate) fn up_to(&self, limit: Duration) -> Duration {
        self.state().noise.as_mut().map_or(limit, |noise| limit.mul_f64(noise.f64()))
    }

    /// Takes the time of the way to the database, or back.
    pub(crate) async fn travel(&self) {
        sleep(self.up_to(self.settings.store_time) + Duration::from_micros(1)).await;
    }

    /// Runs something beside the scenario. The run doesn't end before it.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.state().background.push(tokio::spawn(work));
    }

    /// Waits until a condition holds that changes with [`changed`](Self::changed).
    pub(crate) async fn until(&self, holds: impl Fn(&State) -> bool) {
        loop {
            let changed = self.changed.notified();
            if holds(&self.state()) {
                return;
            }
            changed.await;
        }
    }

    /// Takes the outcome of a handler's next call. That of a tenant comes first.
    pub(crate) fn outcome(&self, side: Side, handler: Handler, events: &[usize]) -> Outcome {
        let tenants = events.iter().map(|event| Some(self.event(*event).tenant));
        let take = |tenant| match self.state().outcomes.get_mut(&(side, handler, tenant)) {
            None | Some((_, Some(0))) => None,
            Some((outcome, times)) => {
                *times = times.map(|times| times - 1);
                Some(*outcome)
            }
        };
        tenants.chain([None]).find_map(take).unwrap_or(Outcome::Ok)
    }

    /// Takes the fault of a store's next call, if there is one that applies.
    pub(crate) fn fault(
        &self,
        side: Side,
        call: StoreCall,
        applies: impl Fn(Fault) -> bool,
    ) -> Option<Fault> {
        let mut state = self.state();
        if state.outages.get(&side).is_some_and(|end| self.elapsed() < *end) {
            return Some(Fault::Fails).filter(|fault| applies(*fault));
        }
        let (fault, times) = state.faults.get_mut(&(side, call))?;
        (*times > 0 && applies(*fault)).then(|| {
            *times -= 1;
            *fault
        })
    }
}
