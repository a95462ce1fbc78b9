//! Sends several messages of a key without waiting for each confirmation.
//!
//! A broker stores the messages of an idempotent producer only in the order of their sequence numbers. But a message
//! can still overtake a failed one in three ways:
//!
//! * After a rejection, the client renumbers the queued messages. `enable.gapless.guarantee` makes it stop instead.
//! * The client also renumbers them when a message times out or runs out of retries. So this producer has neither
//!   limit, and is discarded when a run takes too long.
//! * A broker accepts any sequence number from an unknown producer. So the first message of a run is confirmed before
//!   the rest are sent.
//!
//! Runs of eight or more events use this producer. After a failure, events are sent one by one for a minute.

use crate::{
    client::{Client, MESSAGE_TIMEOUT, Producer, fetch_metadata, is_unknown_partition, record},
    context::Callbacks,
};
use outbox_core::publish::Outgoing;
use parking_lot::Mutex;
use rdkafka::{
    ClientConfig,
    config::FromClientConfigAndContext,
    error::KafkaError,
    producer::{DeliveryFuture, Producer as _, PurgeConfig},
};
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, timeout_at};

const SETTINGS: [(&str, &str); 3] = [
    ("enable.gapless.guarantee", "true"),
    ("message.timeout.ms", "0"),
    ("message.send.max.retries", "2147483647"),
];

/// How long pipelining stays disabled after a failure, so that messages are sent one by one. A new producer would
/// probably fail too.
const FAILURE_COOLDOWN: Duration = Duration::from_mins(1);

pub(crate) struct InOrder {
    config: ClientConfig,
    callbacks: Callbacks,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    producer: Option<Arc<Producer>>,
    failed_at: Option<Instant>,
}

impl State {
    fn is_paused(&self) -> bool {
        self.failed_at.is_some_and(|at| at.elapsed() < FAILURE_COOLDOWN)
    }
}

impl InOrder {
    pub(crate) fn new(mut config: ClientConfig, callbacks: Callbacks) -> Self {
        for (name, value) in SETTINGS {
            config.set(name, value);
        }
        Self { config, callbacks, state: Mutex::default() }
    }

    pub(crate) fn is_available(&self) -> bool {
        !self.state.lock().is_paused()
    }

    /// Sends the messages of one ordering key in order. Returns how many messages, counted from the first, Kafka
    /// confirmed.
    pub(crate) async fn send(&self, client: &Client, messages: &[Outgoing]) -> usize {
        let (Some((first, rest)), Some(producer)) = (messages.split_first(), self.producer()) else {
            return 0;
        };
        let mut run = PipelinedSend { sender: self, producer, unconfirmed: messages.len() };
        let send = async {
            let partition = client.partition(first).await?;
            let first = std::slice::from_ref(first);
            let mut result = run.send(first, partition).await;
            if is_unknown_partition(&result) {
                fetch_metadata(&run.producer, &first[0].destination).await?;
                result = run.send(first, partition).await;
            }
            result?;
            run.send(rest, partition).await
        };
        let _ = timeout_at(Instant::now() + MESSAGE_TIMEOUT, send).await;
        messages.len() - run.unconfirmed
    }

    fn producer(&self) -> Option<Arc<Producer>> {
        let mut state = self.state.lock();
        if state.producer.is_none() && !state.is_paused() {
            let created = Producer::from_config_and_context(&self.config, self.callbacks.clone());
            state.failed_at = created.is_err().then(Instant::now);
            state.producer = created.ok().map(Arc::new);
        }
        state.producer.clone()
    }
}

/// A guard for sending one ordering key's messages without awaiting each confirmation. Dropping the guard with
/// unconfirmed messages, after an error or a cancellation, discards the Kafka producer.
struct PipelinedSend<'a> {
    sender: &'a InOrder,
    producer: Arc<Producer>,
    unconfirmed: usize,
}

impl PipelinedSend<'_> {
    fn is_current(&self, state: &State) -> bool {
        state.producer.as_ref().is_some_and(|current| Arc::ptr_eq(current, &self.producer))
    }

    async fn send(&mut self, messages: &[Outgoing], partition: Option<i32>) -> Result<(), KafkaError> {
        let mut deliveries = Vec::new();
        let enqueued = self.enqueue(messages, partition, &mut deliveries);
        for delivery in deliveries {
            delivery.await.map_err(|_| KafkaError::Canceled)?.map_err(|(error, _)| error)?;
            self.unconfirmed -= 1;
        }
        enqueued
    }

    /// Queues messages in the producer, stopping at the first that it rejects. Holds the state lock throughout, because
    /// a concurrent purge of the producer's queue would leave a gap.
    fn enqueue(
        &self,
        messages: &[Outgoing],
        partition: Option<i32>,
        deliveries: &mut Vec<DeliveryFuture>,
    ) -> Result<(), KafkaError> {
        let state = self.sender.state.lock();
        self.is_current(&state).ok_or(KafkaError::Canceled)?;
        for message in messages {
            deliveries
                .push(self.producer.send_result(record(message, partition)).map_err(|(error, _)| error)?);
        }
        Ok(())
    }
}

impl Drop for PipelinedSend<'_> {
    fn drop(&mut self) {
        let mut state = self.sender.state.lock();
        if self.unconfirmed > 0 && self.is_current(&state) {
            *state = State { producer: None, failed_at: Some(Instant::now()) };
            self.producer.purge(PurgeConfig::default().queue().inflight().non_blocking());
        }
    }
}

/// Omits the settings, because they contain passwords.
impl std::fmt::Debug for InOrder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("InOrder").field("is_available", &self.is_available()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_application_cannot_limit_the_retries_of_a_run() {
        for name in ["retries", "message.send.max.retries"] {
            let kafka = crate::Kafka::with_settings("127.0.0.1:9", &[(name, "1")]).unwrap();
            let config = &kafka.in_order.config;
            assert_eq!(
                [config.get("retries"), config.get("message.send.max.retries")],
                [None, Some("2147483647")]
            );
        }
    }
}
