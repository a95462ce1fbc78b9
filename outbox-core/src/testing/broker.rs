//! A message broker in memory.

use crate::{
    consume::{Position, Positions, Received, Source, SourceError},
    publish::{Order, Outgoing, PublishError, Publisher},
    risk::SetupRisk,
};
use parking_lot::Mutex;
use std::{collections::BTreeSet, sync::Arc};
use tokio::sync::Notify;

/// A message broker in memory, which shows what is published. Clones share the messages. It keeps their order across destinations,
/// like one stream of NATS.
///
/// ```
/// # use outbox_core as outbox_seaorm;
/// # use outbox_core::OutboxEvent;
/// # use schemars::JsonSchema;
/// # use serde::{Deserialize, Serialize};
/// # #[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema, OutboxEvent)]
/// # #[outbox(name = "orders.order-placed", version = 1, ordering = none)]
/// # struct OrderPlaced { order_id: i32 }
/// use outbox_seaorm::{Router, publish::Publication, testing::{MemoryBroker, MemoryStore, TestRelay}};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let broker = MemoryBroker::default();
/// let publication = Publication::new("broker.orders", broker.clone()).events("orders.*").to("orders");
/// let store = MemoryStore::default();
/// store.append(OrderPlaced { order_id: 7 });
///
/// TestRelay::new(store, Router::builder().publish(publication).build()?).drain().await.assert_all_dispatched();
///
/// let messages = broker.messages();
/// assert_eq!((&*messages[0].destination, &*messages[0].text()), ("orders", r#"{"order_id":7}"#));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default)]
pub struct MemoryBroker {
    state: Arc<Mutex<BrokerState>>,
    /// Notified when the state changes. It wakes subscriptions in a fixed order.
    changed: Arc<Notify>,
}

#[derive(Debug, Default)]
struct BrokerState {
    messages: Vec<Outgoing>,
    is_down: bool,
}

impl MemoryBroker {
    /// All published messages, oldest first.
    pub fn messages(&self) -> Vec<Outgoing> {
        self.state.lock().messages.clone()
    }

    /// Starts or ends a simulated outage, during which publishing and receiving fail.
    pub fn set_down(&self, is_down: bool) {
        self.state.lock().is_down = is_down;
        self.changed.notify_waiters();
    }

    /// Subscribes a [`Consumer`](crate::consume::Consumer) to a destination.
    pub fn subscribe(&self, name: &str, destination: &str) -> MemorySubscription {
        MemorySubscription {
            broker: self.clone(),
            name: name.to_owned(),
            former_name: None,
            destination: destination.to_owned(),
            next: 0,
        }
    }
}

impl Publisher for MemoryBroker {
    async fn publish(&self, message: Outgoing) -> Result<(), PublishError> {
        let mut state = self.state.lock();
        if state.is_down {
            return Err(PublishError::unavailable("the broker in memory is down"));
        }
        state.messages.push(message);
        drop(state);
        self.changed.notify_waiters();
        Ok(())
    }

    async fn check(&self, _: &[String]) -> Result<Vec<SetupRisk>, PublishError> {
        Ok(Vec::new())
    }

    async fn order_of(&self, _: &[String]) -> Result<Order, PublishError> {
        Ok(Order::KEPT)
    }
}

/// A subscription to a [`MemoryBroker`]. The consumer stores the subscription's offset with the received messages.
#[derive(Debug)]
pub struct MemorySubscription {
    broker: MemoryBroker,
    name: String,
    former_name: Option<String>,
    destination: String,
    next: u64,
}

impl MemorySubscription {
    /// Names the subscription before a rename, so that it continues where that one has stopped. Without this, it begins with the
    /// oldest message, which is refused once rows were purged. It has no effect if the new name has already been used.
    #[must_use]
    pub fn formerly(mut self, name: &str) -> Self {
        self.former_name = Some(name.to_owned());
        self
    }

    /// The messages that weren't received yet.
    fn arrived(&self, limit: usize) -> Result<Vec<Received>, SourceError> {
        let state = self.broker.state.lock();
        if state.is_down {
            return Err(SourceError::unavailable("the broker in memory is down"));
        }
        let messages = state.messages.iter().filter(|message| message.destination == self.destination);
        let messages = messages.zip(0..).skip_while(|(_, offset)| *offset < self.next).take(limit);
        Ok(messages.map(|(message, offset)| received(message, offset)).collect())
    }
}

fn received(message: &Outgoing, offset: u64) -> Received {
    let position = Some(Position { partition: message.destination.clone(), offset });
    Received { position, ..Received::from(message) }
}

impl Source for MemorySubscription {
    fn name(&self) -> &str {
        &self.name
    }

    fn former_name(&self) -> Option<&str> {
        self.former_name.as_deref()
    }

    async fn starting_over(
        &mut self,
        mut partitions: BTreeSet<String>,
    ) -> Result<BTreeSet<String>, SourceError> {
        partitions.retain(|partition| *partition == self.destination);
        Ok(partitions)
    }

    async fn connect(&mut self, positions: &Positions) -> Result<(), SourceError> {
        self.next = positions.get(&self.destination).copied().unwrap_or_default();
        self.arrived(0).map(drop)
    }

    async fn receive(&mut self, limit: usize) -> Result<Vec<Received>, SourceError> {
        loop {
            let changed = self.broker.changed.notified();
            let messages = self.arrived(limit)?;
            if !messages.is_empty() {
                self.next += messages.len() as u64;
                return Ok(messages);
            }
            changed.await;
        }
    }

    fn positions(&self) -> Positions {
        Positions::from([(self.destination.clone(), self.next)])
    }

    async fn acknowledge(&mut self) -> Result<(), SourceError> {
        Ok(())
    }

    async fn behind(&mut self) -> Result<u64, SourceError> {
        Ok(self.arrived(usize::MAX)?.len() as u64)
    }
}
