//! Queues that keep no order.

use super::brokers::aws::{SqsBroker, create_queue, fifo, sqs};
use outbox_aws::Sqs;
use outbox_tests::{
    broker::Broker,
    database::unique_name,
    log::Log,
    receiving::{Service, numbered},
};
use serde_json::json;

#[outbox_tests::test]
async fn a_consumer_warns_once_about_keyed_messages_of_a_queue_without_order() {
    let (log, _guard) = Log::start(tracing::Level::WARN);
    let (url, name) = (SqsBroker::url(), unique_name("unordered"));
    let client = sqs(&url);
    for (queue, key, accepted, warnings) in [
        (name.clone(), Some("a"), "other", 1),
        (name.clone(), None, "other", 0),
        (name.clone(), Some("a"), &*name, 0),
        (fifo(&name), Some("a"), "other", 0),
    ] {
        create_queue(&url, &queue).await;
        let address = client.get_queue_url().queue_name(&queue).send().await.unwrap().queue_url.unwrap();
        for number in 0..3 {
            let id = numbered(number).message_id.to_string();
            let mut event = json!({
                "specversion": "1.0", "id": id, "source": "/shop", "type": "orders.order-numbered", "data": { "number": number },
            });
            if let Some(key) = key {
                event["partitionkey"] = key.into();
            }
            let mut message = client.send_message().queue_url(&address).message_body(event.to_string());
            if queue != name {
                message = message.message_group_id("a").message_deduplication_id(id);
            }
            message.send().await.unwrap();
        }
        log.clear();
        let service = Service::default().accepting(&format!("unordered-queue:{accepted}"));
        service.run_until_all(Sqs::new(client.clone()).subscribe(&queue), 3).await;
        assert_eq!(
            log.text().matches(&format!("unordered-queue:{queue}")).count(),
            warnings,
            "{}",
            log.text()
        );
        client.delete_queue().queue_url(address).send().await.unwrap();
    }
}
