//! Checks that the call of a step, once it has had its effect, is finished by its handler or visible to an operator.

use super::{Broken, Violation, subscriptions::rules};
use crate::{
    history::Entry,
    scenario::{Guard, Handler, Settings, Side},
};
use std::collections::BTreeSet;

pub(super) struct Calls {
    settings: Settings,
    /// The calls that have had their effect.
    made: BTreeSet<(Side, Handler, usize)>,
    /// The calls whose handler has got the result, or that an operator has decided about.
    settled: BTreeSet<(Side, Handler, usize)>,
    /// The handlers whose events a command or a rule can have ended.
    retired: BTreeSet<(Side, Handler)>,
}

impl Calls {
    pub(super) fn new(settings: Settings) -> Self {
        Self { settings, made: BTreeSet::new(), settled: BTreeSet::new(), retired: BTreeSet::new() }
    }

    pub(super) fn apply(&mut self, entry: &Entry) -> Result<(), Violation> {
        self.made.extend(entry.effect().filter(|(_, handler, _)| self.settings.has_step(*handler)));
        match *entry {
            Entry::Committed(process, handler, event) | Entry::GotResult(process, handler, event) => {
                self.settled.insert((process.program.side(), handler, event));
            }
            Entry::Skipped(side, event, ref handlers) => {
                self.settled.extend(handlers.iter().map(|handler| (side, *handler, event)));
            }
            // This replay deletes the record of a call that nothing can ask for.
            Entry::ReplayedFor(ref row, ref handlers) if row.is_uncertain => {
                let repeated =
                    handlers.iter().filter(|id| self.settings.guard(**id) == Some(Guard::StepWithoutAsk));
                self.settled.extend(repeated.map(|handler| (row.side, *handler, row.event)));
            }
            Entry::Retired(side, handler) => drop(self.retired.insert((side, handler))),
            Entry::Launched(process, ref build) => {
                self.retired.extend(rules(build).map(|(handler, _)| (process.program.side(), handler)));
            }
            Entry::Died { side, event, ref handlers, is_uncertain: false }
            | Entry::GivenUp(side, event, ref handlers) => {
                let is_ended = |call: &(Side, Handler, usize)| {
                    (call.0, call.2) == (side, event) && handlers.contains(&call.1)
                };
                return self.check(is_ended, "its row has ended without the class `uncertain`");
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks the calls when no row is open any more.
    pub(super) fn check_end(&self) -> Result<(), Violation> {
        self.check(|_| true, "no row is open")
    }

    fn check(&self, is_ended: impl Fn(&(Side, Handler, usize)) -> bool, end: &str) -> Result<(), Violation> {
        let mut open =
            self.made.difference(&self.settled).filter(|call| !self.retired.contains(&(call.0, call.1)));
        let Some((side, handler, event)) = open.find(|call| is_ended(call)) else { return Ok(()) };
        let text = format!("{handler:?} of {side:?} hasn't finished its call for event {event}, and {end}");
        Err(Violation::new(Broken::EndsUnseen, text))
    }
}
