//! Stores a request for each endpoint of an event. From then on, each endpoint has its own ordering, retries and dead
//! letters.

use crate::{Endpoints, lookups::Lookups, request};
use futures_util::future::join_all;
use outbox_core::{
    SetupRisk,
    consume::InboundStore,
    publish::{Outgoing, PublishError, Publisher},
    spi::RowWriter,
};
use std::{collections::BTreeSet, sync::Arc};

/// The approximate memory limit for the per-endpoint copies of an event that are stored concurrently.
const MAX_CHUNK_BYTES: usize = 1024 * 1024;

pub(crate) struct FanOut<S, E> {
    rows: RowWriter<S>,
    lookups: Arc<Lookups<E>>,
}

impl<S: InboundStore + Clone, E> FanOut<S, E> {
    pub(crate) fn new(store: S, lookups: Arc<Lookups<E>>) -> Self {
        Self { rows: RowWriter::new(store), lookups }
    }
}

impl<S: InboundStore + Clone, E: Endpoints> Publisher for FanOut<S, E> {
    async fn publish(&self, event: Outgoing) -> Result<(), PublishError> {
        let ids = self.lookups.call("of_event", self.lookups.endpoints.of_event(&event)).await.map_err(
            |error| {
                let text = format!("the endpoints of the event can't be found: {error}");
                if error.class().is_final() {
                    PublishError::rejected(text)
                } else {
                    PublishError::unavailable(text)
                }
            },
        )?;
        let ids = Vec::from_iter(BTreeSet::from_iter(ids));
        if ids.iter().any(|id| id.is_empty() || id.len() > 200 || id.contains('\0')) {
            return Err(PublishError::rejected(
                "the id of an endpoint must have 1 to 200 bytes, without NUL",
            ));
        }
        for ids in ids.chunks((MAX_CHUNK_BYTES / (event.payload.len() + 1024)).max(1)) {
            let stored = join_all(ids.iter().map(|id| self.rows.write(request::row(&event, id)))).await;
            stored.into_iter().collect::<Result<(), _>>()?;
        }
        Ok(())
    }

    async fn check(&self, _: &[String]) -> Result<Vec<SetupRisk>, PublishError> {
        Ok(Vec::new())
    }

    fn is_local(&self) -> bool {
        true
    }
}
