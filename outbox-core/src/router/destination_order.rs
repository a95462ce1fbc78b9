//! Finds publications whose destinations don't keep the order of their events, and holds back their messages until that is known.

use super::{
    Entry, Router,
    order::{PUBLICATION_ORDER, ordered_event_types},
};
use crate::{
    handler::{Call, HandlerError},
    origin::log,
    panics::catch_async_panic,
    publish::{AnyPublication, CHECK_TIMEOUT, Order, PublishError},
    risk::{AcceptedRisks, SetupRisk},
    tuning::RISK_CHECK_TIMEOUT,
};
use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};
use tokio::time::{Instant, timeout_at};

/// The check that a publication's broker keeps the order of its events.
pub(super) struct OrderCheck {
    id: String,
    publication: Arc<dyn AnyPublication>,
    /// The destinations of each set of events that can share an ordering key. A list is empty if they are chosen for each message.
    destinations: Vec<Vec<String>>,
    has_passed: AtomicBool,
}

impl OrderCheck {
    /// Returns the risk, if there is one, or why the broker didn't report its order.
    async fn run(&self, deadline: Instant) -> Result<Option<SetupRisk>, String> {
        for destinations in &self.destinations {
            let order =
                catch_async_panic(timeout_at(deadline, self.publication.order_of(destinations))).await;
            let order =
                order.map_err(|_| "the publisher panicked")?.map_err(|_| "it didn't answer in time")?;
            let (reason, fix) = match order {
                Ok(Order::Within(places)) if places.len() > 1 => {
                    let names: Vec<_> = places.iter().map(|name| format!("{name:?}")).collect();
                    let reason = format!("the broker keeps no order between {}", names.join(", "));
                    (reason, "send them to one destination with `.to(…)`")
                }
                Ok(Order::Lost(reason)) => (reason, "if their order doesn't matter, accept this risk"),
                // A login that may only publish would otherwise never do so.
                Ok(Order::Within(_)) | Err(PublishError::Rejected(_)) => continue,
                Err(error) => return Err(error.to_string()),
            };
            let id = &self.id;
            let problem = format!(
                "consumers can get the ordered events of the publication {id} out of order, because {reason}"
            );
            return Ok(Some(SetupRisk::new(PUBLICATION_ORDER, id, problem, fix)));
        }
        self.has_passed.store(true, Relaxed);
        Ok(None)
    }

    /// Fails until the check has passed once.
    async fn ensure_passed(&self) -> Result<(), HandlerError> {
        if self.has_passed.load(Relaxed) {
            return Ok(());
        }
        match self.run(Instant::now() + CHECK_TIMEOUT).await {
            Ok(risk) => risk.map_or(Ok(()), |risk| Err(HandlerError::unavailable(risk.to_string()))),
            Err(why) => {
                Err(HandlerError::unavailable(format!("the broker's order wasn't checked yet: {why}")))
            }
        }
    }
}

impl Entry {
    /// Lets a publication of ordered events wait for its check, unless the risk is accepted.
    pub(super) fn add_order_check(&mut self, accepted: &AcceptedRisks) {
        let Some(publication) = self.publication.clone() else { return };
        let published = publication.describe().events;
        let destinations_of = |events: BTreeSet<&str>| {
            let ordered = published.iter().filter(|each| events.contains(&*each.event.name));
            Vec::from_iter(ordered.filter_map(|each| each.destination.clone()).collect::<BTreeSet<_>>())
        };
        let ordered = ordered_event_types(self, &|_| true).into_iter().filter(|events| !events.is_empty());
        let destinations: Vec<_> = ordered.map(destinations_of).collect();
        if destinations.is_empty() || self.is_accepted(PUBLICATION_ORDER, accepted) {
            return;
        }
        let id = self.name().to_owned();
        let check =
            Arc::new(OrderCheck { id, publication, destinations, has_passed: AtomicBool::new(false) });
        self.order_check = Some(check.clone());
        let run = self.run.clone();
        self.run = Arc::new(move |call: &Call| {
            let publish = run(call)?;
            if check.has_passed.load(Relaxed) {
                return Ok(publish);
            }
            let check = check.clone();
            Ok(Box::pin(async move {
                check.ensure_passed().await?;
                publish.await
            }))
        });
    }

    /// Whether this is a publication whose order hasn't passed its check yet.
    pub(crate) fn awaits_order_check(&self) -> bool {
        self.order_check.as_ref().is_some_and(|check| !check.has_passed.load(Relaxed))
    }
}

impl Router {
    /// Returns a risk for each publication that loses the order. A broker that can't be queried is left to the first message, because
    /// its outage must neither prevent a start nor delay other handlers.
    pub(crate) async fn destination_order_risks(&self) -> Vec<SetupRisk> {
        let deadline = Instant::now() + RISK_CHECK_TIMEOUT / 2;
        let mut risks = Vec::new();
        for check in self.entries.iter().flat_map(|entry| &entry.order_check) {
            match check.run(deadline).await {
                Ok(risk) => risks.extend(risk),
                Err(why) => log!(
                    debug,
                    publication = check.id,
                    why,
                    "the broker didn't report whether it keeps the order"
                ),
            }
        }
        risks
    }
}
