//! Implements a consumer's `Source` for AMQP 1.0.

use super::{
    open::{Open, Settings},
    risks,
};
use crate::{
    broker::{Broker, Node, Product},
    connection::{Connection, Purpose},
    fault::{Fault, Kind},
};
use outbox_core::consume::{AcceptedRisks, Positions, Received, Source, SourceError};
use std::{fmt, time::Duration};

/// A subscription to a queue or to a topic; see [`Amqp::subscribe`](crate::Amqp::subscribe).
pub struct Subscription {
    broker: Broker,
    node: Node,
    settings: Settings,
    accepted: AcceptedRisks,
    open: Option<Open>,
}

impl Subscription {
    pub(crate) fn new(broker: Broker, node: Node) -> Self {
        let settings = Settings { max_sessions: 16, release_after: Duration::from_secs(20) };
        Self { broker, node, settings, accepted: AcceptedRisks::default(), open: None }
    }

    /// Sets how many Service Bus sessions this instance receives concurrently; 1 to 128, default 16. Each session needs
    /// a link.
    #[must_use]
    pub fn max_sessions(mut self, sessions: u16) -> Self {
        self.settings.max_sessions = sessions.clamp(1, 128);
        self
    }

    /// Sets how long a consumer that can't store received messages in its database holds them before releasing them to
    /// Service Bus; 1 s to 5 min, default 20 s. The consumer also receives from each Service Bus session for only half
    /// of this time. Use a third of the queue's lock duration.
    #[must_use]
    pub fn release_after(mut self, time: Duration) -> Self {
        self.settings.release_after = time.clamp(Duration::from_secs(1), Duration::from_mins(5));
        self
    }

    fn error(&self, Fault { kind, text }: Fault) -> SourceError {
        let name = &self.node.name;
        match kind {
            Kind::Missing => SourceError::rejected(format!("{name:?} doesn't exist; create it ({text})")),
            Kind::Denied => SourceError::rejected(format!(
                "check the login, and allow it to receive from {name:?} ({text})"
            )),
            Kind::NotAllowed | Kind::Forwards => SourceError::rejected(format!(
                "{name:?} can't be received from; check its name, or call `subscribe_to_topic` if it is a topic ({text})"
            )),
            Kind::ConsumerLimit => SourceError::Standby,
            Kind::Invalid => SourceError::rejected(text),
            _ => SourceError::unavailable(text),
        }
    }
}

impl Source for Subscription {
    fn name(&self) -> &str {
        &self.node.name
    }

    fn set_accepted_risks(&mut self, accepted: AcceptedRisks) {
        self.accepted = accepted;
    }

    async fn connect(&mut self, _: &Positions) -> Result<(), SourceError> {
        self.disconnect().await;
        self.broker.check_name(&self.node.name).map_err(|fault| self.error(fault))?;
        let connection = Box::pin(Connection::open(&self.broker, Purpose::Receive)).await;
        let connection = connection.map_err(|fault| self.error(fault))?;
        let mut risks = Vec::new();
        if self.broker.product == Product::RabbitMq {
            risks = risks::of_queue(&connection, &self.node).await.map_err(|fault| self.error(fault))?;
        }
        self.accepted.judge(risks.iter()).map_err(SourceError::rejected)?;
        // The end of a probe would delete such a queue.
        let probes = risks.iter().all(|risk| risk.code() != "queue-auto-delete");
        let open = Box::pin(Open::new(&self.broker, connection, &self.node, self.settings, probes)).await;
        let open = open.map_err(|fault| self.error(fault))?;
        self.open = Some(open);
        Ok(())
    }

    async fn receive(&mut self, limit: usize) -> Result<Vec<Received>, SourceError> {
        let Some(open) = &mut self.open else { return Err(SourceError::unavailable("not connected")) };
        open.receive(limit).await.map_err(|fault| self.error(fault))
    }

    async fn acknowledge(&mut self) -> Result<(), SourceError> {
        let Some(open) = &mut self.open else { return Err(SourceError::unavailable("not connected")) };
        open.acknowledge().await.map_err(|fault| self.error(fault))
    }

    async fn disconnect(&mut self) {
        if let Some(open) = self.open.take() {
            Box::pin(open.close()).await;
        }
    }

    fn keeps_order(&self) -> bool {
        self.broker.product != Product::ServiceBus || self.open.as_ref().is_none_or(Open::has_sessions)
    }

    fn knows_backlog(&self) -> bool {
        false
    }

    async fn behind(&mut self) -> Result<u64, SourceError> {
        Ok(0)
    }
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription").field("name", &self.node.name).finish_non_exhaustive()
    }
}
