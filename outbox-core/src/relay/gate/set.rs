//! The gates of all handlers of a relay: applies operators' pauses, and selects the event types that are worth claiming.

use super::{Gate, Pace, WaitTarget};
use crate::{
    clock::circuit_time,
    event::EventName,
    relay::config::RelayConfig,
    router::Router,
    store::{
        Pause,
        delivery::{Table, event_type_of},
    },
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// An event type that this relay may claim, because it isn't left to other relays.
#[derive(Debug)]
pub(in crate::relay) struct OpenRoute {
    /// The index of the event type in the router's sorted list of event names for its table.
    pub(in crate::relay) route: usize,
    /// Whether the event is copied to a handler's own queue. Its rows are then worth claiming even if no handler can be
    /// called.
    pub(in crate::relay) hands_over: bool,
}

/// The pause and circuit breaker state of each handler of a relay, in the order of the router's handlers.
pub(crate) struct Gates {
    all: Vec<Gate>,
    pauses: Mutex<BTreeSet<Pause>>,
    /// The handlers whose settings allow direct calls.
    direct: Vec<usize>,
    /// The number of deliveries in calls from which a handler is behind. A backlog keeps at least half a batch claimed.
    max_deliveries: usize,
}

impl Gates {
    pub(in crate::relay) fn new(router: &Router, config: &RelayConfig) -> Self {
        let all = router.entries().iter().map(|entry| Gate::new(entry, config)).collect();
        let direct =
            (0..router.entries().len()).filter(|handler| router.entry(*handler).allows_direct_calls());
        let max_deliveries = config.concurrency.min(config.batch_size.div_ceil(2) as usize);
        Self { all, pauses: Mutex::default(), direct: direct.collect(), max_deliveries }
    }

    /// Whether any handler can be called directly, so that the pace of all handlers has to be measured.
    pub(in crate::relay) fn measures_pace(&self) -> bool {
        !self.direct.is_empty()
    }

    /// Returns the handlers that are called directly with the rows of a claim, in ascending order.
    pub(in crate::relay) fn called_directly(&self, do_rows_wait: bool) -> Vec<usize> {
        let is_compared = do_rows_wait && self.measures_pace();
        let fastest = is_compared.then(|| Pace::fastest(self.all.iter().map(|gate| &gate.pace))).flatten();
        let keeps_up = |gate: &Gate| gate.is_callable() && gate.pace.keeps_up(self.max_deliveries, fastest);
        self.direct.iter().copied().filter(|handler| keeps_up(self.get(*handler))).collect()
    }

    /// Creates the gates of a relay that has been running, and is idle. A new relay would retry all failing rows at its first success.
    #[cfg(feature = "testing")]
    pub(crate) fn idle(router: &Router, config: &RelayConfig) -> Self {
        let gates = Self::new(router, config);
        let succeeded_at = circuit_time().checked_sub(crate::tuning::OUTAGE_THRESHOLD);
        gates.all.iter().for_each(|gate| gate.state.lock().breaker.succeeded_at = succeeded_at);
        gates
    }

    /// Returns the time until the next probe of each open circuit, and whether its rows are claimed before that.
    #[cfg(feature = "testing")]
    pub(crate) fn probes(&self) -> impl Iterator<Item = (std::time::Duration, bool)> {
        self.all.iter().filter(|gate| !gate.state.lock().is_paused).filter_map(|gate| {
            let wait = gate.state.lock().breaker.circuit.as_ref()?.until_due();
            Some((wait, gate.wants_rows()))
        })
    }

    /// Whether the postponed rows of any handler should be made due now.
    pub(crate) fn has_early_retry(&self) -> bool {
        self.all.iter().any(Gate::has_early_retry)
    }

    pub(in crate::relay) fn get(&self, handler: usize) -> &Gate {
        &self.all[handler]
    }

    /// Replaces the pauses that operators have set. Returns whether they have changed.
    pub(in crate::relay) fn set_pauses(&self, pauses: BTreeSet<Pause>) -> bool {
        let mut current = self.pauses.lock();
        if *current == pauses {
            return false;
        }
        let headers: Arc<[_]> = pauses.iter().filter_map(Pause::header).cloned().collect();
        let is_resumed = current.difference(&pauses).any(|ended| ended.header().is_some());
        for gate in &self.all {
            let mut state = gate.state.lock();
            state.is_paused =
                pauses.contains(&Pause::All) || pauses.contains(&Pause::Handler(gate.id.to_string()));
            state.paused_headers = headers.clone();
            if is_resumed {
                state.retries.resume();
            }
        }
        *current = pauses;
        true
    }

    fn is_paused(&self, event: &EventName) -> bool {
        let is_for_event = |pause: &Pause| match pause {
            Pause::Event(name) => name == event_type_of(&event.name),
            other => *other == Pause::All,
        };
        self.pauses.lock().iter().any(is_for_event)
    }

    /// Returns the indexes of the event types in `open` that are worth claiming, given the pauses and circuit breakers.
    pub(in crate::relay) fn claimable(
        &self,
        router: &Router,
        table: Table,
        open: &[OpenRoute],
    ) -> Vec<usize> {
        let events = router.routes_in(table);
        let is_claimable = |OpenRoute { route, hands_over }: &&OpenRoute| {
            let readers = events.readers(*route);
            !self.is_paused(&events.names()[*route])
                && (*hands_over
                    || readers.is_empty()
                    || readers.iter().any(|handler| self.get(*handler).wants_rows()))
        };
        open.iter().filter(is_claimable).map(|open| open.route).collect()
    }

    /// Whether an event type has an open circuit that wants rows to test, and no handler that can be called.
    pub(in crate::relay) fn is_only_probed(&self, router: &Router, table: Table, route: usize) -> bool {
        let gates = || router.routes_in(table).readers(route).iter().map(|handler| self.get(*handler));
        !gates().any(Gate::is_callable) && gates().any(Gate::wants_rows)
    }

    /// Returns a reason if no event of the router can be delivered. `awaited` are events that wait for another program.
    pub(in crate::relay) fn blocked_reason(
        &self,
        router: &Router,
        awaited: &BTreeMap<EventName, String>,
    ) -> Option<String> {
        let events = router.routes_in(Table::Outbox);
        let reason = |(route, event): (usize, &EventName)| {
            let of_gates = events.readers(route).iter().map(|handler| self.get(*handler).blocked_reason());
            let why = match awaited.get(event) {
                Some(why) => why.clone(),
                None if self.is_paused(event) => "an operator paused it".to_owned(),
                None => of_gates.collect::<Option<Vec<_>>>()?.into_iter().next()?,
            };
            Some(format!("{event}: {why}"))
        };
        let handled =
            events.names().iter().enumerate().filter(|(route, _)| !events.readers(*route).is_empty());
        handled.map(reason).collect::<Option<Vec<_>>>()?.into_iter().next()
    }

    /// Requests that postponed rows become due again if their handler is callable once the postponement is stored. The
    /// handler may have recovered before that write, so the retry at its recovery could have missed the rows.
    pub(in crate::relay) fn on_mark_written(
        &self,
        WaitTarget { handler, tenant, paused_header }: &WaitTarget,
    ) {
        let mut state = self.get(*handler).state.lock();
        // The end of a header's pause makes its rows due anyway, and so does the success of a tenant that is down.
        match paused_header {
            Some(header) if state.paused_headers.contains(header) => {}
            Some(_) => state.retries.resume(),
            None if tenant.as_ref().is_some_and(|tenant| state.tenants.is_down(tenant)) => {}
            None => state.retries.request(Some(circuit_time())),
        }
    }
}
