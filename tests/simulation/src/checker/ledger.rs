//! Which events each handler of one set of tables is owed, and which it has got.

use super::{
    Broken, Violation,
    subscriptions::{Scope, Subscriptions},
};
use crate::{
    history::{OpenRow, Process},
    scenario::{Event, Guard, Handler, Kind, Settings, Side},
};
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct Ledger {
    pub(super) side: Side,
    settings: Settings,
    /// In the order of their commits.
    pub(super) events: Vec<Account>,
    pub(super) subscriptions: Subscriptions,
    /// Processes that crashed or met a fault of their store, so their results can be lost.
    pub(super) disturbed: BTreeSet<Process>,
    /// The catch-ups that are running, by their places in the history: each with its handler, and the events that this has read.
    repeating: BTreeMap<usize, (Handler, BTreeSet<usize>)>,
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
    /// The last effect of each handler.
    effects: BTreeMap<Handler, Effect>,
    /// Handlers for which an operator or a rule has ended it.
    ended: BTreeSet<Handler>,
    /// Handlers for which an operator has asked for it, so it may come again, and after later events.
    repeated: BTreeSet<Handler>,
    /// Handlers for which it is a dead letter that proceeds, or was one. Its replay has a place only among other replays.
    pub(super) passed: BTreeSet<Handler>,
    /// Handlers for which its replay hasn't died: whether that is a delivery, and the replay's place in the history.
    replayed: BTreeMap<Handler, (bool, usize)>,
    /// Its rows that were claimed after their `give_up_after`, as the handler of a delivery. Later events needn't wait for the mark.
    expired: BTreeSet<Option<Handler>>,
    /// Whether it was owed to no handler before one got it. A consumer skips such an event.
    is_unwanted: bool,
    /// Whether the broker also has a copy of it then, which the consumer can store at any place in the order.
    is_displaced: bool,
}

/// A call that took effect.
#[derive(Clone, Copy)]
pub(super) struct Effect {
    /// Its place in the history.
    pub(super) entry: usize,
    pub(super) process: Process,
    /// Whether the handler reported success.
    pub(super) is_certain: bool,
    /// Whether the handler's build has it for each kind of event.
    pub(super) kinds: [bool; Kind::ALL.len()],
}

impl Account {
    fn key(&self) -> Option<u8> {
        self.event.key.filter(|_| !self.is_displaced)
    }

    /// Whether later events of the key have to wait for it.
    fn holds_up(&self, handler: Handler) -> bool {
        self.owed.contains(&handler) && !self.passed.contains(&handler) && !self.is_expired(handler)
    }

    /// Whether the replay of a later event of the key has to wait for it, because it was replayed first and in the same table.
    fn holds_up_replay(&self, handler: Handler, later: &Self) -> bool {
        let replays = self.replayed.get(&handler).zip(later.replayed.get(&handler));
        self.owed.contains(&handler)
            && replays.is_some_and(|(own, later)| own.0 == later.0 && own.1 < later.1)
    }

    fn is_expired(&self, handler: Handler) -> bool {
        self.expired.contains(&None) || self.expired.contains(&Some(handler))
    }

    fn end(&mut self, handler: Handler) {
        self.owed.remove(&handler);
        self.ended.insert(handler);
        self.is_unwanted |= self.owed.is_empty() && self.effects.is_empty();
    }
}

impl Ledger {
    pub(super) fn new(side: Side, settings: Settings) -> Self {
        let (events, subscriptions, disturbed, repeating, last) = Default::default();
        Self { side, settings, events, subscriptions, disturbed, repeating, last }
    }

    /// Adds a committed event, or notes a copy.
    pub(super) fn add(&mut self, number: usize, event: Event) {
        if let Some(account) = self.events.iter_mut().find(|account| account.number == number) {
            account.is_displaced = account.is_unwanted;
            return;
        }
        let is_owed = |handler: &Handler| self.subscriptions.is_owed(*handler, event);
        let owed: BTreeSet<_> = Handler::ALL.into_iter().filter(is_owed).collect();
        self.events.push(Account {
            number,
            event,
            called: BTreeSet::new(),
            effects: BTreeMap::new(),
            ended: Handler::ALL
                .into_iter()
                .filter(|handler| self.subscriptions.ignores(*handler, event))
                .collect(),
            repeated: self.repeating.values().map(|(handler, _)| *handler).collect(),
            passed: BTreeSet::new(),
            replayed: BTreeMap::new(),
            expired: BTreeSet::new(),
            is_unwanted: owed.is_empty(),
            is_displaced: false,
            owed,
        });
    }

    fn place(&self, number: usize) -> usize {
        let place = self.events.iter().position(|account| account.number == number);
        place.expect("only committed events are handled")
    }

    fn violation(&self, broken: Broken, handler: Handler, text: &str) -> Violation {
        Violation::new(broken, format!("{handler:?} of {:?} {text}", self.side))
    }

    /// The events of the same key before and after a place.
    fn neighbours(&self, place: usize) -> [impl Iterator<Item = &Account>; 2] {
        let key = self.events[place].key();
        [&self.events[..place], &self.events[place + 1..]]
            .map(|events| events.iter().filter(move |other| key.is_some() && other.key() == key))
    }

    /// The handlers that still have to get an event.
    pub(super) fn owed(&self, number: usize) -> &BTreeSet<Handler> {
        &self.events[self.place(number)].owed
    }

    /// Whether the event still has its first place in the handler's order.
    pub(super) fn has_place(&self, handler: Handler, number: usize) -> bool {
        let account = &self.events[self.place(number)];
        let sets = [&account.repeated, &account.ended, &account.passed];
        !account.is_expired(handler) && sets.iter().all(|handlers| !handlers.contains(&handler))
    }

    /// `before` are the earlier events of the same batch.
    pub(super) fn call(
        &mut self,
        handler: Handler,
        number: usize,
        before: &[usize],
    ) -> Result<(), Violation> {
        let place = self.place(number);
        self.events[place].called.insert(handler);
        let [mut earlier, _] = self.neighbours(place);
        let holds_up = |earlier: &Account| {
            earlier.holds_up(handler) || earlier.holds_up_replay(handler, &self.events[place])
        };
        if let Some(Account { number: earlier, .. }) =
            earlier.find(|earlier| holds_up(earlier) && !before.contains(&earlier.number))
        {
            let text = format!("is called with event {number} before it got event {earlier}");
            return Err(self.violation(Broken::OutOfOrder, handler, &text));
        }
        let Account { effects, repeated, .. } = &self.events[place];
        let is_stored = |effect: &Effect| effect.is_certain && !self.disturbed.contains(&effect.process);
        if effects.get(&handler).is_some_and(is_stored) && !repeated.contains(&handler) {
            let text = format!("is called with event {number} again, although nothing disturbed its success");
            return Err(self.violation(Broken::Repeated, handler, &text));
        }
        Ok(())
    }

    pub(super) fn deliver(
        &mut self,
        handler: Handler,
        number: usize,
        effect: Effect,
    ) -> Result<(), Violation> {
        let place = self.place(number);
        let account = &mut self.events[place];
        account.owed.remove(&handler);
        let is_in_turn = !account.repeated.contains(&handler) && !account.ended.contains(&handler);
        let is_first = account.effects.insert(handler, effect).is_none() && is_in_turn;
        let Some(key) = account.key().filter(|_| !account.passed.contains(&handler)) else { return Ok(()) };
        // A step keeps the later events from coming again.
        let guard = self.settings.guard(handler);
        let is_alone = matches!(guard, Some(Guard::StepWithoutAsk | Guard::Step));
        let last = self.last.entry((handler, key)).or_default();
        *last = if is_alone { place.max(*last) } else { place };
        let [_, mut later] = self.neighbours(place);
        // A build without this event has passed it rightly. If the marks are lost, nothing records that a handler without a guard
        // had the later events, so a build with the event repeats them after it.
        let overtook =
            |effect: &Effect| guard.is_some() || effect.kinds[self.events[place].event.kind as usize];
        match later.find(|later| is_first && later.effects.get(&handler).is_some_and(overtook)) {
            Some(Account { number: later, .. }) => {
                let text = format!("gets event {number} for the first time after event {later}");
                Err(self.violation(Broken::OutOfOrder, handler, &text))
            }
            None => Ok(()),
        }
    }

    pub(super) fn skip(&mut self, number: usize, handlers: &[Handler]) {
        let place = self.place(number);
        for handler in handlers {
            self.events[place].end(*handler);
        }
    }

    pub(super) fn die(&mut self, number: usize, handlers: &[Handler]) {
        let place = self.place(number);
        let account = &mut self.events[place];
        account.passed.extend(handlers.iter().filter(|_| account.event.kind == Kind::Counted));
        account.replayed.retain(|handler, _| !handlers.contains(handler));
    }

    pub(super) fn replay(&mut self, row: &OpenRow, handlers: &[Handler], entry: usize) {
        let place = self.place(row.event);
        let replay = (row.handler.is_some(), entry);
        self.events[place].replayed.extend(handlers.iter().map(|handler| (*handler, replay)));
    }

    pub(super) fn expire(&mut self, number: usize, delivery: Option<Handler>) {
        let place = self.place(number);
        self.events[place].expired.insert(delivery);
    }

    /// Applies a command or a rule that ends a subscription.
    pub(super) fn end(&mut self, handler: Handler, scope: Scope) {
        self.subscriptions.end(handler, scope);
        for account in self.events.iter_mut().filter(|account| scope.includes(account.event)) {
            account.end(handler);
        }
    }

    pub(super) fn begin_repeat(&mut self, handler: Handler, began: usize) {
        let read = self.events.iter().filter(|account| self.subscriptions.has_read(handler, account.event));
        self.repeating.insert(began, (handler, read.map(|account| account.number).collect()));
        for account in &mut self.events {
            account.repeated.insert(handler);
        }
    }

    /// The handler is owed these events again, unless it has got them since the command began. With a step, or if the
    /// operator hasn't asked for repeats, it is owed only those that it has never got.
    pub(super) fn end_repeat(&mut self, began: usize, events: &[usize], may_repeat: bool) {
        let (handler, read) = self.repeating.remove(&began).expect("it has begun");
        let repeats = may_repeat && !self.settings.has_step(handler);
        for account in self.events.iter_mut().filter(|account| events.contains(&account.number)) {
            if read.contains(&account.number)
                && !account.ended.contains(&handler)
                && account.effects.get(&handler).is_none_or(|effect| repeats && effect.entry < began)
            {
                account.owed.insert(handler);
            }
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
            let is_due = |later: &&Account| {
                later.effects.contains_key(handler)
                    && !later.ended.contains(handler)
                    && !later.passed.contains(handler)
            };
            if let Some(Account { number: later, .. }) = later.find(is_due) {
                let text = format!("ends on event {}, after event {later}", self.events[*place].number);
                return Err(self.violation(Broken::EndsOnOldEvent, *handler, &text));
            }
        }
        Ok(())
    }
}
