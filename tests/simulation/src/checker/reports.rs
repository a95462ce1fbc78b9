//! Compares what an operator is shown with the calls that really happened.

use super::{Broken, Violation};
use crate::{
    history::{Entry, Process, Shown},
    scenario::{Build, Handler, Mode, Outcome, Settings, Side},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The calls of one handler with one event.
#[derive(Clone, Copy, Debug, Default)]
struct Calls {
    begun: u64,
    /// The errors that calls outside of batches have returned.
    errors: u64,
    has_effect: bool,
    last_returned_at: Duration,
}

pub(super) struct Reports {
    settings: Settings,
    calls: BTreeMap<(Side, Handler, usize), Calls>,
    /// The tables in which a result can have been lost.
    disturbed: BTreeSet<Side>,
    /// The handlers whose deliveries an operator or a rule can have deleted, together with their history.
    restarted: BTreeSet<(Side, Handler)>,
}

impl Reports {
    pub(super) fn new(settings: Settings) -> Self {
        Self { settings, calls: BTreeMap::new(), disturbed: BTreeSet::new(), restarted: BTreeSet::new() }
    }

    fn of(&mut self, process: Process, handler: Handler, event: usize) -> &mut Calls {
        self.calls.entry((process.program.side(), handler, event)).or_default()
    }

    pub(super) fn apply(
        &mut self,
        time: Duration,
        entry: &Entry,
        builds: &BTreeMap<Process, Build>,
    ) -> Result<(), Violation> {
        match *entry {
            Entry::Called(process, handler, ref events) => {
                for event in events {
                    self.of(process, handler, *event).begun += 1;
                }
            }
            Entry::Returned(process, handler, event, outcome) => {
                let is_batch = matches!(builds[&process].modes.get(&handler), Some(Mode::Batch(_)));
                // With a step, an error can be reported as an uncertain effect instead.
                let is_counted = !is_batch && !self.settings.has_step(handler);
                let has_effect = outcome.takes_effect() && !self.settings.ends_with_commit(handler);
                let is_error = matches!(
                    outcome,
                    Outcome::Transient | Outcome::Delayed(_) | Outcome::Terminal | Outcome::Unavailable
                );
                let calls = self.of(process, handler, event);
                calls.last_returned_at = time;
                calls.errors += u64::from(is_error && is_counted);
                calls.has_effect |= has_effect;
            }
            Entry::Committed(process, handler, event) => self.of(process, handler, event).has_effect = true,
            Entry::Crashed(process) | Entry::Disturbed(process, ..) | Entry::Outlived(process, ..) => {
                self.disturbed.insert(process.program.side());
            }
            Entry::RepeatBegins { side, handler, .. } | Entry::Retired(side, handler) => {
                self.restarted.insert((side, handler));
            }
            Entry::Shown(ref shown) => return self.check(time, shown, builds),
            _ => {}
        }
        Ok(())
    }

    fn check(
        &self,
        time: Duration,
        &Shown { side, event, handler, state, failed_calls }: &Shown,
        builds: &BTreeMap<Process, Build>,
    ) -> Result<(), Violation> {
        let calls = self.calls.get(&(side, handler, event)).copied().unwrap_or_default();
        let claims_success = ["succeeded", "finished"].contains(&state);
        // A delivery's retention begins with its own success, which can be long before its event is dispatched.
        let may_be_purged = (side, state) == (Side::Outbox, "finished")
            && self.settings.retention.is_some_and(|kept| calls.last_returned_at + kept <= time)
            && builds.iter().any(|(process, build)| {
                process.program.side() == side && build.independent.contains(&handler)
            });
        let is_complete =
            !self.disturbed.contains(&side) && !self.restarted.contains(&(side, handler)) && !may_be_purged;
        if (claims_success && !calls.has_effect)
            // An attempt of a step can also fail without a call.
            || (failed_calls > calls.begun && !self.settings.has_step(handler))
            || (claims_success && is_complete && failed_calls < calls.errors)
        {
            let text = format!(
                "{handler:?} of {side:?} is shown as {state} with {failed_calls} failures of event {event}, after {calls:?}"
            );
            return Err(Violation::new(Broken::Misreported, text));
        }
        Ok(())
    }
}
