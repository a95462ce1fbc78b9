//! Which events each handler of one set of tables is owed, and which it has got.

use super::{Broken, Violation};
use crate::scenario::{Build, Event, Handler, Side};
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct Ledger {
    pub(super) side: Side,
    /// In the order of their commits.
    pub(super) events: Vec<Account>,
    /// The handlers that are owed new events.
    subscribed: BTreeSet<Handler>,
    /// The place of the event that a handler got last of a key.
    last: BTreeMap<(Handler, u8), usize>,
}

/// The state of one event.
pub(super) struct Account {
    pub(super) number: usize,
    pub(super) event: Event,
    /// Handlers that still have to get it.
    pub(super) owed: BTreeSet<Handler>,
    called: BTreeSet<Handler>,
    delivered: BTreeSet<Handler>,
    /// Handlers for which an operator or a rule has ended it.
    ended: BTreeSet<Handler>,
    /// Handlers for which an operator has asked for it, so it may come after later events.
    repeated: BTreeSet<Handler>,
}

impl Ledger {
    pub(super) fn new(side: Side) -> Self {
        Self { side, events: Vec::new(), subscribed: BTreeSet::new(), last: BTreeMap::new() }
    }

    pub(super) fn subscribe(&mut self, build: &Build) {
        self.subscribed.extend(&build.handlers);
    }

    /// Adds a committed event, unless it is a copy.
    pub(super) fn add(&mut self, number: usize, event: Event) {
        if self.events.iter().all(|account| account.number != number) {
            let owed =
                self.subscribed.iter().copied().filter(|handler| handler.handles(event.kind)).collect();
            let [called, delivered, ended, repeated] = Default::default();
            self.events.push(Account { number, event, owed, called, delivered, ended, repeated });
        }
    }

    fn place(&self, number: usize) -> usize {
        self.events
            .iter()
            .position(|account| account.number == number)
            .expect("only committed events are handled")
    }

    fn violation(&self, broken: Broken, handler: Handler, text: &str) -> Violation {
        Violation::new(broken, format!("{handler:?} of {:?} {text}", self.side))
    }

    /// The events of the same key before and after a place.
    fn neighbours(&self, place: usize) -> [impl Iterator<Item = &Account>; 2] {
        let key = self.events[place].event.key;
        [&self.events[..place], &self.events[place + 1..]]
            .map(|events| events.iter().filter(move |other| key.is_some() && other.event.key == key))
    }

    pub(super) fn call(&mut self, handler: Handler, number: usize) -> Result<(), Violation> {
        let place = self.place(number);
        self.events[place].called.insert(handler);
        let [mut earlier, _] = self.neighbours(place);
        match earlier.find(|earlier| earlier.owed.contains(&handler)) {
            Some(Account { number: earlier, .. }) => {
                let text = format!("is called with event {number} before it got event {earlier}");
                Err(self.violation(Broken::OutOfOrder, handler, &text))
            }
            None => Ok(()),
        }
    }

    pub(super) fn deliver(&mut self, handler: Handler, number: usize) -> Result<(), Violation> {
        let place = self.place(number);
        let account = &mut self.events[place];
        account.owed.remove(&handler);
        let is_first = account.delivered.insert(handler) && !account.repeated.contains(&handler);
        self.last.extend(account.event.key.map(|key| ((handler, key), place)));
        let [_, mut later] = self.neighbours(place);
        match later.find(|later| is_first && later.delivered.contains(&handler)) {
            Some(Account { number: later, .. }) => {
                let text = format!("gets event {number} for the first time after event {later}");
                Err(self.violation(Broken::OutOfOrder, handler, &text))
            }
            None => Ok(()),
        }
    }

    pub(super) fn skip(&mut self, number: usize, handlers: &[Handler]) {
        let place = self.place(number);
        self.events[place].owed.retain(|handler| !handlers.contains(handler));
        self.events[place].ended.extend(handlers);
    }

    pub(super) fn repeat(&mut self, handler: Handler) {
        for account in &mut self.events {
            account.repeated.insert(handler);
        }
    }

    pub(super) fn check_end(&self) -> Result<(), Violation> {
        for Account { number, event, owed, called, .. } in &self.events {
            if let Some(handler) = owed.first() {
                let broken =
                    if called.contains(handler) { Broken::NeverSucceeded } else { Broken::NeverCalled };
                return Err(self.violation(
                    broken,
                    *handler,
                    &format!("doesn't get event {number}, {event}"),
                ));
            }
        }
        for ((handler, _), place) in &self.last {
            let [_, mut later] = self.neighbours(*place);
            let is_due =
                |later: &&Account| later.delivered.contains(handler) && !later.ended.contains(handler);
            if let Some(Account { number: later, .. }) = later.find(is_due) {
                let text = format!("ends on event {}, after event {later}", self.events[*place].number);
                return Err(self.violation(Broken::EndsOnOldEvent, *handler, &text));
            }
        }
        Ok(())
    }
}
