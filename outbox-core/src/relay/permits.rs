//! Takes the permits of calls from the store.

use super::{
    context::RelayContext,
    rates::{Rated, RatedRoutes},
};
use crate::{
    event::EventName,
    observe::Observers,
    router::{Caller, HandlerGates},
    store::{
        Effect, EffectChange, OutboxStore, PermitRequest, Permits, Rate, STORE_TIMEOUT, StoreError,
        delivery::Table, with_time_limit,
    },
};
use std::sync::{PoisonError, atomic::Ordering::Relaxed};
use tokio::sync::oneshot::{self, error::TryRecvError};

pub(super) const TAKE_PERMITS: &str = "take permits";

impl<S: OutboxStore> RelayContext<S> {
    pub(super) async fn permits(
        &self,
        handler: &str,
        rate: Rate,
        wanted: u32,
    ) -> Result<Permits, StoreError> {
        let request = PermitRequest { handler, rate, wanted, now: self.now };
        with_time_limit(STORE_TIMEOUT, Box::pin(self.store.take_permits(&request))).await
    }

    /// Checks that the store has permits, if a handler needs them.
    pub(super) async fn check_rates(&self) -> Result<(), StoreError> {
        let Some((id, rated)) = self.rates.0.first_key_value() else { return Ok(()) };
        self.permits(id, rated.rate, 0).await.map(drop)
    }

    /// Takes out the events whose rows call a handler with a rate. In the outbox they do so only if it has no queue.
    pub(super) fn take_rated(&self, table: Table, events: &mut Vec<EventName>) -> Vec<RatedRoutes> {
        let (router, plan) = (self.router_of(table), self.plan());
        let called =
            self.rates.0.iter().filter(|(id, _)| table == Table::Deliveries || !plan.queues.contains(&***id));
        let rated = called.map(|(id, Rated { rate, .. })| {
            let own =
                events.extract_if(.., |route| router.readers(route).any(|reader| reader == &**id)).collect();
            RatedRoutes { handler: id.clone(), rate: *rate, routes: own }
        });
        rated.filter(|rated| !rated.routes.is_empty()).collect()
    }
}

impl<S: OutboxStore> Caller for RelayContext<S> {
    fn gates(&self) -> &HandlerGates {
        &self.gates
    }

    fn observers(&self) -> &Observers {
        &self.observers
    }

    async fn change_effect(&self, change: &EffectChange<'_>) -> Result<Option<Effect>, StoreError> {
        with_time_limit(STORE_TIMEOUT, self.store.change_effect(change)).await
    }

    fn put_off(&self, id: &str) {
        if let Some(rated) = self.rates.0.get(id) {
            rated.put_off.fetch_add(1, Relaxed);
        }
    }

    async fn permit(&self, id: &str, rate: Rate) -> bool {
        let Some(Rated { asking, request, .. }) = self.rates.0.get(id) else { return false };
        let asking = || asking.lock().unwrap_or_else(PoisonError::into_inner);
        let (permit, mut answer) = oneshot::channel();
        asking().push(permit);
        let _request = tokio::select! {
            biased;
            answer = &mut answer => return answer.is_ok(),
            request = request.lock() => request,
        };
        // The answer can have come at the same moment as the lock.
        if let ended @ (Ok(()) | Err(TryRecvError::Closed)) = answer.try_recv() {
            return ended.is_ok();
        }
        let calls = std::mem::take(&mut *asking());
        let permits = self.permits(id, rate, u32::try_from(calls.len()).unwrap_or(u32::MAX)).await;
        for call in
            calls.into_iter().take(self.record(TAKE_PERMITS, permits).unwrap_or_default().taken as usize)
        {
            let _ = call.send(());
        }
        answer.await.is_ok()
    }
}
