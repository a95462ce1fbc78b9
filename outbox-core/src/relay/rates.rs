//! Keeps the calls of handlers within their rates.
//!
//! A call takes its permit from the store just before it starts; without one, its row is released. That alone keeps the rate.
//! To make it rare, a relay claims only as many rows as there are permits.

use crate::{event::EventName, router::Router, store::Rate};
use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
};
use tokio::sync::oneshot;

/// The handlers with a rate.
#[derive(Debug)]
pub(crate) struct Rates(pub(super) BTreeMap<Arc<str>, Rated>);

/// Calls that want a permit at the same time share a request.
#[derive(Debug)]
pub(super) struct Rated {
    pub(super) rate: Rate,
    has_tenants: bool,
    /// Rows of tenants in trouble since the last claim.
    pub(super) put_off: AtomicU32,
    /// The calls that wait for the next request.
    pub(super) asking: Mutex<Vec<oneshot::Sender<()>>>,
    /// Held during a request.
    pub(super) request: tokio::sync::Mutex<()>,
}

/// The events of a handler with a rate, in one table.
pub(super) struct RatedRoutes {
    pub(super) handler: Arc<str>,
    pub(super) rate: Rate,
    pub(super) routes: Vec<EventName>,
}

impl Rates {
    pub(super) fn of(router: &Router) -> Self {
        let handlers = (0..router.routes().len()).flat_map(|route| router.rates(route));
        let rated = |(id, rate, has_tenants): (&str, _, _)| {
            let (put_off, asking, request) = Default::default();
            (id.into(), Rated { rate, has_tenants, put_off, asking, request })
        };
        Self(handlers.map(rated).collect())
    }

    /// If a handler has tenants, takes the number of rows that were put off since the last call.
    pub(super) fn take_put_off(&self, id: &str) -> Option<u32> {
        self.0.get(id).filter(|rated| rated.has_tenants).map(|rated| rated.put_off.swap(0, Relaxed))
    }
}
