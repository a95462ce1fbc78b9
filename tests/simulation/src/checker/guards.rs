//! Checks that a handler with `Tx` commits once, that only an operator repeats the call of a step without `or_ask`, and that
//! a step with it has one effect.

use super::{Broken, Violation};
use crate::{
    history::{Entry, Process},
    scenario::{Guard, Handler, Outcome, Settings, Side},
};
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct Guards {
    settings: Settings,
    /// How many catch-ups of a handler that may repeat events have begun, and how many have ended.
    catch_ups: BTreeMap<(Side, Handler), (usize, usize)>,
    /// The last commit of each event.
    commits: BTreeMap<(Side, Handler, usize), Commit>,
    /// The calls of steps without `or_ask` that may have had their effect, and that no operator has replayed.
    calls: BTreeMap<(Side, Handler, usize), Process>,
    /// The steps that have had their effect.
    steps: BTreeSet<(Side, Handler, usize)>,
    /// The size of each handler's last call with an event in a process.
    sizes: BTreeMap<(Process, Handler, usize), usize>,
}

struct Commit {
    process: Process,
    is_batch: bool,
    /// How many catch-ups had ended. Only a later one can ask for a repeat.
    catch_ups: usize,
}

impl Guards {
    pub(super) fn new(settings: Settings) -> Self {
        let (catch_ups, commits, calls, steps, sizes) = Default::default();
        Self { settings, catch_ups, commits, calls, steps, sizes }
    }

    pub(super) fn apply(&mut self, entry: &Entry) -> Result<(), Violation> {
        if let Some(step @ (side, handler, event)) = entry.effect()
            && self.settings.guard(handler) == Some(Guard::Step)
            && !self.steps.insert(step)
        {
            let text = format!("{handler:?} of {side:?} repeats the effect of its step for event {event}");
            return Err(Violation::new(Broken::NotOnce, text));
        }
        match *entry {
            Entry::Called(process, handler, ref events) => {
                return events.iter().try_for_each(|event| match self.settings.guard(handler) {
                    Some(Guard::Tx) => self.call_with_tx(process, handler, *event, events.len()),
                    Some(Guard::StepWithoutAsk) => self.call_once(process, handler, *event),
                    Some(Guard::Step) | None => Ok(()),
                });
            }
            Entry::Committed(process, handler, event) => return self.commit(process, handler, event),
            // These errors of a step without `or_ask` have `not_sent`.
            Entry::Returned(
                process,
                handler,
                event,
                Outcome::Transient | Outcome::Delayed(_) | Outcome::Terminal | Outcome::Unavailable,
            ) => {
                let call = (process.program.side(), handler, event);
                if self.calls.get(&call) == Some(&process) {
                    self.calls.remove(&call);
                }
            }
            Entry::Replayed(ref row) if row.is_uncertain => self.calls.retain(|(side, handler, event), _| {
                (*side, *event) != (row.side, row.event) || row.handler.is_some_and(|only| only != *handler)
            }),
            Entry::RepeatBegins { side, handler, may_repeat: true } => {
                self.catch_ups.entry((side, handler)).or_default().0 += 1;
            }
            Entry::RepeatEnds { side, handler, may_repeat: true, .. } => {
                self.catch_ups.entry((side, handler)).or_default().1 += 1;
            }
            _ => {}
        }
        Ok(())
    }

    /// The commit of an event, unless a catch-up may have asked for another one.
    fn final_commit(&self, side: Side, handler: Handler, event: usize) -> Option<&Commit> {
        let (begun, _) = self.catch_ups.get(&(side, handler)).copied().unwrap_or_default();
        self.commits.get(&(side, handler, event)).filter(|commit| commit.catch_ups == begun)
    }

    fn call_with_tx(
        &mut self,
        process: Process,
        handler: Handler,
        event: usize,
        size: usize,
    ) -> Result<(), Violation> {
        self.sizes.insert((process, handler, event), size);
        // If the answer to the commit of a batch is lost, the relay calls the handler with each event alone.
        let follows_batch = |commit: &Commit| commit.is_batch && commit.process == process && size == 1;
        match self.final_commit(process.program.side(), handler, event) {
            Some(commit) if !follows_batch(commit) => {
                Err(violation(process, handler, event, "runs after its commit of"))
            }
            _ => Ok(()),
        }
    }

    fn commit(&mut self, process: Process, handler: Handler, event: usize) -> Result<(), Violation> {
        let side = process.program.side();
        if self.settings.guard(handler) == Some(Guard::Step) {
            let without_effect = || violation(process, handler, event, "gets a result without an effect for");
            return self.steps.contains(&(side, handler, event)).then_some(()).ok_or_else(without_effect);
        }
        if self.final_commit(side, handler, event).is_some() {
            return Err(violation(process, handler, event, "commits a second time for"));
        }
        let (_, catch_ups) = self.catch_ups.get(&(side, handler)).copied().unwrap_or_default();
        let is_batch = self.sizes[&(process, handler, event)] > 1;
        self.commits.insert((side, handler, event), Commit { process, is_batch, catch_ups });
        Ok(())
    }

    fn call_once(&mut self, process: Process, handler: Handler, event: usize) -> Result<(), Violation> {
        match self.calls.insert((process.program.side(), handler, event), process) {
            Some(_) => Err(violation(process, handler, event, "repeats, without an operator, its call with")),
            None => Ok(()),
        }
    }
}

fn violation(process: Process, handler: Handler, event: usize, text: &str) -> Violation {
    Violation::new(Broken::NotOnce, format!("{handler:?} of {process} {text} event {event}"))
}
