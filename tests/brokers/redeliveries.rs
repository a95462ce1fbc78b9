//! Messages without an id, on brokers without positions.

use super::{
    brokers::{amqp::AmqpBroker, rabbitmq::RabbitMqBroker},
    conformance::with_destination,
};
use outbox_core::{
    OutboxOperator, Status,
    consume::{Positions, Source},
};
use outbox_tests::{
    broker::Broker,
    foreign::{event, send},
    receiving::Service,
    wait::until,
};
use serde_json::{Value, json};

fn without_id(number: u32) -> Value {
    json!({ "body": json!({ "number": number }).to_string(), "headers": [["ce-type", "orders.order-numbered"]] })
}

/// Sends messages, and receives them without an acknowledgement, like a consumer that is killed after it has stored them.
async fn deliver_once<B: Broker>(destination: &str, messages: &[Value]) {
    send::<B>(destination, messages).await;
    let (mut source, mut left) = (B::source(&B::url(), destination), messages.len());
    source.connect(&Positions::new()).await.unwrap();
    while left > 0 {
        left -= source.receive(10).await.unwrap().len();
    }
    source.disconnect().await;
}

async fn a_redelivery_without_an_id_needs_consent<B: Broker>(_: &B, destination: &str) {
    let (service, source) = (Service::default(), || B::source(&B::url(), destination));
    deliver_once::<B>(destination, &[without_id(1), event(2)]).await;
    let consumer = service.start(source());
    until("both are stored", async || service.store.rows().len() == 2).await;
    service.until(2).await;
    assert_eq!(service.numbers(), [2]);
    let dead = service.store.rows().into_iter().find(|row| row.status == Status::Dead).unwrap();
    let risk = format!("message-without-id:{destination}");
    assert!(dead.last_error.unwrap().1.contains(&risk));
    service.store.replay(dead.id, "ann", Some("it wasn't handled")).await.unwrap();
    service.until(1).await;
    consumer.stop().await;

    deliver_once::<B>(destination, &[without_id(3)]).await;
    let service = service.accepting(&risk);
    let consumer = service.start(source());
    service.until(3).await;
    consumer.stop().await;
    assert_eq!(service.numbers(), [2, 1, 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rabbitmq_needs_consent_only_for_a_redelivery() {
    with_destination::<RabbitMqBroker>("redeliveries", async |broker, queue| {
        a_redelivery_without_an_id_needs_consent(broker, queue).await;
        send::<RabbitMqBroker>(queue, &[without_id(4)]).await;
        Service::default().run_until(RabbitMqBroker::source(&RabbitMqBroker::url(), queue), 4).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn amqp_needs_consent_for_a_redelivery() {
    with_destination::<AmqpBroker>("redeliveries", a_redelivery_without_an_id_needs_consent).await;
}
