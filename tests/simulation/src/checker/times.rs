//! A scheduled event isn't delivered early, and an event with `give_up_after` is given up neither early nor late.

use super::{Broken, Violation};
use crate::{
    history::{Entry, Process},
    scenario::{GIVE_UP_AFTER, Handler, Side},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Databases round their times.
const ROUNDING: Duration = Duration::from_millis(2);

#[derive(Default)]
pub(super) struct Times {
    /// When the scheduled events are due.
    due: BTreeMap<usize, Duration>,
    /// When the `give_up_after` of events is over.
    deadlines: BTreeMap<usize, Duration>,
    /// The rows whose last claim by a process was in time, as the handler of a delivery and the event.
    in_time: BTreeSet<(Process, Option<Handler>, usize)>,
    /// Rows that an operator has replayed, which have no deadline.
    replayed: BTreeSet<(Option<Handler>, usize)>,
    /// How many catch-ups of each handler run, and when the last one ended. Their deliveries have no deadline.
    caught_up: BTreeMap<Handler, (usize, Duration)>,
}

impl Times {
    pub(super) fn apply(&mut self, now: Duration, entry: &Entry) -> Result<(), Violation> {
        match *entry {
            Entry::Saved(number, event) => {
                let due = now + event.delay.unwrap_or_default();
                self.due.insert(number, due);
                self.deadlines.extend(event.expires.then_some((number, due + GIVE_UP_AFTER)));
            }
            Entry::RetriedNow(Side::Outbox, event) => {
                self.due.entry(event).and_modify(|due| *due = now.min(*due));
            }
            Entry::Replayed(ref row) if row.side == Side::Outbox => {
                self.replayed.insert((row.handler, row.event));
            }
            Entry::RepeatBegins { side: Side::Outbox, handler, .. } => {
                self.caught_up.entry(handler).or_default().0 += 1;
            }
            Entry::RepeatEnds { side: Side::Outbox, handler, .. } => {
                self.caught_up
                    .entry(handler)
                    .and_modify(|(running, ended)| (*running, *ended) = (*running - 1, now));
            }
            Entry::Claimed(process, handler, event) if now > self.deadlines[&event] + ROUNDING => {
                self.in_time.remove(&(process, handler, event));
            }
            Entry::Claimed(process, handler, event) => drop(self.in_time.insert((process, handler, event))),
            Entry::Called(process, handler, ref events) if process.program.side() == Side::Outbox => {
                return events.iter().try_for_each(|event| self.check_call(now, process, handler, *event));
            }
            Entry::GivenUp(side, event, _) if !self.is_over(now, side, event) => {
                return Err(Violation::new(
                    Broken::WrongTime,
                    format!("{side:?} gives up event {event} too early"),
                ));
            }
            _ => {}
        }
        Ok(())
    }

    /// Whether the `give_up_after` of an event is over. Events from a broker have none.
    pub(super) fn is_over(&self, now: Duration, side: Side, event: usize) -> bool {
        side == Side::Outbox && self.deadlines.get(&event).is_some_and(|deadline| now + ROUNDING >= *deadline)
    }

    fn check_call(
        &self,
        now: Duration,
        process: Process,
        handler: Handler,
        event: usize,
    ) -> Result<(), Violation> {
        let due = self.due[&event];
        let may_run =
            |row| self.in_time.contains(&(process, row, event)) || self.replayed.contains(&(row, event));
        let is_caught_up =
            self.caught_up.get(&handler).is_some_and(|(running, ended)| *running > 0 || *ended >= due);
        let text = if now + ROUNDING < due {
            "before it is due"
        } else if self.deadlines.contains_key(&event)
            && !may_run(None)
            && !may_run(Some(handler))
            && !is_caught_up
        {
            "that was claimed after its `give_up_after`"
        } else {
            return Ok(());
        };
        Err(Violation::new(
            Broken::WrongTime,
            format!("{process} calls {handler:?} with event {event} {text}"),
        ))
    }
}
