//! Reports the backlogs of registered handlers, and retires handlers.

use super::{EventSignals, OperateError};
use crate::{
    event::EventName,
    printed::{code, prose, shell},
    store::{
        Control, OutboxStore, RegisteredHandler, RegistryUpdate, StoreError, delivery::split_queue_name,
        suggestion,
    },
};
use chrono::{DateTime, Utc};
use std::collections::{BTreeMap, BTreeSet};

/// The state and backlog of one handler or publication that is registered, is running, or has queued events.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HandlerSignals {
    /// The id under which the handler is stored.
    pub id: String,
    /// The handler's current id in the code, if it was renamed.
    pub renamed_to: Option<String>,
    /// Whether a live relay has the handler.
    pub is_running: bool,
    /// Whether the handler is independent (gets its events through its own queue) in the most recently started relay.
    pub is_independent: bool,
    /// When the handler was last seen in a running relay (database clock); up to ten seconds ago while it runs. `None`
    /// if no relay has registered that it runs the handler.
    pub seen_at: Option<DateTime<Utc>>,
    /// The program and relay that last registered the handler: `shop on web-3`.
    pub registered_by: Option<String>,
    /// Who retired the handler, that is, ended its subscriptions. `None` if it isn't retired.
    pub retired_by: Option<String>,
    /// The names of the events that the handler subscribes to.
    pub events: BTreeSet<String>,
    /// The versions of those events that the handler handles, for [`ListFilter::handler_events`](super::ListFilter::handler_events).
    pub versions: Vec<EventName>,
    /// The counts of outbox rows for each subscribed event. All handlers of an event share its rows, so this handler
    /// may have handled some already.
    pub shared: Vec<EventSignals>,
    /// The row counts of the handler's own queue, by event. [`is_routable`](EventSignals::is_routable) shows whether a
    /// running relay has the handler for that event.
    pub deliveries: Vec<EventSignals>,
}

impl HandlerSignals {
    /// Returns the handler's current id in the code, which differs from the stored id after a rename.
    pub fn name(&self) -> &str {
        self.renamed_to.as_deref().unwrap_or(&self.id)
    }

    /// Returns the handler's stored id, if the handler was renamed.
    pub fn former_id(&self) -> Option<&str> {
        self.renamed_to.as_ref().map(|_| &*self.id)
    }

    fn all(&self) -> impl Iterator<Item = &EventSignals> {
        self.shared.iter().chain(&self.deliveries)
    }

    /// Counts the unfinished rows in the handler's own queue, and the unfinished outbox rows of its events.
    pub fn backlog(&self) -> u64 {
        self.all().map(EventSignals::unfinished).sum()
    }

    /// Counts the rows in the handler's own queue that are unfinished, or are dead letters that wait for an operator.
    pub fn open_deliveries(&self) -> u64 {
        self.deliveries.iter().map(|event| event.unfinished() + event.dead_letters()).sum()
    }

    /// Counts the dead letters in the handler's own queue, and the dead letters of its events that it hasn't finished.
    pub fn dead_letters(&self) -> u64 {
        let done: u64 = self.shared.iter().filter_map(|event| event.dead_but_done.get(&self.id)).sum();
        self.all().map(EventSignals::dead_letters).sum::<u64>().saturating_sub(done)
    }

    /// Returns when the handler's oldest ready row became due. [`Signals::age`](super::Signals::age) turns this time
    /// into the handler's lag.
    pub fn ready_since(&self) -> Option<DateTime<Utc>> {
        self.all().filter_map(|event| event.ready_since).min()
    }

    /// Returns when the oldest event of the handler's backlog was stored.
    pub fn oldest(&self) -> Option<DateTime<Utc>> {
        self.all().filter_map(|event| event.oldest).min()
    }

    /// Whether the handler's row counts are exact. `false` if counting stopped at its limit.
    pub fn is_complete(&self) -> bool {
        self.all().all(|event| event.is_complete)
    }

    /// Builds the state and backlog of every handler from the registered handlers in `control` and the row counts in
    /// `stored`.
    pub(super) fn of(control: &Control, stored: &[EventSignals]) -> Vec<Self> {
        let mut handlers: BTreeMap<&str, Self> = BTreeMap::new();
        for (id, known) in &control.registry.handlers {
            let signals = handlers.entry(id).or_default();
            signals.renamed_to.clone_from(&known.name);
            signals.retired_by.clone_from(&known.retired_by);
            signals.is_independent = known.independent;
            signals.seen_at = known.seen_at();
            signals.registered_by = Some(known.registered_by.clone()).filter(|by| !by.is_empty());
            signals.events = known.subscriptions().map(|(name, _)| name.clone()).collect();
        }
        for (event, ids) in control.relays.iter().flat_map(|relay| &relay.handlers) {
            for id in ids {
                let signals = handlers.entry(id).or_default();
                signals.is_running = true;
                signals.events.insert(event.name.to_string());
            }
        }
        for event in stored {
            if let Some((id, name)) = split_queue_name(&event.event_type) {
                let event = EventSignals { event_type: name.to_owned(), ..event.clone() };
                handlers.entry(id).or_default().deliveries.push(event);
                continue;
            }
            for id in control.owed(&[&event.event_type], event.event_version) {
                handlers.get_mut(id).into_iter().for_each(|signals| signals.shared.push(event.clone()));
            }
        }
        let exists = |signals: &Self| {
            signals.seen_at.is_some()
                || control.registered(&signals.id).any(RegisteredHandler::has_never_run)
                || signals.is_running
                || !signals.deliveries.is_empty()
        };
        handlers
            .into_iter()
            .map(|(id, signals)| Self { id: id.to_owned(), versions: control.events_of(id), ..signals })
            .filter(exists)
            .collect()
    }
}

impl Control {
    /// Returns the id under which the handler `id` is stored, if that handler is registered, is running or has its own
    /// queue. `id` can also be the new id of a renamed handler.
    ///
    /// # Errors
    ///
    /// [`OperateError::Handler`] if the handler is unknown. The error suggests the most similar id.
    pub fn handler<'a>(&'a self, id: &'a str) -> Result<&'a str, OperateError> {
        let announced = self.relays.iter().flat_map(|relay| relay.handlers.values().flatten());
        let names = self.registry.handlers.values().flat_map(|handler| &handler.name);
        let known: BTreeSet<_> =
            self.registry.handlers.keys().chain(announced).chain(names).map(String::as_str).collect();
        if known.contains(id) {
            return Ok(self.registry.stored_id(id));
        }
        Err(OperateError::Handler { id: id.to_owned(), nearest: suggestion(id, known).map(str::to_owned) })
    }

    /// Returns the event versions whose rows in the outbox are meant for the handler that is stored as `id`.
    pub fn events_of(&self, id: &str) -> Vec<EventName> {
        let registered = self.registry.handlers.values().flat_map(RegisteredHandler::reads);
        let announced = self.relays.iter().flat_map(|relay| relay.handlers.keys().cloned());
        let known: BTreeSet<_> = registered.chain(announced).collect();
        let is_owed =
            |event: &EventName| self.registered(id).any(|own| own.is_owed(&event.name, event.version));
        known.into_iter().filter(is_owed).collect()
    }

    /// Checks that a handler's subscription to `event`, or to all events, can be ended: no running relay may still have
    /// the subscription. Returns the id under which the handler is stored.
    ///
    /// # Errors
    ///
    /// [`OperateError::Handler`], [`OperateError::Running`], [`OperateError::NotOwed`].
    pub fn retirable<'a>(&'a self, id: &'a str, event: Option<&str>) -> Result<&'a str, OperateError> {
        let id = self.handler(id)?;
        if self.runs(id, |read| event.is_none_or(|name| read.name == name)) {
            return Err(OperateError::Running { id: id.to_owned() });
        }
        let events = || self.registry.handlers.get(id).into_iter().flat_map(|handler| handler.events.keys());
        if let Some(event) = event.filter(|event| events().all(|name| name != event)) {
            let nearest = suggestion(event, events().map(String::as_str)).map(str::to_owned);
            return Err(OperateError::NotOwed { id: id.to_owned(), event: Some(event.to_owned()), nearest });
        }
        Ok(id)
    }

    /// Returns what an operator should do about a program without a relay. `command` completes the arguments of a command.
    pub(crate) fn advice_on_stopped(&self, program: &str, command: impl Fn(&str) -> String) -> String {
        let forget = code(&command(&format!("forget {}", shell(program))));
        let (retired, program) = (prose(self.handlers_only_in(program).join(", ")), prose(program));
        if retired.is_empty() {
            return format!(
                "other programs have taken over all handlers of {program}, so run {forget} unless it comes back"
            );
        }
        format!(
            "start {program}. If other programs replace it, first start those with {retired}, and then run {forget}. If these \
             handlers are gone for good, add `--retire`, and they lose their events"
        )
    }
}

pub(super) async fn retire<S: OutboxStore + ?Sized>(
    store: &S,
    id: &str,
    event: Option<&str>,
    by: &str,
) -> Result<u64, OperateError> {
    OperateError::check_texts(by, None)?;
    let control = store.control().await?;
    let id = control.retirable(id, event)?;
    let is_selected = |read: &EventName| event.is_none_or(|name| read.name == name);
    let running = || OperateError::Running { id: id.to_owned() };
    let change = |control: &mut Control| {
        if !control.runs(id, is_selected) {
            control.registry.handlers.entry(id.to_owned()).or_default().retire(event, by);
        }
    };
    let deleted = update_fully(store, &change).await?;
    if store.control().await?.runs(id, is_selected) { Err(running()) } else { Ok(deleted) }
}

/// Applies `change` to the stored handler subscriptions, then deletes in batches the rows that were queued for
/// subscriptions that have ended. Returns the number of deleted rows.
///
/// # Errors
///
/// The store's error.
pub async fn update_fully<S: OutboxStore + ?Sized>(
    store: &S,
    change: &(dyn Fn(&mut Control) + Sync),
) -> Result<u64, StoreError> {
    let mut update = RegistryUpdate { change };
    let mut all = 0;
    loop {
        let deleted = store.update_registry(&update).await?;
        all += deleted;
        if deleted < u64::from(RegistryUpdate::MAX_DELETED) {
            return Ok(all);
        }
        update.change = &|_| {};
    }
}
