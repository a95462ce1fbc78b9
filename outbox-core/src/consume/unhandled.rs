//! The warnings about received events that a consumer has no handler for.

use super::{Jump, unreadable};
use crate::{event::UNREADABLE_MESSAGE, origin::log, raise::Envelope};
use std::collections::{BTreeMap, BTreeSet};

/// Names of events with their versions.
pub(super) type Versions = BTreeMap<String, BTreeSet<u16>>;

/// The maximum number of event names in [`Reported`], which suppresses repeated warnings.
const MAX_REPORTED: usize = 1_000;

/// The events that were logged as unhandled.
#[derive(Default)]
pub(super) struct Reported(Versions);

impl Reported {
    /// Logs why an event isn't handled, when it arrives for the first time.
    pub(super) fn report(&mut self, subscription: &str, event: &Envelope, why: &str) {
        let versions = self.0.get(&*event.event_type);
        if versions.is_some_and(|versions| versions.contains(&event.event_version))
            || self.0.len() >= MAX_REPORTED
        {
            return;
        }
        log!(warn, subscription, event = %event.event_name(), "{why}");
        self.0.entry(event.event_type.to_string()).or_default().insert(event.event_version);
    }
}

/// Builds the warning for an event that is skipped because it has no handler. The warning lists up to ten handled
/// event names, so that a misspelled name is noticed.
pub(super) fn skip_warning(subscription: &str, handled: &Versions) -> String {
    let forwarded = unreadable::event_of(subscription);
    let own = [UNREADABLE_MESSAGE.event_name(), forwarded, Jump::MISSED, Jump::REWOUND];
    let handled = handled.keys().map(String::as_str).filter(|name| own.iter().all(|own| own.name != *name));
    let handled = handled.take(10).collect::<Vec<_>>().join(", ");
    format!("no relay handles this event; all messages with it are skipped. This consumer handles {handled}")
}
