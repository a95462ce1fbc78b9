use super::brokers::{amqp::AmqpBroker, kafka::KafkaBroker, nats::NatsBroker, rabbitmq::RabbitMqBroker};
use outbox_core::{
    OutboxEvent,
    consume::{Positions, Source},
    publish::{Outgoing, Publisher},
};
use outbox_tests::{
    broker::Broker,
    conformance::publish::{assert_in_order, publish_through_outages},
    events::OrderNumbered,
    own_server::OwnServer,
    wait::{TIMEOUT, until},
};
use tokio::time::timeout;

/// Restarts a broker while relays publish a backlog. The proxy of the other tests only breaks connections; a restart also
/// loses what the broker had in memory.
async fn a_restart_loses_and_reorders_nothing<B: Broker>(name: &'static str) {
    let mut server = OwnServer::start(name);
    let url = server.url.clone();
    let broker = B::connect(&url).await;
    broker.create("restarts").await;
    broker.create("consumed").await;
    let mut source = B::source(&url, "consumed");
    source.connect(&Positions::new()).await.unwrap();
    assert_eq!(errors_before::<B>(&url, &mut source, "1").await, 0);
    source.acknowledge().await.unwrap();
    let outage = async |is_over: bool| if is_over { server.restart() } else { server.stop() };
    let events = publish_through_outages::<B>(&url, "restarts", 1, outage).await;
    assert_in_order(&events, B::connect(&url).await.receive("restarts").await);
    // A consumer pauses after each error, so it must not get one for each attempt to connect.
    let errors = errors_before::<B>(&url, &mut source, "2").await;
    assert!(errors < 4, "{errors} errors");
    source.disconnect().await;
}

/// Publishes a message, and counts the errors of a subscription until it arrives.
async fn errors_before<B: Broker>(url: &str, source: &mut B::Source, payload: &str) -> u32 {
    let (publisher, message) = (B::publisher(url), Outgoing::new("consumed", OrderNumbered::NAME, payload));
    until("it is published", async || publisher.publish(message.clone()).await.is_ok()).await;
    let mut errors = 0;
    let receive = async {
        loop {
            match source.receive(10).await {
                Ok(received) if received.iter().any(|one| *one.payload == *payload.as_bytes()) => return,
                Ok(_) => {}
                Err(_) => {
                    errors += 1;
                    drop(source.connect(&Positions::new()).await);
                }
            }
        }
    };
    timeout(TIMEOUT, receive).await.expect("the message arrives");
    errors
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_of_nats_loses_and_reorders_nothing() {
    a_restart_loses_and_reorders_nothing::<NatsBroker>("nats").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_of_rabbitmq_loses_and_reorders_nothing() {
    a_restart_loses_and_reorders_nothing::<RabbitMqBroker>("rabbitmq").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_of_kafka_loses_and_reorders_nothing() {
    a_restart_loses_and_reorders_nothing::<KafkaBroker>("kafka").await;
}

/// Artemis is killed. `OUTBOX_TEST_BACKLOG=20000` makes the backlog larger.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kill_of_artemis_loses_and_reorders_nothing() {
    a_restart_loses_and_reorders_nothing::<AmqpBroker>("artemis").await;
}
