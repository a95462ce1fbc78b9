//! What was saved, and what the handlers saw.

use outbox_core::MessageId;
use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// The longest that an event may wait for a handler, apart from the time in which handlers fail.
const LONGEST_WAIT: Duration = Duration::from_mins(2);

/// The handlers of the consumers. Those of the relays count from 1.
pub(crate) const FROM_NATS: u32 = 1_000_001;
pub(crate) const FROM_KAFKA: u32 = 1_000_002;

/// The handlers of a version, and those of the consumers.
fn handlers(version: u32) -> impl Iterator<Item = u32> {
    (1..=version).chain([FROM_NATS, FROM_KAFKA])
}

/// What the producer knows of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Committed,
    RolledBack,
    Unknown,
}

struct Event {
    message_id: MessageId,
    key: Option<u64>,
    saved: Instant,
    /// The version whose handlers must see it, if it is committed.
    version: u32,
    outcome: Outcome,
}

/// A handler's first call for an event.
struct Seen {
    at: Instant,
    /// Counts all first calls, so that they can be sorted.
    place: usize,
}

/// All events and all calls.
#[derive(Default)]
pub(crate) struct Ledger {
    /// The newest version with a running relay. Version *n* has the handlers 1 to *n*.
    pub(crate) version: u32,
    events: BTreeMap<u64, Event>,
    seen: HashMap<(u32, u64), Seen>,
    calls: usize,
    /// Begin and end of each time in which a handler failed or was missing, with the handler if it holds up no other.
    failures: Vec<(Instant, Instant, Option<u32>)>,
    problems: Vec<String>,
}

pub(crate) fn lock(ledger: &Mutex<Ledger>) -> MutexGuard<'_, Ledger> {
    ledger.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Ledger {
    /// Records an event before its transaction begins.
    pub(crate) fn raised(&mut self, number: u64, message_id: MessageId, key: Option<u64>) {
        let (saved, version, outcome) = (Instant::now(), self.version, Outcome::Unknown);
        self.events.insert(number, Event { message_id, key, saved, version, outcome });
    }

    pub(crate) fn ended(&mut self, number: u64, outcome: Outcome) {
        let event = self.events.get_mut(&number).expect("a raised event");
        (event.saved, event.outcome) = (Instant::now(), outcome);
    }

    /// Compares the outcomes with the orders that the database has, and so settles the unknown ones.
    pub(crate) fn settle(&mut self, orders: &HashSet<u64>) {
        for (number, event) in &mut self.events {
            let real = if orders.contains(number) { Outcome::Committed } else { Outcome::RolledBack };
            if ![real, Outcome::Unknown].contains(&event.outcome) {
                self.problems
                    .push(format!("order {number} is {real:?}, but the producer saw {:?}", event.outcome));
            }
            event.outcome = real;
        }
    }

    fn committed(&self) -> impl Iterator<Item = (&u64, &Event)> {
        self.events.iter().filter(|(_, event)| event.outcome == Outcome::Committed)
    }

    /// Records a successful call: "handler number message-id".
    pub(crate) fn called(&mut self, line: &str) {
        let mut words = line.split(' ');
        let mut word = || words.next().expect("three words");
        let (handler, number) = (word().parse().expect("a handler"), word().parse().expect("a number"));
        let message_id = word();
        self.calls += 1;
        let place = self.calls;
        self.seen.entry((handler, number)).or_insert(Seen { at: Instant::now(), place });
        let known = self.events.get(&number).map(|event| event.message_id.to_string());
        if known.is_some_and(|known| known != message_id) {
            self.problems.push(format!("event {number} came again as message {message_id}"));
        }
    }

    /// Records that a handler failed from `begin` until now.
    pub(crate) fn failed_since(&mut self, begin: Instant, only: Option<u32>) {
        self.failures.push((begin, Instant::now(), only));
    }

    /// The handlers that haven't seen their events.
    fn missing(&self) -> impl Iterator<Item = (u32, u64)> {
        let of_event =
            |(&number, event): (&u64, &Event)| handlers(event.version).map(move |handler| (handler, number));
        self.committed().flat_map(of_event).filter(|call| !self.seen.contains_key(call))
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.missing().next().is_none()
    }

    /// Prints the result. `effects` has the handler and the event of each row that the consumers have written.
    pub(crate) fn check(&mut self, dead: usize, effects: &[(u32, u64)]) {
        let missing: Vec<_> = self.missing().take(10).collect();
        let lost =
            missing.iter().map(|(handler, number)| format!("handler {handler} never saw event {number}"));
        let mut problems: Vec<_> = lost.collect();
        problems.append(&mut self.problems);
        problems.extend((dead > 0).then(|| format!("{dead} dead letters")));
        problems.extend(self.inversions().into_iter().take(10));
        problems.extend(self.wrong_effects(effects).into_iter().take(10));
        let waits = self.waits();
        let ((median, ..), (longest, handler, saved)) = (waits[waits.len() / 2], waits[waits.len() - 1]);
        let second = (saved - self.events.values().map(|event| event.saved).min().unwrap_or(saved)).as_secs();
        let late = || format!("an event of second {second} waited {longest:?} for handler {handler}");
        problems.extend((longest > LONGEST_WAIT).then(late));
        println!(
            "{} events committed and {} rolled back, {} versions, {} first calls and {} repeated ones; median wait {median:?}, longest {longest:?}",
            self.committed().count(),
            self.events.len() - self.committed().count(),
            self.version,
            self.seen.len(),
            self.calls - self.seen.len(),
        );
        assert!(problems.is_empty(), "{problems:#?}");
        println!(
            "nothing was lost, invented, repeated under another id, written twice, out of order or given up"
        );
    }

    /// Calls for events that were rolled back, and consumers that haven't written exactly one row for an event.
    fn wrong_effects(&self, effects: &[(u32, u64)]) -> Vec<String> {
        let is_committed =
            |number| self.events.get(number).is_some_and(|event| event.outcome == Outcome::Committed);
        let invented = self.seen.keys().filter(|(_, number)| !is_committed(number));
        let invented = invented
            .map(|(handler, number)| format!("handler {handler} saw event {number}, which was rolled back"));
        let expected =
            self.committed().flat_map(|(&number, _)| handlers(0).map(move |handler| ((handler, number), 0)));
        let mut rows: BTreeMap<_, u32> = expected.collect();
        for effect in effects {
            *rows.entry(*effect).or_default() += 1;
        }
        let wrong = rows.iter().filter(|(_, rows)| **rows != 1);
        invented
            .chain(wrong.map(|((handler, number), rows)| {
                format!("handler {handler} wrote {rows} rows for event {number}")
            }))
            .collect()
    }

    /// How long each event waited for each handler while all handlers worked, sorted. Each time comes with the handler, and with
    /// when the event was saved.
    fn waits(&self) -> Vec<(Duration, u32, Instant)> {
        let wait = |((handler, number), seen): (&(u32, u64), &Seen)| {
            let saved = self.events.get(number)?.saved;
            let overlap = |(begin, end, _): &(Instant, Instant, _)| {
                seen.at.min(*end).saturating_duration_since(saved.max(*begin))
            };
            let own = self.failures.iter().filter(|(.., only)| only.is_none_or(|only| only == *handler));
            let failing: Duration = own.map(overlap).sum();
            Some((seen.at.saturating_duration_since(saved).saturating_sub(failing), *handler, saved))
        };
        let mut waits: Vec<_> = self.seen.iter().filter_map(wait).collect();
        waits.sort_unstable();
        waits
    }

    /// Events of a key that a handler saw before an earlier one.
    fn inversions(&self) -> Vec<String> {
        let mut last: HashMap<(u32, u64), (usize, u64)> = HashMap::new();
        let mut inversions = Vec::new();
        for (number, event) in &self.events {
            let Some(key) = event.key else { continue };
            for handler in handlers(self.version) {
                let Some(seen) = self.seen.get(&(handler, *number)) else { continue };
                let earlier = last.insert((handler, key), (seen.place, *number));
                if let Some((_, earlier)) = earlier.filter(|(place, _)| *place > seen.place) {
                    inversions.push(format!(
                        "handler {handler} saw event {number} before {earlier} of the same key"
                    ));
                }
            }
        }
        inversions
    }
}
