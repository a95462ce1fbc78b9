//! What `outbox-amqp` does on Artemis, beyond the conformance suites.

use super::{brokers::amqp::AmqpBroker, conformance::with_destination};
use outbox_amqp::Amqp;
use outbox_core::{
    OutboxEvent, Status,
    consume::{Positions, Source, SourceError},
    publish::{Outgoing, PublishError, Publisher},
};
use outbox_tests::{
    broker::Broker,
    events::OrderNumbered,
    foreign::{event, send},
    receiving::{Service, numbered, publication, publish},
    wait::until,
};
use serde_json::{Value, json};
use std::assert_matches;

fn client() -> Amqp {
    AmqpBroker::publisher(&AmqpBroker::url())
}

fn message(destination: &str) -> Outgoing {
    Outgoing::new(destination, OrderNumbered::NAME, "1".repeat(2_000))
}

async fn problem(client: &Amqp, destination: &str) -> String {
    client.check(&[destination.to_owned()]).await.unwrap().first().map_or_default(ToString::to_string)
}

async fn on_artemis(test: &str, run: impl AsyncFnOnce(&AmqpBroker, &str)) {
    with_destination(&format!("{}::{test}", module_path!()), run).await;
}

#[tokio::test]
async fn an_address_without_a_queue_gets_no_events() {
    on_artemis("no_queue", async |broker, name| {
        broker.manage("broker", "destroyQueue", json!([name, true, false])).await.unwrap();
        let topic = format!("{name}_topic");
        broker.delete(&topic).await;
        broker.manage("broker", "createAddress", json!([topic, "MULTICAST"])).await.unwrap();
        for (client, destination) in
            [(client(), name), (client(), &topic), (client().topic(&topic, "mailer"), &topic)]
        {
            let problem = problem(&client, destination).await;
            assert!(problem.contains("doesn't exist"), "{destination}: {problem}");
        }
        assert_matches!(client().publish(message(name)).await, Err(PublishError::NoDestination(_)));
        publish(publication(client().accept_loss(), &topic), &[numbered(1)]).await;

        let (subscription, service) = (format!("{name}_mailer"), Service::default());
        broker.create_queue(&topic, &subscription, "MULTICAST").await;
        publish(publication(client().topic(&topic, &subscription), &topic), &[numbered(2)]).await;
        service.run_until(client().subscribe_to_topic(&topic, &subscription), 2).await;
        assert_eq!(service.numbers(), [2]);
        let refused = client().subscribe(&topic).connect(&Positions::new()).await;
        assert_matches!(refused, Err(SourceError::Rejected(_)));

        let only_one = json!({ "name": subscription, "routing-type": "MULTICAST", "max-consumers": 1 });
        until("the consumer has gone", async || {
            broker.manage("broker", "updateQueue", json!([only_one.to_string()])).await.is_ok()
        })
        .await;
        let (mut first, mut second) =
            [1, 2].map(|_| client().subscribe_to_topic(&topic, &subscription)).into();
        first.connect(&Positions::new()).await.unwrap();
        publish(publication(client().topic(&topic, &subscription), &topic), &[numbered(3)]).await;
        first.receive(1).await.unwrap();
        assert_matches!(second.connect(&Positions::new()).await, Err(SourceError::Standby));
        assert_eq!(problem(&client().topic(&topic, &subscription), &topic).await, "");
        broker.delete(&topic).await;
    })
    .await;
}

#[tokio::test]
async fn a_wrong_login_is_an_error_at_the_start_and_a_missing_server_is_passed() {
    on_artemis("logins", async |_, name| {
        let url = AmqpBroker::url();
        let wrong = Amqp::artemis(&url.replacen('@', "hunter@", 1)).unwrap();
        let problem = problem(&wrong, name).await;
        assert!(problem.contains("refuses the user") && !problem.contains("hunter"), "{problem}");
        assert_matches!(
            wrong.subscribe(name).connect(&Positions::new()).await,
            Err(SourceError::Rejected(_))
        );
        Amqp::artemis(&format!("amqp://127.0.0.1:1,{url}")).unwrap().publish(message(name)).await.unwrap();
    })
    .await;
}

/// Artemis gives no more credit.
#[tokio::test]
async fn a_full_queue_lets_only_its_own_events_wait() {
    on_artemis("full", async |broker, name| {
        let full = format!("{name}_full");
        let settings =
            json!({ "maxSizeBytes": 10_000, "pageSizeBytes": 1_000, "addressFullMessagePolicy": "BLOCK" });
        broker.manage("broker", "addAddressSettings", json!([full, settings.to_string()])).await.unwrap();
        broker.delete(&full).await;
        broker.create(&full).await;
        let mut stored = 0;
        let (client, refused) = loop {
            // A link keeps the credit that it has, so each message gets a new one.
            let client = client();
            let (result, other) = tokio::join!(client.publish(message(&full)), client.publish(message(name)));
            assert!(other.is_ok() && stored < 100, "{other:?} after {stored} messages");
            match result {
                Ok(()) => stored += 1,
                Err(error) => break (client, error),
            }
        };
        assert!(
            matches!(refused, PublishError::Unavailable(_)) && refused.to_string().contains("full"),
            "{refused}"
        );
        assert_eq!(broker.receive(&full).await.len(), stored);
        client.publish(message(&full)).await.unwrap();
        broker.delete(&full).await;
    })
    .await;
}

#[tokio::test]
async fn artemis_obeys_no_header_of_an_event() {
    on_artemis("headers", async |broker, name| {
        let headers =
            [("_AMQ_DUPL_ID", "same"), ("_AMQ_SCHED_DELIVERY", "4102444800000"), ("JMSXGroupSeq", "-1")];
        let event = |number| {
            headers.iter().fold(numbered(number), |event, (name, value)| event.with_header(*name, *value))
        };
        publish(publication(client(), name), &[event(1), event(2)]).await;
        assert_eq!(broker.count(name).await, 2);
        let service = Service::default();
        service.run_until(client().subscribe(name), 2).await;
        assert!(headers.iter().all(|(name, value)| service.context(1).header(name) == Some(value)));
    })
    .await;
}

/// A message whose section has this code and this encoded value.
fn section(code: u8, value: &[u8]) -> Vec<u8> {
    [&[0x00, 0x53, code], value].concat()
}

#[tokio::test]
async fn any_body_ends_as_an_event_or_a_dead_letter() {
    on_artemis("bodies", async |broker, name| {
        let text = |text: &str| [&[0xa1, u8::try_from(text.len()).unwrap()], text.as_bytes()].concat();
        let typed = [text("cloudEvents_type"), text("orders.order-numbered")].concat();
        let typed = section(0x74, &[&[0xc1, u8::try_from(typed.len()).unwrap() + 1, 2], &*typed].concat());
        let data = |part: &str| section(0x75, &[&[0xa0], &text(part)[1..]].concat());
        // A list in a list, 50,000 times.
        let nested = (1..=50_000_u32)
            .rev()
            .flat_map(|depth| [&[0xd0], &(depth * 9 - 4).to_be_bytes()[..], &[0, 0, 0, 1]].concat());
        let nested: Vec<u8> = nested.chain([0x40]).collect();
        let footer_size = u32::try_from(nested.len() + 5).unwrap().to_be_bytes();
        let bodies = [
            section(0x77, &text(r#"{"number":1}"#)),
            [data(r#"{"number""#), data(":2}")].concat(),
            section(0x77, &nested),
            section(0x76, &[0xc0, 2, 1, 0x41]),
            // A footer whose value isn't UTF-8, and one that is nested too deeply for the client.
            [data(r#"{"number":4}"#), section(0x78, &[0xc1, 7, 2, 0xa3, 1, b'a', 0xa1, 1, 0xff])].concat(),
            [
                data(r#"{"number":5}"#),
                section(0x78, &[&[0xd1], &footer_size[..], &[0, 0, 0, 2, 0x44], &nested].concat()),
            ]
            .concat(),
        ];
        // An array of maps, which RabbitMQ adds to a message that it moves to another queue.
        let deaths = section(0x72, &[0xc1, 10, 2, 0xa3, 1, b'x', 0xe0, 4, 1, 0xc1, 1, 0]);
        let moved = json!({ "encoded": ([deaths, typed.clone(), data(r#"{"number":6}"#)].concat()) });
        let messages: Vec<Value> =
            bodies.iter().map(|body| json!({ "encoded": ([&*typed, body].concat()) })).collect();
        send::<AmqpBroker>(name, &[messages, vec![moved, event(3)]].concat()).await;
        let service = Service::default().accepting("message-without-id:*");
        service.consumer(client().subscribe(name)).run(service.until(3)).await.unwrap();
        let mut numbers = service.numbers();
        numbers.sort_unstable();
        let dead: Vec<_> =
            service.store.rows().into_iter().filter(|row| row.status == Status::Dead).collect();
        assert_eq!((numbers, dead.len()), (vec![1, 2, 3, 4, 5, 6], 2));
        until("the broker has none of them", async || broker.count(name).await == 0).await;
    })
    .await;
}

#[tokio::test]
async fn a_publisher_keeps_a_limited_number_of_links() {
    on_artemis("links", async |broker, name| {
        let (client, address) = (client(), format!("{name}_many"));
        broker.delete(&address).await;
        for number in 0..50 {
            broker.create_queue(&address, &format!("{address}_{number}"), "ANYCAST").await;
            client.publish(message(&format!("{address}::{address}_{number}"))).await.unwrap();
        }
        until("it has closed the oldest ones", async || {
            let links = broker.manage("broker", "listProducersInfoAsJSON", json!([])).await.unwrap();
            let links: Vec<Value> = serde_json::from_str(links.as_str().unwrap()).unwrap();
            links
                .iter()
                .filter(|link| link["destination"].as_str().is_some_and(|to| to.starts_with(&address)))
                .count()
                == 48
        })
        .await;
        broker.delete(&address).await;
    })
    .await;
}
