//! Messages that can't be read, on tables that several consumers share.

use outbox_core::{
    Envelope, EventName, HandlerError, MessageId, OutboxOperator, OutboxRow, Router, Status,
    consume::{Consumer, InboundStore, PositionChange, Received},
    publish::{Outgoing, Publisher},
    testing::{MemoryBroker, MemoryStore},
};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    conformance::unreadable, database::TestDatabase, events::OrderPlaced, for_each_database,
    running::Running, wait::until,
};
use serde_json::json;

for_each_database! { two_consumers_keep_the_order_of_unreadable_messages }

const PLACED: EventName = EventName::new("orders.order-placed", 1);
const PAYLOAD: &str = r#"{"order_id":1,"total_cents":2}"#;

#[derive(Default)]
struct Service {
    broker: MemoryBroker,
    store: MemoryStore,
}

impl Service {
    /// A consumer of the topic with its name. It reads all messages as this event, or else only `CloudEvents`.
    fn consume(&self, name: &str, event: Option<EventName>) -> Running {
        let ignore = |_: OrderPlaced| async { Ok::<_, HandlerError>(()) };
        let router = Router::builder().on("tests.ignore", ignore).build().unwrap();
        let consumer = Consumer::new(self.broker.subscribe(name, name), self.store.clone(), router);
        Running::consume(consumer.read_with(move |message| {
            event.as_ref().map_or_else(|| message.event(), |event| message.as_event(event)).map(Some)
        }))
    }

    /// Lets the consumer `refunds` store a message that it can't read, and replays the dead letter after it has stopped.
    async fn replay_a_refund(&self) {
        self.broker.publish(Outgoing::new("refunds", PLACED, PAYLOAD)).await.unwrap();
        let refunds = self.consume("refunds", None);
        until("it is dead", || async { self.has(|row| row.status == Status::Dead) }).await;
        refunds.stop().await;
        self.store.replay(self.store.rows()[0].id, "ann", None).await.unwrap();
    }

    async fn until_the_replay_is_done(&self) {
        until("the replay is done", || async { self.store.rows()[1].status == Status::Dispatched }).await;
    }

    fn has(&self, is_it: impl Fn(&OutboxRow) -> bool) -> bool {
        self.store.rows().iter().any(is_it)
    }

    fn has_an_order(&self) -> bool {
        self.has(|row| row.envelope.event_name() == PLACED)
    }
}

#[outbox_tests::test]
async fn an_unreadable_message_is_read_only_by_the_consumer_that_received_it() {
    let service = Service::default();
    service.replay_a_refund().await;
    let orders = service.consume("orders", Some(PLACED));
    service.until_the_replay_is_done().await;
    assert!(!service.has_an_order(), "the refund was read as an order");

    let refunds = service.consume("refunds", Some(PLACED));
    until("its own consumer reads it", || async { service.has_an_order() }).await;
    tokio::join!(orders.stop(), refunds.stop());
}

#[outbox_tests::test]
async fn an_unreadable_message_that_names_no_consumer_is_read_by_any() {
    let (service, stored) = (Service::default(), json!(Received::new("orders", PAYLOAD)));
    let row = Envelope::stored(MessageId::new(), "outbox.unreadable-message".into(), 1, stored.to_string());
    service.store.store_received("orders", &[row], &PositionChange::default()).await.unwrap();
    let orders = service.consume("orders", Some(PLACED));
    until("it is read", || async { service.has_an_order() }).await;
    orders.stop().await;
}

#[outbox_tests::test]
async fn a_replayed_message_whose_event_has_no_handler_is_skipped() {
    let service = Service::default();
    service.replay_a_refund().await;
    let refunds = service.consume("refunds", Some(EventName::new("payments.refund-made", 1)));
    service.until_the_replay_is_done().await;
    assert!(service.store.rows()[2].resolved_at.is_some(), "an unfinished row would wait forever");
    refunds.stop().await;
}

async fn two_consumers_keep_the_order_of_unreadable_messages(database: &TestDatabase) {
    Box::pin(unreadable::two_consumers_keep_the_order(SeaOrmStore::new(database.db.clone()))).await;
}
