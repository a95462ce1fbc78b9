//! Fencing tokens grow, so that another system can reject the effect of a call that has outlived its lease.

use super::{Broken, Violation};
use crate::{
    history::Process,
    scenario::{Handler, Side},
};
use std::collections::BTreeMap;

/// The newest call of each handler with each event, and its token.
#[derive(Default)]
pub(super) struct Fencing(BTreeMap<(Side, Handler, usize), (Process, i64)>);

impl Fencing {
    /// One process can use a token twice: for a batch, and then for each event alone.
    pub(super) fn call(
        &mut self,
        process: Process,
        handler: Handler,
        event: usize,
        token: i64,
    ) -> Result<(), Violation> {
        match self.0.insert((process.program.side(), handler, event), (process, token)) {
            Some((other, earlier)) if token < earlier || (token == earlier && other != process) => {
                let text =
                    format!("{handler:?} gets event {event} with token {token}, after token {earlier}");
                Err(Violation::new(Broken::NotFenced, text))
            }
            _ => Ok(()),
        }
    }

    /// Forgets the tokens above `kept`, whose delivery is deleted.
    pub(super) fn resume(&mut self, side: Side, handler: Handler, event: usize, kept: i64) {
        self.0.entry((side, handler, event)).and_modify(|(_, token)| *token = kept.min(*token));
    }

    /// Whether the handler has been called with a larger token for the event.
    pub(super) fn rejects(&self, side: Side, handler: Handler, event: usize, token: i64) -> bool {
        self.0.get(&(side, handler, event)).is_some_and(|(_, newest)| *newest > token)
    }
}
