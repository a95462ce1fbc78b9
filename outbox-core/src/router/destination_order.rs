//! Finds publications whose destinations don't keep the order of their events.

use super::{Entry, Router, order::ordered_event_types};
use crate::{
    origin::log,
    panics::catch_async_panic,
    publish::{AnyPublication, Order},
    risk::SetupRisk,
    tuning::RISK_CHECK_TIMEOUT,
};
use std::{collections::BTreeSet, sync::Arc};
use tokio::time::{Instant, timeout_at};

/// A publication, with the destinations of those of its events that can share an ordering key.
pub(crate) struct OrderedPublication {
    id: String,
    publication: Arc<dyn AnyPublication>,
    /// Empty if a destination is chosen for each message.
    destinations: Vec<String>,
}

impl Router {
    /// Returns the publications of this process whose order has to be kept.
    pub(crate) fn ordered_publications(&self) -> Vec<OrderedPublication> {
        self.entries.iter().filter(|entry| !entry.allows_reordering).flat_map(of_entry).collect()
    }
}

fn of_entry(entry: &Entry) -> Vec<OrderedPublication> {
    let Some(publication) = &entry.publication else { return Vec::new() };
    let published = publication.describe().events;
    let of_kind = |events: BTreeSet<&str>| {
        let ordered = published.iter().filter(|each| events.contains(&*each.event.name));
        let destinations: BTreeSet<_> = ordered.filter_map(|each| each.destination.clone()).collect();
        OrderedPublication {
            id: entry.name().to_owned(),
            publication: publication.clone(),
            destinations: destinations.into_iter().collect(),
        }
    };
    ordered_event_types(entry, &|_| true)
        .into_iter()
        .filter(|events| !events.is_empty())
        .map(of_kind)
        .collect()
}

/// Returns a risk for each publication that loses the order. A broker that can't be queried is left to the next check, because its
/// outage must neither prevent a start nor fail the health. The relay reports that outage.
pub(crate) async fn order_risks(publications: &[OrderedPublication]) -> Vec<SetupRisk> {
    let deadline = Instant::now() + RISK_CHECK_TIMEOUT / 2;
    let mut risks = Vec::new();
    for OrderedPublication { id, publication, destinations } in publications {
        let order = catch_async_panic(timeout_at(deadline, publication.order_of(destinations))).await;
        let Ok(Ok(Ok(order))) = order else {
            log!(debug, publication = id, "the broker didn't report whether it keeps the order");
            continue;
        };
        let problem = match order {
            Order::Within(places) if places.len() > 1 => {
                let names: Vec<_> = places.iter().map(|name| format!("{name:?}")).collect();
                format!(
                    "the broker keeps no order between {}. Send them to one destination with `.to(…)`",
                    names.join(", ")
                )
            }
            Order::Within(_) => continue,
            Order::Lost(reason) => reason,
        };
        let text = format!(
            "consumers can get the ordered events of the publication {id} out of order, because {problem}"
        );
        risks.push(SetupRisk::new(
            "publication-order",
            id,
            text,
            "if their order doesn't matter, accept this risk",
        ));
    }
    risks
}
