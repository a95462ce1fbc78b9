//! Checks that the outage of one tenant or one independent handler delays no other event by more than a minute.

use super::{Broken, Violation};
use crate::scenario::{Event, Handler};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

const LONGEST_WAIT: Duration = Duration::from_mins(1);

/// The only thing that goes wrong in a run.
pub(super) struct Trouble {
    pub(super) handler: Handler,
    /// `None` for all tenants.
    pub(super) tenant: Option<u8>,
    pub(super) is_independent: bool,
}

#[derive(Default)]
pub(super) struct Fairness {
    pub(super) trouble: Option<Trouble>,
    /// The healthy events that a handler hasn't got, and when each is due.
    waiting: BTreeMap<(usize, Handler), Duration>,
}

impl Fairness {
    /// Whether the failing handler fails for this event.
    pub(super) fn is_in_trouble(&self, event: Event) -> bool {
        self.trouble
            .as_ref()
            .is_some_and(|trouble| trouble.tenant.is_none_or(|tenant| tenant == event.tenant))
    }

    /// An ordinary handler shares the attempts and the key of an event with the others, so they may wait with it.
    pub(super) fn save(&mut self, now: Duration, number: usize, event: Event, owed: &BTreeSet<Handler>) {
        let Some(trouble) = &self.trouble else { return };
        let is_in_trouble = self.is_in_trouble(event);
        let is_healthy =
            |handler: &&Handler| !is_in_trouble || (trouble.is_independent && **handler != trouble.handler);
        let due = now + event.delay.unwrap_or_default();
        self.waiting.extend(owed.iter().filter(is_healthy).map(|handler| ((number, *handler), due)));
    }

    pub(super) fn deliver(
        &mut self,
        now: Duration,
        handler: Handler,
        number: usize,
    ) -> Result<(), Violation> {
        match self.waiting.remove(&(number, handler)).map(|due| now.saturating_sub(due)) {
            Some(wait) if wait > LONGEST_WAIT => {
                let text = format!("{handler:?} gets the healthy event {number} after {wait:.0?}");
                Err(Violation::new(Broken::WaitsForOthers, text))
            }
            _ => Ok(()),
        }
    }

    /// Fails while a healthy event waits.
    pub(super) fn check_end(&self, now: Duration) -> Result<(), Violation> {
        let Some(((number, handler), due)) = self.waiting.first_key_value() else { return Ok(()) };
        let wait = now.saturating_sub(*due);
        let text = format!("{handler:?} hasn't got the healthy event {number} after {wait:.0?}");
        Err(Violation::new(Broken::WaitsForOthers, text))
    }
}
