//! Subscriptions that get another name.

use crate::harness::Mongo;
use outbox_conformance::{
    events::{OrderPlaced, placed},
    wait::until,
};
use outbox_core::{
    HandlerError, OutboxEvent, OutboxStore,
    consume::InboundStore,
    operate::{Purge, PurgeTarget},
    publish::{Outgoing, Publisher},
    testing::MemoryBroker,
};
use outbox_mongodb::{StartError, StartOptions};
use std::time::Duration;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renamed_subscription_needs_its_former_name_after_a_purge() {
    let (mongo, broker) = (Mongo::new().await, MemoryBroker::default());
    let mut message = Outgoing::new("orders", OrderPlaced::NAME, placed(1).payload);
    message.attributes.insert("type", OrderPlaced::NAME.to_string());
    broker.publish(message).await.unwrap();
    let start = async |source| {
        let ignore = async |_: OrderPlaced| Ok::<_, HandlerError>(());
        let options = StartOptions::new().router(|router| router.discover_only([]).on("mail.send", ignore));
        options.consume(source, ["mail.send"]).start(&mongo.store).await
    };
    let (old, received) = (start(broker.subscribe("old", "orders")).await.unwrap(), mongo.store.received());
    let purge = Purge { target: PurgeTarget::Dispatched, older_than: Duration::ZERO, limit: 9 };
    until("the row is purged", async || received.purge(&purge).await.unwrap().rows == 1).await;
    old.shutdown().await.unwrap();

    let new = || broker.subscribe("new", "orders");
    let refused = start(new()).await.map(drop);
    assert!(matches!(refused, Err(StartError::Risks(_))), "{refused:?}");
    start(new().formerly("old")).await.unwrap().shutdown().await.unwrap();
    assert_eq!(received.positions("new").await.unwrap()["orders"], 1);
    mongo.drop().await;
}
