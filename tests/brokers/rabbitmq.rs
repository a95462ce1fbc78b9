use super::brokers::rabbitmq::RabbitMqBroker;
use lapin::{
    ExchangeKind,
    options::{
        ExchangeDeclareOptions, ExchangeDeleteOptions, QueueBindOptions, QueueDeclareOptions,
        QueueDeleteOptions,
    },
    types::{AMQPValue, FieldTable},
};
use outbox_amqp::Amqp;
use outbox_core::{
    OutboxEvent,
    consume::{Positions, Source, SourceError},
    publish::{Outgoing, PublishError, Publisher},
};
use outbox_rabbitmq::RabbitMq;
use outbox_tests::{
    broker::Broker,
    database::unique_name,
    events::{OrderNumbered, OrderPlaced},
    foreign::{events, send, send_with},
    own_server::OwnServer,
    receiving::Service,
    wait::until,
};
use serde_json::{Value, json};
use std::assert_matches;

async fn exchange(test: &str, arguments: &[(&str, AMQPValue)]) -> (RabbitMqBroker, String) {
    let (broker, exchange) = (RabbitMqBroker::connect(&RabbitMqBroker::url()).await, unique_name(test));
    broker.delete(&exchange).await;
    broker.create_with(&exchange, arguments).await;
    (broker, exchange)
}

async fn publish(exchange: &str) -> Result<(), PublishError> {
    let rabbitmq = RabbitMq::new(&RabbitMqBroker::url()).unwrap();
    rabbitmq.publish(Outgoing::new(exchange, OrderNumbered::NAME, "1")).await
}

#[tokio::test]
async fn a_consumer_creates_its_queue_only_on_request() {
    let (broker, exchange) = exchange("publish::rabbitmq::declared", &[]).await;
    let (rabbitmq, queue) = (RabbitMq::new(&RabbitMqBroker::url()).unwrap(), format!("{exchange}-mailer"));
    let error = rabbitmq.subscribe(&queue).connect(&Positions::new()).await.unwrap_err();
    assert_matches!(error, SourceError::Rejected(_));
    let mut source = rabbitmq.subscribe(&queue).declare(&exchange);
    source.connect(&Positions::new()).await.unwrap();
    publish(&exchange).await.unwrap();
    assert_eq!(source.receive(10).await.unwrap().len(), 1);
    source.disconnect().await;
    broker.delete(&queue).await;
}

#[tokio::test]
async fn an_event_waits_until_a_queue_is_bound_for_it() {
    let (broker, exchange) = exchange("publish::rabbitmq::unbound", &[]).await;
    let options = QueueDeleteOptions::default();
    broker.channel().await.queue_delete(exchange.as_str().into(), options).await.unwrap();
    let error = publish(&exchange).await.unwrap_err();
    let text = error.to_string();
    assert!(matches!(error, PublishError::NoDestination(_)), "{text}");
    assert!(text.contains("no queue is bound") && text.contains("orders.order-numbered"), "{text}");
}

/// The server returns some messages and stores others, all at the same time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_events_without_a_queue_are_returned() {
    let (broker, exchange) = exchange("publish::rabbitmq::half_bound", &[]).await;
    let (channel, name) = (broker.channel().await, exchange.as_str());
    channel.queue_unbind(name.into(), name.into(), "#".into(), FieldTable::default()).await.unwrap();
    let (options, arguments) = (QueueBindOptions::default(), FieldTable::default());
    let bound = OrderNumbered::EVENT_TYPE.into();
    channel.queue_bind(name.into(), name.into(), bound, options, arguments).await.unwrap();
    let rabbitmq = RabbitMq::new(&RabbitMqBroker::url()).unwrap();
    let publish = |event| {
        let (rabbitmq, message) = (rabbitmq.clone(), Outgoing::new(name, event, "1"));
        tokio::spawn(async move { rabbitmq.publish(message).await })
    };
    let publish = |_| (publish(OrderNumbered::NAME), publish(OrderPlaced::NAME));
    for (numbered, placed) in (0..1_000).map(publish).collect::<Vec<_>>() {
        numbered.await.unwrap().unwrap();
        let error = placed.await.unwrap().unwrap_err();
        assert_matches!(error, PublishError::NoDestination(_));
    }
}

#[tokio::test]
async fn an_event_waits_while_a_queue_is_full() {
    let arguments = [
        ("x-max-length", AMQPValue::LongInt(3)),
        ("x-overflow", AMQPValue::LongString("reject-publish".into())),
    ];
    let (_, exchange) = exchange("publish::rabbitmq::full", &arguments).await;
    let mut accepted = 0;
    let error = loop {
        match publish(&exchange).await {
            Ok(()) if accepted < 50 => accepted += 1,
            result => break result.unwrap_err(),
        }
    };
    assert!(accepted >= 3 && matches!(error, PublishError::Unavailable(_)), "{accepted}: {error}");
}

/// A queue that nobody reads would swallow them.
#[tokio::test]
async fn events_of_a_new_exchange_wait_for_its_first_consumer() {
    let broker = RabbitMqBroker::connect(&RabbitMqBroker::url()).await;
    let exchange = unique_name("publish::rabbitmq::first");
    let queue = format!("{exchange}-mailer");
    for left_over in [&exchange, &queue] {
        broker.delete(left_over).await;
    }
    let rabbitmq = RabbitMq::new(&RabbitMqBroker::url()).unwrap().declare();
    assert_eq!(rabbitmq.check(std::slice::from_ref(&exchange)).await.unwrap(), []);
    let error = publish(&exchange).await.unwrap_err();
    assert_matches!(error, PublishError::NoDestination(_));

    let mut source = rabbitmq.subscribe(&queue).declare(&exchange);
    source.connect(&Positions::new()).await.unwrap();
    publish(&exchange).await.unwrap();
    assert_eq!(source.receive(10).await.unwrap().len(), 1);
    source.disconnect().await;
}

#[tokio::test]
async fn nothing_is_declared_over_an_exchange_or_queue_with_other_arguments() {
    let (broker, name) = exchange("publish::rabbitmq::classic", &[]).await;
    let channel = broker.channel().await;
    let rabbitmq = RabbitMq::new(&RabbitMqBroker::url()).unwrap().declare();

    channel.queue_delete(name.as_str().into(), QueueDeleteOptions::default()).await.unwrap();
    let durable = QueueDeclareOptions { durable: true, ..Default::default() };
    channel.queue_declare(name.as_str().into(), durable, FieldTable::default()).await.unwrap();
    let error = rabbitmq.subscribe(&name).declare(&name).connect(&Positions::new()).await.unwrap_err();
    assert!(error.to_string().contains("x-queue-type"), "{error}");

    channel.exchange_delete(name.as_str().into(), ExchangeDeleteOptions::default()).await.unwrap();
    let (kind, options) = (ExchangeKind::Fanout, ExchangeDeclareOptions::default());
    channel.exchange_declare(name.as_str().into(), kind, options, FieldTable::default()).await.unwrap();
    let problems = rabbitmq.check(std::slice::from_ref(&name)).await.unwrap();
    assert!(problems[0].problem().contains("inequivalent arg"), "{problems:?}");
    broker.delete(&name).await;
}

/// Each exchange has its own channel, and a server allows a limited number of them.
#[tokio::test]
async fn the_number_of_exchanges_is_not_limited() {
    let (url, name) = (RabbitMqBroker::url(), unique_name("publish::rabbitmq::exchanges"));
    let broker = RabbitMqBroker::connect(&url).await;
    let channel = broker.channel().await;
    let rabbitmq = RabbitMq::new(&format!("{url}?channel_max=20")).unwrap();
    for number in 0..40 {
        let exchange = format!("{name}_{number}");
        let (options, arguments) = (ExchangeDeclareOptions::default(), FieldTable::default());
        let created =
            channel.exchange_declare(exchange.as_str().into(), ExchangeKind::Topic, options, arguments);
        created.await.unwrap();
        let error = rabbitmq.publish(Outgoing::new(&*exchange, OrderNumbered::NAME, "1")).await.unwrap_err();
        // So the server has answered.
        assert!(error.to_string().contains("no queue is bound"), "exchange {number}: {error}");
        let options = ExchangeDeleteOptions::default();
        channel.exchange_delete(exchange.as_str().into(), options).await.unwrap();
    }
}

#[tokio::test]
async fn wrong_addresses_and_logins_are_errors_that_show_no_password() {
    let server = RabbitMqBroker::url().rsplit_once('@').unwrap().1.to_owned();
    for (url, expected) in [
        ("amqp://ann:secret@127.0.0.1:9", "can't connect to RabbitMQ at 127.0.0.1:9"),
        (&*format!("amqp://ann:secret@{server}"), "ACCESS_REFUSED"),
        ("ann:secret@127.0.0.1", "amqp://user:password@"),
        ("amqp://ann:secret@127.0.0.1:port", "amqp://user:password@"),
    ] {
        let checked = async { RabbitMq::new(url)?.check(&["tests".into()]).await };
        let error = checked.await.unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("secret"), "{error}");
    }
}

/// All messages have the same routing key, so they share a channel.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_headers_exchange_confirms_only_events_that_have_a_queue() {
    let (broker, name) = exchange("publish::rabbitmq::headers", &[]).await;
    let (channel, name) = (broker.channel().await, name.as_str());
    channel.exchange_delete(name.into(), ExchangeDeleteOptions::default()).await.unwrap();
    let (options, mut binding) = (ExchangeDeclareOptions::default(), FieldTable::default());
    channel.exchange_declare(name.into(), ExchangeKind::Headers, options, binding.clone()).await.unwrap();
    binding.insert("bound".into(), AMQPValue::LongString("true".into()));
    channel
        .queue_bind(name.into(), name.into(), "".into(), QueueBindOptions::default(), binding)
        .await
        .unwrap();
    let rabbitmq = RabbitMq::new(&RabbitMqBroker::url()).unwrap();
    let sender = |_| {
        let (rabbitmq, name) = (rabbitmq.clone(), name.to_owned());
        tokio::spawn(async move {
            for is_bound in [true, false].repeat(30) {
                let mut message = Outgoing::new(&*name, OrderNumbered::NAME, "1");
                message.headers.insert("bound".into(), is_bound.to_string());
                assert_eq!(rabbitmq.publish(message).await.is_ok(), is_bound);
            }
        })
    };
    for sending in (0..200).map(sender).collect::<Vec<_>>() {
        sending.await.unwrap();
    }
    broker.delete(name).await;
}

/// Creates a queue. `settings` has its arguments, and can have `durable` and `auto_delete`.
async fn create_queue(broker: &RabbitMqBroker, queue: &str, settings: &Value) {
    let mut options = QueueDeclareOptions { durable: true, ..Default::default() };
    let mut arguments = FieldTable::default();
    for (name, value) in settings.as_object().unwrap() {
        options.durable &= name != "durable";
        options.auto_delete |= name == "auto_delete";
        let (number, text) = (value.as_i64().map(AMQPValue::LongLongInt), value.as_str());
        let value = number.or(text.map(|text| AMQPValue::LongString(text.into())));
        arguments.insert(name.as_str().into(), value.unwrap_or(AMQPValue::Boolean(true)));
    }
    broker.delete(queue).await;
    broker.channel().await.queue_declare(queue.into(), options, arguments).await.unwrap();
}

/// Asserts that a consumer with exactly these risks accepted starts, and that it needs each of them.
async fn has_risks<C: Source>(codes: &[&str], queue: &str, source: impl Fn() -> C, create: impl AsyncFn()) {
    let risks: Vec<_> = codes.iter().map(|code| format!("{code}:{queue}")).collect();
    let start = async |accepted: &[String]| {
        create().await;
        let service = Service::default().accepting(&accepted.join(","));
        let rabbitmq = RabbitMq::new(&RabbitMqBroker::url()).unwrap();
        // A consumer of a stream gets only the messages that arrive after it has connected.
        let is_receiving = async || {
            let event = outbox_core::EventName::stored(queue.to_owned(), 1);
            drop(rabbitmq.publish(Outgoing::new("", event, "1")).await);
            !service.store.rows().is_empty()
        };
        service.consumer(source()).run(until("a message is stored", is_receiving)).await
    };
    for missing in &risks {
        let others: Vec<_> = risks.iter().filter(|risk| *risk != missing).cloned().collect();
        let error = start(&others).await.expect_err(missing).to_string();
        assert!(error.ends_with(&format!("\nOUTBOX_ACCEPT_RISKS={missing}")), "{missing}: {error}");
    }
    start(&risks).await.unwrap();
}

/// On RabbitMQ 4, this also covers `outbox-amqp`.
#[tokio::test]
async fn a_queue_that_loses_messages_is_refused_unless_each_risk_is_accepted() {
    let (broker, name) = exchange("publish::rabbitmq::settings", &[]).await;
    let (url, is_old) = (RabbitMqBroker::url(), RabbitMqBroker::version().await.starts_with("3."));
    let by_version = |old: &'static [&'static str], new| if is_old { old } else { new };
    let limited = |limit: i32| json!({ "x-queue-type": "quorum", "x-delivery-limit": limit });
    let cases = [
        (limited(-1), by_version(&["queue-delivery-limit"], &[])),
        (limited(9_999), &["queue-delivery-limit"]),
        (limited(10_000), &[]),
        (json!({ "x-queue-type": "quorum", "x-delivery-limit": 20, "x-dead-letter-exchange": "dead" }), &[]),
        (json!({ "x-queue-type": "stream", "x-max-length-bytes": 9_999_999 }), &["queue-stream"]),
        (json!({ "auto_delete": true }), &["queue-auto-delete"]),
        (json!({ "durable": false }), &["queue-transient"]),
        (json!({ "x-expires": 600_000, "x-message-ttl": 600_000 }), &["queue-expires", "queue-message-ttl"]),
        (
            json!({ "x-queue-type": "quorum", "x-delivery-limit": 10_000, "x-max-length": 9 }),
            &["queue-max-length"],
        ),
        (json!({ "x-max-length-bytes": 9_999, "x-max-priority": 3 }), &["queue-max-length"]),
        (json!({ "x-max-length": 9, "x-overflow": "reject-publish" }), &[]),
        (json!({ "x-message-ttl": 600_000, "x-dead-letter-exchange": "dead" }), &[]),
        (
            json!({ "x-queue-type": "quorum", "x-single-active-consumer": true }),
            by_version(&[], &["queue-default-limit"]),
        ),
    ];
    for (settings, codes) in cases {
        eprintln!("{settings}");
        let create = async || create_queue(&broker, &name, &settings).await;
        if !is_old {
            has_risks(codes, &name, || Amqp::rabbitmq(&url).unwrap().subscribe(&name), create).await;
        }
        has_risks(codes, &name, || RabbitMqBroker::source(&url, &name), create).await;
    }
    // The server cuts off its answers about this queue, so its settings can't be read.
    let long = format!("{name:_<170}");
    for (settings, codes) in [
        (
            json!({ "x-queue-type": "stream" }),
            by_version(&["queue-stream"], &["queue-stream", "queue-unchecked"]),
        ),
        (json!({}), by_version(&[], &["queue-unchecked"])),
    ] {
        let create = async || create_queue(&broker, &long, &settings).await;
        has_risks(codes, &long, || RabbitMqBroker::source(&url, &long), create).await;
    }
}

#[tokio::test]
async fn properties_and_headers_of_all_types_arrive_as_text() {
    let (_, name) = exchange("publish::rabbitmq::properties", &[]).await;
    let mut messages = events(0..2);
    messages[0]["properties"] = json!({ "correlation_id": "talk", "type": "Numbered", "app_id": "shop" });
    messages[0]["values"] = json!({ "number": 7, "none": null, "table": { "list": [true, "a"] } });
    messages[1]["properties"] = json!({ "correlation_id": [255, 1] });
    send::<RabbitMqBroker>(&name, &messages).await;
    let service = Service::default();
    service.run_until(RabbitMqBroker::source(&RabbitMqBroker::url(), &name), 1).await;
    let (first, second) = (service.context(0), service.context(1));
    let headers = ["type", "app-id", "number", "none", "table"].map(|name| first.header(name).unwrap());
    assert_eq!(headers, ["Numbered", "shop", "7", "", r#"{"list":[true,"a"]}"#]);
    assert_eq!([first.correlation_id(), second.correlation_id()], [Some("talk"), Some("0xff01")]);
}

#[tokio::test]
async fn the_next_address_is_used_when_a_server_is_down() {
    let (_, name) = exchange("publish::rabbitmq::addresses", &[]).await;
    let down = outbox_tests::proxy::Proxy::before(&RabbitMqBroker::url()).await;
    down.cut();
    let urls = format!("{}, {}", down.url, RabbitMqBroker::url());
    RabbitMqBroker::publisher(&urls).publish(Outgoing::new(&*name, OrderNumbered::NAME, "1")).await.unwrap();
    let mut source = RabbitMqBroker::source(&urls, &name);
    source.connect(&Positions::new()).await.unwrap();
    assert_eq!(source.receive(10).await.unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_starts_during_a_disk_alarm() {
    let mut server = OwnServer::start("rabbitmq");
    let url = server.url.clone();
    RabbitMqBroker::connect(&url).await.create("alarm").await;
    send_with::<RabbitMqBroker>(&url, "alarm", &events(0..5), json!({})).await;
    server.stop();
    server.set("OWN_SETTINGS", "disk_free_limit.absolute = 1000000GB");
    server.restart();
    let rabbitmq = RabbitMq::new(&url).unwrap();
    until("the alarm blocks publishers", async || {
        let publish = rabbitmq.publish(Outgoing::new("amq.topic", OrderNumbered::NAME, "1"));
        let answer = tokio::time::timeout(std::time::Duration::from_secs(1), publish).await;
        matches!(answer, Ok(Err(error)) if error.to_string().contains("nearly full"))
    })
    .await;
    let service = Service::default();
    service.run_until(rabbitmq.subscribe("alarm"), 4).await;
    assert_eq!(service.numbers(), [0, 1, 2, 3, 4]);
}

/// Otherwise a deploy would succeed, and receiving would stop when the old instance ends.
#[tokio::test]
async fn a_queue_is_refused_while_another_instance_receives() {
    let (_, queue) =
        exchange("publish::rabbitmq::standby", &[("x-delivery-limit", AMQPValue::LongInt(20))]).await;
    let source = || RabbitMqBroker::source(&RabbitMqBroker::url(), &queue);
    let service = Service::default().accepting("queue-delivery-limit:*");
    let active = service.start(source());
    send::<RabbitMqBroker>(&queue, &events(1..2)).await;
    service.until(1).await;
    let error = source().connect(&Positions::new()).await.unwrap_err();
    assert_matches!(error, SourceError::Rejected(_));
    active.stop().await;
}

#[tokio::test]
async fn an_instance_on_standby_checks_its_queue_again_only_when_it_takes_over() {
    let (broker, queue) = exchange("publish::rabbitmq::takeover", &[]).await;
    let [mut active, mut standby] = [(); 2].map(|()| RabbitMqBroker::source(&RabbitMqBroker::url(), &queue));
    active.connect(&Positions::new()).await.unwrap();
    assert_matches!(standby.connect(&Positions::new()).await, Err(SourceError::Standby));

    // The new queue has no consumer, but the active instance still holds the lock.
    broker.delete(&queue).await;
    broker.create_with(&queue, &[("x-delivery-limit", AMQPValue::LongInt(20))]).await;
    assert_matches!(standby.connect(&Positions::new()).await, Err(SourceError::Standby));
    active.disconnect().await;
    let error = loop {
        match standby.connect(&Positions::new()).await.unwrap_err() {
            SourceError::Standby => {}
            error => break error.to_string(),
        }
    };
    assert!(error.contains("`x-delivery-limit`"), "{error}");
}
