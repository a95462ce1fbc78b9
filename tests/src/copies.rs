//! A publisher that stores its messages as webhooks store their requests.

use outbox_core::{
    SetupRisk,
    consume::InboundStore,
    publish::{Outgoing, PublishError, Publisher},
    spi::RowWriter,
};

/// Copies events into other tables.
#[derive(Debug)]
pub struct Copies<S>(RowWriter<S>);

impl<S: InboundStore> Copies<S> {
    /// Copies into the tables of this store.
    pub fn new(store: S) -> Self {
        Self(RowWriter::new(store))
    }
}

impl<S: InboundStore> Publisher for Copies<S> {
    async fn publish(&self, message: Outgoing) -> Result<(), PublishError> {
        self.0.write(message).await
    }

    async fn check(&self, _: &[String]) -> Result<Vec<SetupRisk>, PublishError> {
        Ok(Vec::new())
    }

    fn is_local(&self) -> bool {
        true
    }
}
