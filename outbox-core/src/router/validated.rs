//! Creates the routers of a process from handlers and settings that have passed all checks.

use super::{
    Entry, Router, Routes,
    recurring::Recurring,
    risks,
    selection::{Purpose, Selection},
};
use crate::{
    event::EventName,
    handler::{Requirement, States},
    risk::{AcceptedRisks, SetupRisk},
    row::RetryPolicy,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// All handlers of a builder with their settings applied, including handlers that this process doesn't run.
pub(crate) struct Validated {
    pub(super) entries: Vec<(Entry, Vec<Requirement>, Purpose)>,
    pub(super) selection: Selection,
    pub(super) states: States,
    /// The states that differ for the handlers of consumers.
    pub(super) consumer_states: States,
    pub(super) retries: Arc<BTreeMap<&'static str, RetryPolicy>>,
    pub(super) ignored: Arc<BTreeSet<EventName>>,
    pub(super) has_discovered: bool,
    pub(super) retired: Arc<BTreeSet<String>>,
    pub(super) inherited: Arc<[String]>,
    pub(super) recurring: Arc<[Recurring]>,
    pub(super) accepted: Arc<AcceptedRisks>,
}

impl Validated {
    /// The events that the handlers with this purpose read.
    pub(crate) fn events(&self, purpose: Purpose) -> Vec<EventName> {
        let selected = self.entries.iter().filter(|(.., own)| *own == purpose);
        selected.flat_map(|(entry, ..)| entry.readable()).collect()
    }

    /// Creates a router with the handlers that have this purpose.
    pub(crate) fn router(&self, purpose: Purpose) -> Router {
        let selected = || self.entries.iter().filter(|(.., own)| *own == purpose);
        let (states, recurring) = match purpose {
            Purpose::ReceivedEvents => {
                (self.states.clone().overridden_by(&self.consumer_states), Arc::default())
            }
            _ => (self.states.clone(), self.recurring.clone()),
        };
        let states = states.required_by(selected().map(|(_, requirements, _)| &requirements[..]));
        let mut entries: Vec<_> = selected().map(|(entry, ..)| entry.clone()).collect();
        entries.sort_by_key(|entry| entry.publication.is_none());
        let routes = Routes::of_both_tables(&entries, &self.ignored);
        let elsewhere = self.entries.iter().filter(|(.., other)| *other == purpose.elsewhere());
        let proceeding = entries.iter().flat_map(|entry| &entry.events).filter(|event| event.proceeds);
        let proceed: BTreeSet<_> = proceeding.flat_map(|event| event.names()).collect();
        Router {
            elsewhere: elsewhere.map(|(entry, ..)| entry.clone()).collect(),
            entries: entries.into(),
            retries: self.retries.clone(),
            states: Arc::new(states),
            routes: Arc::new(routes),
            ignored: self.ignored.clone(),
            has_discovered: self.has_discovered,
            inherited: self.inherited.clone(),
            recurring,
            accepted: self.accepted.clone(),
            retired: self.retired.clone(),
            proceed: proceed.into_iter().collect(),
        }
    }

    /// Returns a risk for each event that has handlers in both routers of a process.
    pub(crate) fn two_sources(&self, own: &Router, received: &Router) -> Vec<SetupRisk> {
        risks::two_sources(own, received, &self.selection)
    }
}
