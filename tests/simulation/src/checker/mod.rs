//! Judges a history by the promises to users. It uses no code of the product.

mod ledger;
mod progress;

use crate::{
    history::{Entry, Process},
    scenario::{Build, Event, Handler, Outcome, Program, Side},
};
use ledger::Ledger;
use std::{collections::BTreeMap, fmt, time::Duration};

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
    /// A healthy handler of a running relay doesn't get its events.
    HeldUp,
    /// A row is still open after all faults have stopped.
    LeftOpen,
    /// A relay panics, doesn't start or doesn't stop.
    RelayFails,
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
    /// How many entries it has read.
    read: usize,
    events: BTreeMap<usize, Event>,
    builds: BTreeMap<Process, Build>,
    ledgers: [Ledger; 2],
}

impl Default for Checker {
    fn default() -> Self {
        Self {
            read: 0,
            events: BTreeMap::new(),
            builds: BTreeMap::new(),
            ledgers: Side::ALL.map(Ledger::new),
        }
    }
}

impl Checker {
    /// Reads the new entries of the history.
    pub(crate) fn read(&mut self, history: &[(Duration, Entry)]) -> Result<(), Violation> {
        let new = &history[self.read..];
        self.read = history.len();
        new.iter().try_for_each(|(_, entry)| self.apply(entry))
    }

    fn ledger(&mut self, side: Side) -> &mut Ledger {
        &mut self.ledgers[side as usize]
    }

    fn apply(&mut self, entry: &Entry) -> Result<(), Violation> {
        match *entry {
            Entry::Saved(number, event) => {
                self.events.insert(number, event);
                self.ledger(Side::Outbox).add(number, event);
            }
            Entry::Launched(process, ref build) => drop(self.builds.insert(process, build.clone())),
            Entry::Started(process) => {
                self.ledgers[process.program.side() as usize].subscribe(&self.builds[&process]);
            }
            Entry::Failed(..) => return Err(Violation::new(Broken::RelayFails, entry.to_string())),
            Entry::Called(process, handler, number) => {
                self.ledger(process.program.side()).call(handler, number)?;
            }
            Entry::Returned(
                process,
                handler,
                number,
                Outcome::Ok | Outcome::Slow(_) | Outcome::Uncertain,
            ) => {
                self.ledger(process.program.side()).deliver(handler, number)?;
                // For a consumer, an event is committed when the broker first has it.
                if handler == Handler::Broker {
                    let event = self.events[&number];
                    self.ledger(Side::Inbound).add(number, event);
                }
            }
            Entry::Skipped(side, number, ref handlers) => self.ledger(side).skip(number, handlers),
            Entry::Repeats(side, handler) => self.ledger(side).repeat(handler),
            Entry::Returned(..) | Entry::Stopped(_) | Entry::Crashed(_) | Entry::Note(_) => {}
        }
        Ok(())
    }

    /// Checks that the handlers of these relays have all events that they can get without the other handlers.
    pub(crate) fn check_running(&self, running: &[(Program, Build)]) -> Result<(), Violation> {
        self.ledgers.iter().try_for_each(|ledger| progress::check(ledger, running, &self.builds))
    }

    /// Checks that everything is delivered. `open` are the rows that an operator sees as unfinished or dead.
    pub(crate) fn check_end(&self, open: &[String]) -> Result<(), Violation> {
        if !open.is_empty() {
            return Err(Violation::new(Broken::LeftOpen, open.join(", ")));
        }
        self.ledgers.iter().try_for_each(Ledger::check_end)
    }
}
