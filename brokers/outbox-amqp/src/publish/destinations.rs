//! What the application has said about its destinations.

use crate::broker::{Broker, Node};
use std::collections::BTreeMap;

#[derive(Clone, Default)]
pub(crate) struct Destinations {
    /// Each topic with the subscriptions that must exist, and each queue with none.
    named: BTreeMap<String, Vec<String>>,
    pub(crate) accepts_loss: bool,
    /// The number of sessions into which keys are folded.
    pub(crate) sessions: Option<u16>,
    /// 0 leaves the limit to the broker.
    pub(crate) max_message_bytes: u64,
}

impl Destinations {
    pub(crate) fn add_queue(&mut self, name: &str) {
        self.named.entry(name.to_owned()).or_default();
    }

    pub(crate) fn add_topic(&mut self, name: &str, subscription: &str) {
        self.named.entry(name.to_owned()).or_default().push(subscription.to_owned());
    }

    /// `None` if the destination wasn't named. A queue has no subscriptions.
    pub(super) fn subscriptions(&self, name: &str) -> Option<&[String]> {
        self.named.get(name).map(Vec::as_slice)
    }

    pub(super) fn node(&self, broker: &Broker, name: &str) -> Node {
        match self.subscriptions(name) {
            Some([_, ..]) => broker.node(name, Some("topic")),
            None if self.accepts_loss => broker.node(name, None),
            _ => broker.queue(name),
        }
    }
}
