use super::*;
use outbox_core::{
    MessageId, OutboxStore, Retention,
    consume::{Consumer, InboundStore},
    operate::{Purge, PurgeTarget},
    publish::{Outgoing, Publisher},
    testing::{MemoryBroker, MemoryStore},
};
use outbox_tests::{conformance::When, for_each_database, wait::until};

for_each_database!(a_copy_is_recognised_although_rows_are_deleted_at_once);

fn deleting() -> RelayConfig {
    RelayConfig {
        retention: Retention { dispatched: Some(Duration::ZERO), ..Retention::default() },
        ..impatient()
    }
}

/// Sends a message, and waits until its row is gone.
async fn send(
    broker: &MemoryBroker,
    store: &(impl InboundStore + Clone),
    id: MessageId,
    source: Option<&str>,
) {
    let received = async || store.positions("tests").await.unwrap().values().sum::<u64>();
    let before = received().await;
    let event = "orders.order-placed.v1";
    let mut message = Outgoing::new("orders", event.parse().unwrap(), r#"{"order_id":1,"total_cents":2}"#);
    message.attributes = [("type", event.to_owned()), ("id", id.to_string())].into();
    message.attributes.extend(source.map(|source| ("source", source.to_owned())));
    broker.publish(message).await.unwrap();
    until("it is handled", async || received().await > before && store.unfinished(1).await.unwrap() == 0)
        .await;
}

/// Five of these messages are new. A message isn't a copy if it has a known id but another source.
async fn consume(store: &(impl InboundStore + Clone), router: RouterBuilder) {
    let (broker, [a, b, c]) = (MemoryBroker::default(), [(); 3].map(|()| MessageId::new()));
    let consumer = Consumer::new(broker.subscribe("tests", "orders"), store.clone(), router.build().unwrap());
    let messages = [(a, Some("/x")), (a, Some("/y")), (b, None), (c, Some("/x")), (c, Some("/z"))];
    let copies = [(a, None), (b, Some("/x"))];
    let send_all = async {
        for (id, source) in messages.into_iter().chain(messages).chain(copies) {
            send(&broker, store, id, source).await;
        }
    };
    consumer.relay(|relay| relay.with_config(deleting())).run(send_all).await.unwrap();
}

async fn a_copy_is_recognised_although_rows_are_deleted_at_once(database: &TestDatabase) {
    let (effects, store) = (Effects::new(database).await, SeaOrmStore::new(database.db.clone()));
    consume(&store, effects.router().on("tests.effect", count)).await;
    assert_eq!([effects.count().await, database.count("outbox").await], [5, 0]);
    let own = "INSERT INTO outbox_inbox (consumer, message_id) SELECT 'own', message_id FROM outbox_inbox";
    let records = database.db.execute_unprepared(own).await.unwrap().rows_affected();
    let now = Some(chrono::Utc::now() + Duration::from_hours(1));
    let purge = Purge { target: PurgeTarget::History, older_than: Duration::ZERO, limit: 100 };
    assert_eq!((records, store.purge(&purge).when(now).await.unwrap().rows), (18, 18));
    assert_eq!(database.count("outbox_inbox WHERE consumer = 'own'").await, 18);
}

#[outbox_tests::test]
async fn the_store_in_memory_recognises_the_same_copies() {
    let (calls, called) = std::sync::mpsc::channel();
    let note = move |_: OrderPlaced| std::future::ready(calls.send(()).map_err(HandlerError::transient));
    consume(&MemoryStore::default(), Router::builder().on("tests.note", note)).await;
    assert_eq!(called.try_iter().count(), 5);
}
