//! Fencing tokens grow, so that another system can reject the effect of a call that has outlived its lease.

use super::{Broken, Violation};
use crate::{
    history::{Entry, Process},
    scenario::{Handler, Side},
};
use std::collections::BTreeMap;

/// The newest call of each handler with each event, and its token.
#[derive(Default)]
pub(super) struct Fencing(BTreeMap<(Side, Handler, usize), (Process, i64)>);

impl Fencing {
    pub(super) fn apply(&mut self, entry: &Entry) -> Result<(), Violation> {
        match *entry {
            Entry::Fenced(process, handler, event, token) => {
                return self.call(process, handler, event, token);
            }
            // The higher tokens belong to a delivery that is deleted.
            Entry::TokensResume(side, handler, event, kept) => {
                self.0.entry((side, handler, event)).and_modify(|(_, token)| *token = kept.min(*token));
            }
            _ => {}
        }
        Ok(())
    }

    /// One process can use a token twice: for a batch, and then for each event alone.
    fn call(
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

    /// Whether the handler has been called with a larger token for the event.
    pub(super) fn rejects(&self, side: Side, handler: Handler, event: usize, token: i64) -> bool {
        self.0.get(&(side, handler, event)).is_some_and(|(_, newest)| *newest > token)
    }
}
