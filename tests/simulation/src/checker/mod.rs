//! Judges a history by the promises to users. It uses no code of the product.

mod calls;
mod fairness;
mod fencing;
mod guards;
mod ledger;
mod progress;
mod reports;
mod subscriptions;
mod times;

pub(crate) use progress::Calm;

use crate::{
    history::{Entry, OpenRow, Process},
    scenario::{Build, Event, Handler, Kind, Outcome, RATE, Settings, Side},
};
use calls::Calls;
use fairness::{Fairness, Trouble};
use fencing::Fencing;
use guards::Guards;
use ledger::{Effect, Ledger};
use reports::Reports;
use std::{collections::BTreeMap, fmt, time::Duration};
use subscriptions::{Scope, rules};
use times::Times;

/// A broken promise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Which one.
    pub broken: Broken,
    text: String,
}

/// The ways to break a promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Broken {
    /// An event is finished, and a handler was never called with it.
    NeverCalled,
    /// An event is finished, and all calls of a handler have failed.
    NeverSucceeded,
    /// A handler got an event before an earlier one of its key.
    OutOfOrder,
    /// The last event that a handler got of a key isn't the newest.
    EndsOnOldEvent,
    /// A handler runs again after a success, without a crash, a fault or a command.
    Repeated,
    /// A handler with `Tx` or a `Step` repeats its effect, although no operator has asked for that.
    NotOnce,
    /// The call of a step has had its effect, and is neither finished nor visible as uncertain.
    EndsUnseen,
    /// An event is delivered before it is due or after its `give_up_after`, or is given up too early.
    WrongTime,
    /// A later call with an event has no larger fencing token.
    NotFenced,
    /// A handler is called more often than its rate allows.
    TooOften,
    /// A healthy handler of a running relay doesn't get its events.
    HeldUp,
    /// A healthy event waits more than a minute, while only another tenant or an independent handler fails.
    WaitsForOthers,
    /// A row is still open after all faults have stopped.
    LeftOpen,
    /// An operator is shown a success or a failure that didn't happen, or isn't shown one that did.
    Misreported,
    /// A relay panics, doesn't start or doesn't stop, or a command fails.
    Fails,
}

impl Violation {
    pub(crate) fn new(broken: Broken, text: String) -> Self {
        Self { broken, text }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.broken, self.text)
    }
}

pub(crate) struct Checker {
    settings: Settings,
    /// How many entries it has read.
    read: usize,
    events: BTreeMap<usize, Event>,
    builds: BTreeMap<Process, Build>,
    ledgers: [Ledger; 2],
    guards: Guards,
    calls: Calls,
    reports: Reports,
    times: Times,
    fencing: Fencing,
    /// When a token last revealed a late effect for a key. The same call can have had later events of that key.
    rejected_at: BTreeMap<(Process, Handler, u8), Duration>,
    fairness: Fairness,
    /// The last call of each handler with a rate.
    rated: BTreeMap<(Side, Handler), Duration>,
}

impl Checker {
    pub(crate) fn new(settings: Settings) -> Self {
        Self {
            settings,
            guards: Guards::new(settings),
            calls: Calls::new(settings),
            reports: Reports::new(settings),
            times: Times::default(),
            fencing: Fencing::default(),
            rejected_at: BTreeMap::new(),
            fairness: Fairness::default(),
            read: 0,
            events: BTreeMap::new(),
            builds: BTreeMap::new(),
            ledgers: Side::ALL.map(|side| Ledger::new(side, settings)),
            rated: BTreeMap::new(),
        }
    }

    /// Reads the new entries of the history.
    pub(crate) fn read(&mut self, history: &[(Duration, Entry)]) -> Result<(), Violation> {
        while let Some((time, entry)) = history.get(self.read) {
            self.check_rate(*time, entry)?;
            self.guards.apply(entry)?;
            self.calls.apply(entry)?;
            self.reports.apply(*time, entry, &self.builds)?;
            self.times.apply(*time, entry)?;
            self.fencing.apply(entry)?;
            self.apply(*time, entry)?;
            self.check_wait(*time, entry)?;
            self.read += 1;
        }
        Ok(())
    }

    /// A call can be late by the slack of the rate and the way from the store, or by a fault of the store.
    fn check_rate(&mut self, time: Duration, entry: &Entry) -> Result<(), Violation> {
        let Entry::Called(process, handler, _) = *entry else { return Ok(()) };
        let has_rate = self.builds[&process].modes.get(&handler).is_some_and(|mode| mode.has_rate());
        if !has_rate || self.ledger_of(process).disturbed.contains(&process) {
            return Ok(());
        }
        match self.rated.insert((process.program.side(), handler), time) {
            Some(last) if time < last + RATE / 2 => Err(Violation::new(
                Broken::TooOften,
                format!("{handler:?} is called at {last:?} and {time:?}"),
            )),
            _ => Ok(()),
        }
    }

    fn check_wait(&mut self, time: Duration, entry: &Entry) -> Result<(), Violation> {
        match *entry {
            Entry::Troubled(handler, tenant) => {
                let is_independent = self.builds.values().all(|build| build.independent.contains(&handler));
                self.fairness.trouble = Some(Trouble { handler, tenant, is_independent });
            }
            Entry::Saved(number, event) => {
                self.fairness.save(time, number, event, self.ledgers[Side::Outbox as usize].owed(number));
            }
            Entry::Returned(_, handler, number, _) | Entry::Committed(_, handler, number)
                if !self.ledgers[Side::Outbox as usize].owed(number).contains(&handler) =>
            {
                return self.fairness.deliver(time, handler, number);
            }
            _ => {}
        }
        Ok(())
    }

    fn ledger(&mut self, side: Side) -> &mut Ledger {
        &mut self.ledgers[side as usize]
    }

    fn ledger_of(&mut self, process: Process) -> &mut Ledger {
        self.ledger(process.program.side())
    }

    fn apply(&mut self, time: Duration, entry: &Entry) -> Result<(), Violation> {
        match *entry {
            Entry::Saved(number, event) => {
                self.events.insert(number, event);
                self.ledger(Side::Outbox).add(number, event);
            }
            Entry::Launched(process, ref build) => {
                self.builds.insert(process, build.clone());
                let ledger = self.ledger_of(process);
                ledger.subscriptions.launch(process, build);
                rules(build).for_each(|(handler, scope)| ledger.end(handler, scope));
            }
            Entry::Started(process) => self.ledger_of(process).subscriptions.start(process),
            Entry::Stopped(process) => self.ledger_of(process).subscriptions.exit(process),
            Entry::Crashed(process) => {
                self.ledger_of(process).subscriptions.exit(process);
                self.ledger_of(process).disturbed.insert(process);
            }
            Entry::Disturbed(process, ..) => drop(self.ledger_of(process).disturbed.insert(process)),
            Entry::Failed(ref text) => return Err(Violation::new(Broken::Fails, text.clone())),
            Entry::Called(process, handler, ref numbers) => {
                for (place, number) in numbers.iter().enumerate() {
                    self.ledger_of(process).call(handler, *number, &numbers[..place])?;
                }
            }
            Entry::Returned(process, handler, number, outcome)
                if outcome.takes_effect() && !self.settings.ends_with_commit(handler) =>
            {
                self.deliver(process, handler, number, outcome != Outcome::Uncertain)?;
            }
            Entry::ReplayedFor(ref row, ref handlers) => {
                self.ledgers[row.side as usize].replay(row, handlers, self.read);
            }
            Entry::Outlived(process, handler, number, token) if !self.settings.ends_with_commit(handler) => {
                self.outlive(time, process, handler, number, token)?;
            }
            Entry::Committed(process, handler, number) => self.deliver(process, handler, number, true)?,
            Entry::Skipped(side, number, ref handlers) | Entry::GivenUp(side, number, ref handlers) => {
                self.ledger(side).skip(number, handlers);
            }
            Entry::Died { side, event, ref handlers, .. } => self.ledger(side).die(event, handlers),
            Entry::Withheld(process, number, ref handlers) => self.check_dead(process, number, handlers)?,
            Entry::Claimed(process, handler, number)
                if self.times.is_over(time, process.program.side(), number) =>
            {
                self.ledger_of(process).expire(number, handler);
            }
            Entry::Retired(side, handler) => self.ledger(side).end(handler, Scope::All),
            Entry::RepeatBegins { side, handler, .. } => {
                self.ledgers[side as usize].begin_repeat(handler, self.read);
            }
            Entry::RepeatEnds { side, began, ref events, may_repeat, .. } => {
                self.ledger(side).end_repeat(began, events, may_repeat);
            }
            Entry::Returned(..)
            | Entry::Outlived(..)
            | Entry::GotResult(..)
            | Entry::Fenced(..)
            | Entry::TokensResume(..)
            | Entry::Replayed(_)
            | Entry::RetriedNow(..)
            | Entry::Claimed(..)
            | Entry::Troubled(..)
            | Entry::Shown(_)
            | Entry::Postponed(..)
            | Entry::MadeDue(_)
            | Entry::Note(_) => {}
        }
        Ok(())
    }

    /// An independent handler shares no dead letter with others, whatever the cause. After a fault of the store, it can lack a queue.
    fn check_dead(&self, process: Process, number: usize, handlers: &[Handler]) -> Result<(), Violation> {
        let (build, event) = (&self.builds[&process], self.events[&number]);
        let ledger = &self.ledgers[process.program.side() as usize];
        let is_withheld = |handler: &Handler| {
            build.independent.contains(handler)
                && handlers.contains(handler)
                && ledger.owed(number).contains(handler)
                && (build.reads_v2 || !event.is_v2)
        };
        match build.handlers_of(event.kind).find(is_withheld) {
            Some(handler) if !event.expires && !ledger.disturbed.contains(&process) => Err(Violation::new(
                Broken::HeldUp,
                format!("{process} makes event {number} a dead letter without a delivery for {handler:?}"),
            )),
            _ => Ok(()),
        }
    }

    /// The exception to the order of a key. A late effect has to keep the order, unless its token reveals it or the event has lost its place.
    fn outlive(
        &mut self,
        time: Duration,
        process: Process,
        handler: Handler,
        number: usize,
        token: i64,
    ) -> Result<(), Violation> {
        let side = process.program.side();
        let call = self.events[&number].key.map(|key| (process, handler, key));
        let is_rejected = self.fencing.rejects(side, handler, number, token)
            || call.is_some_and(|call| self.rejected_at.get(&call) == Some(&time));
        if is_rejected {
            self.rejected_at.extend(call.map(|call| (call, time)));
        }
        if is_rejected || !self.ledger(side).has_place(handler, number) {
            return Ok(());
        }
        self.deliver(process, handler, number, false)
    }

    fn deliver(
        &mut self,
        process: Process,
        handler: Handler,
        number: usize,
        is_certain: bool,
    ) -> Result<(), Violation> {
        let kinds = Kind::ALL.map(|kind| self.builds[&process].handlers_of(kind).any(|own| own == handler));
        let effect = Effect { entry: self.read, process, is_certain, kinds };
        self.ledger_of(process).deliver(handler, number, effect)?;
        // For a consumer, an event is committed when the broker first has it.
        if handler == Handler::Broker {
            let event = self.events[&number];
            self.ledger(Side::Inbound).add(number, event);
        }
        Ok(())
    }

    /// Whether the key of a dead letter has to go on. A relay learns `on_dead` from its handlers, so all builds need one.
    pub(crate) fn proceeds(&self, row: &OpenRow) -> bool {
        let mut builds = self.builds.iter().filter(|(process, _)| process.program.side() == row.side);
        self.events[&row.event].kind == Kind::Counted
            && builds.all(|(_, build)| build.handlers_of(Kind::Counted).next().is_some())
    }

    /// Whether the event belongs to the one trouble of the run.
    pub(crate) fn is_in_trouble(&self, event: usize) -> bool {
        self.fairness.is_in_trouble(self.events[&event])
    }

    /// Checks that the healthy events are delivered.
    pub(crate) fn check_healthy(&self, now: Duration) -> Result<(), Violation> {
        self.fairness.check_end(now)
    }

    /// Checks that the running handlers have all events that they can get without the others.
    pub(crate) fn check_running(&self, calm: &Calm, open: &[OpenRow]) -> Result<(), Violation> {
        self.ledgers.iter().try_for_each(|ledger| progress::check(ledger, calm, &self.builds, open))
    }

    /// Checks that everything is delivered, and nothing is open.
    pub(crate) fn check_end(&self, open: &[OpenRow]) -> Result<(), Violation> {
        if let Some(row) = open.first() {
            return Err(Violation::new(Broken::LeftOpen, row.to_string()));
        }
        self.calls.check_end()?;
        self.ledgers.iter().try_for_each(Ledger::check_end)
    }
}
