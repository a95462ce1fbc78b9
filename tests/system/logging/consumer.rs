use outbox_core::{
    HandlerError, Router,
    consume::{Consumer, Positions, Received, Source, SourceError},
    publish::{Outgoing, Publisher},
    testing::{MemoryBroker, MemoryStore, MemorySubscription},
};
use outbox_tests::{events::OrderPlaced, log::Log};
use std::time::Duration;
use tracing::Level;

async fn send(broker: &MemoryBroker, event: &str) {
    let mut message = Outgoing::new("orders", event.parse().unwrap(), r#"{"order_id":1,"total_cents":2}"#);
    message.attributes = [("type", event.to_owned())].into();
    broker.publish(message).await.unwrap();
}

fn router() -> Router {
    let accept = |_: OrderPlaced| async { Ok::<(), HandlerError>(()) };
    Router::builder().on("tests.accept", accept).build().unwrap()
}

#[outbox_tests::test(start_paused = true)]
async fn a_consumer_reports_each_event_that_it_does_not_handle_once() {
    let (log, _guard) = Log::start(Level::WARN);
    let broker = MemoryBroker::default();
    let (skipped, newer) = ("payments.payment-received.v1", "orders.order-placed.v9");
    for event in [skipped, newer, skipped, newer] {
        send(&broker, event).await;
    }
    let consumer = Consumer::new(broker.subscribe("mail", "orders"), MemoryStore::default(), router());
    consumer.run(tokio::time::sleep(Duration::from_secs(1))).await.unwrap();
    let text = log.text();
    let lines: Vec<_> = text.lines().filter(|line| line.contains("subscription=\"mail\"")).collect();
    assert_eq!(lines.len(), 2, "{text}");
    assert!(
        lines[0].contains(skipped) && lines[0].contains("consumer handles orders.order-placed"),
        "{text}"
    );
    assert!(lines[1].contains(newer) && lines[1].contains("doesn't read this version"), "{text}");
}

/// A subscription that another instance has at first.
struct Taken {
    source: MemorySubscription,
    is_taken: bool,
}

impl Source for Taken {
    fn name(&self) -> &str {
        self.source.name()
    }

    async fn connect(&mut self, positions: &Positions) -> Result<(), SourceError> {
        if std::mem::take(&mut self.is_taken) {
            Err(SourceError::Standby)
        } else {
            self.source.connect(positions).await
        }
    }

    async fn receive(&mut self, limit: usize) -> Result<Vec<Received>, SourceError> {
        self.source.receive(limit).await
    }

    async fn acknowledge(&mut self) -> Result<(), SourceError> {
        self.source.acknowledge().await
    }

    async fn behind(&mut self) -> Result<u64, SourceError> {
        self.source.behind().await
    }
}

#[outbox_tests::test(start_paused = true)]
async fn a_consumer_logs_whether_it_receives_or_waits() {
    let (log, _guard) = Log::start(Level::INFO);
    let source = Taken { source: MemoryBroker::default().subscribe("mail", "orders"), is_taken: true };
    let consumer = Consumer::new(source, MemoryStore::default(), router());
    consumer.run(tokio::time::sleep(Duration::from_mins(1))).await.unwrap();
    let text = log.text();
    let lines: Vec<_> = text.lines().filter(|line| line.contains("subscription=\"mail\"")).collect();
    assert_eq!(lines.len(), 2, "{text}");
    assert!(lines[0].contains("waits to take over") && lines[1].contains("receives messages"), "{text}");
}

#[outbox_tests::test]
async fn a_consumer_without_handlers_logs_a_warning() {
    let (log, _guard) = Log::start(Level::WARN);
    let source = MemoryBroker::default().subscribe("mail", "orders");
    let consumer = Consumer::new(source, MemoryStore::default(), Router::builder().build().unwrap());
    consumer.run(std::future::ready(())).await.unwrap();
    let text = log.text();
    assert!(text.contains("the consumer has no handlers"), "{text}");
}
