//! Tests with another program on the other side of the broker, and with messages that we didn't choose.

use crate::{
    broker::Broker,
    foreign::{event, events, read, send},
    proxy::Proxy,
    receiving::{Service, in_any_order, numbered, publication, publish},
    running::fast,
    wait::until,
};
use fastrand::Rng;
use outbox_core::{
    Envelope, MessageId, Status,
    consume::{Positions, Source},
    publish::Publication,
    testing::{MemoryStore, TestRelay},
};
use serde_json::{Value, json};

const TRACE: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

/// Names that mean something to a broker or to the reader of messages.
const NAMES: [&str; 30] = [
    "",
    "BCC",
    "CC",
    "CE-ID",
    "Content-Type",
    "Nats-Expected-Stream",
    "Nats-Msg-Id",
    "Nats-Rollup",
    "X-Nats-Msg-Id",
    "baggage",
    "ce-tenant",
    "ce_correlationid",
    "ce_id",
    "ce_partitionkey",
    "ce_source",
    "ce_subject",
    "ce_time",
    "ce_type",
    "cloudEvents_type",
    "content-type",
    "eventType",
    "event_version",
    "headers",
    "id",
    "message-id",
    "outbox-headers",
    "type",
    "x-death",
    "x-delivery-count",
    "x-tenant-id",
];

/// Parts of texts that need care.
const PIECES: [&str; 16] = [
    "1",
    "a",
    " ",
    "\u{a0}",
    "\r\n",
    "\0",
    "%2C",
    "%0A",
    "%",
    ":",
    "/",
    "\"",
    "ü😀",
    "{}",
    "Nats-Msg-Id: 1",
    "application/cloudevents+json",
];

/// Random numbers. `OUTBOX_TEST_SEED` chooses others.
pub fn seeded() -> Rng {
    Rng::with_seed(std::env::var("OUTBOX_TEST_SEED").map_or(1, |seed| seed.parse().unwrap()))
}

fn text(random: &mut Rng) -> String {
    let pieces = if random.u8(..12) == 0 { 300 } else { random.usize(..4) };
    (0..pieces).map(|_| random.choice(PIECES).unwrap()).collect()
}

fn name(random: &mut Rng) -> String {
    if random.bool() { random.choice(NAMES).unwrap().to_owned() } else { text(random) }
}

/// Any bytes, or else these.
fn bytes_or(random: &mut Rng, text: impl FnOnce(&mut Rng) -> String) -> Vec<u8> {
    if random.u8(..4) == 0 {
        (0..random.usize(1..20)).map(|_| random.u8(..)).collect()
    } else {
        text(random).into_bytes()
    }
}

/// The headers of a message, as names and values.
pub type RawHeaders = Vec<(Vec<u8>, Vec<u8>)>;

/// A key, headers and a body, some of which make an event. No two have the same id.
pub fn any_message(random: &mut Rng) -> (Vec<u8>, RawHeaders, Vec<u8>) {
    let mut headers: RawHeaders =
        (0..random.usize(..6)).map(|_| (bytes_or(random, name), bytes_or(random, text))).collect();
    headers.retain(|(name, _)| name.len() < 256 && !name.to_ascii_lowercase().ends_with(b"type"));
    for (_, value) in headers.iter_mut().filter(|(name, _)| name.to_ascii_lowercase().ends_with(b"id")) {
        value.splice(..0, random.u64(..).to_string().into_bytes());
    }
    if random.bool() {
        headers.insert(0, ("ce-type".into(), "orders.order-numbered.v1".into()));
    }
    let body = bytes_or(random, |random| {
        match random.u8(..6) {
        0 => text(random),
        1 => "[".repeat(200) + &"]".repeat(200),
        2 => r#"{"number":1,"text":"\u0000 \ud800"}"#.to_owned(),
        3 => json!({ "specversion": "1.0", "type": "orders.order-numbered", "subject": text(random), "data": { "number": 1 } }).to_string(),
        _ => r#"{"number":1}"#.to_owned(),
    }
    });
    (bytes_or(random, text), headers, body)
}

/// Two publications send each event to one destination, in the two modes.
pub async fn the_cloud_events_sdk_reads_each_message_of_each_publication<B: Broker>(
    _: &B,
    destination: &str,
) {
    let (store, publisher) = (MemoryStore::default(), B::publisher(&B::url()));
    let event = numbered(7)
        .with_header("x-tenant-id", "7")
        .with_header("baggage", "user=a%2Cb")
        .with_correlation_id("ä 1");
    store.append_envelopes(std::slice::from_ref(&event)).unwrap();
    let structured = Publication::new("tests.structured", publisher.clone())
        .events("orders.*")
        .to(destination)
        .structured();
    let router = in_any_order().publish(publication(publisher, destination)).publish(structured);
    TestRelay::new(store, router.build().unwrap()).drain().await.assert_all_dispatched();
    let messages: [Value; 2] = read::<B>(destination, 2).await.try_into().unwrap();
    for message in messages {
        let attributes = ["id", "source", "type", "correlationid"].map(|name| message["event"][name].clone());
        assert_eq!(
            attributes,
            [&*event.message_id.to_string(), "/orders", "orders.order-numbered.v1", "ä 1"]
        );
        assert_eq!(message["data"], json!({ "number": 7 }));
        assert_eq!(
            ["x-tenant-id", "baggage"].map(|name| message["headers"][name].clone()),
            ["7", "user=a%2Cb"]
        );
    }
}

/// Those of the SDK, and those that people write without it.
pub async fn ordinary_messages_of_other_programs_are_handled<B: Broker>(_: &B, destination: &str) {
    let (mut messages, id, subject) = (events(0..4), MessageId::new(), format!("files/{}", "a".repeat(274)));
    for (message, source) in messages.iter_mut().zip(["/a", "/b"]) {
        (message["event"]["id"], message["event"]["source"]) = (json!(id), json!(source));
    }
    (messages[2]["event"]["subject"], messages[2]["event"]["traceparent"]) = (json!(subject), json!(TRACE));
    messages[3]["structured"] = json!(true);
    messages.extend_from_within(..2);
    let mut whole = event(4)["event"].take();
    (whole["data"], whole["data_base64"], whole["correlationid"]) =
        (json!({ "number": 4 }), Value::Null, Value::Null);
    messages.push(json!({ "body": format!("\u{feff}{whole}"), "headers": [["baggage", "a%2Cb"], ["x-tenant-id", "7"]] }));
    let wrapped = json!({ "schema": { "type": "string", "optional": true }, "payload": r#"{"number":5}"# });
    messages.push(json!({ "body": wrapped.to_string(), "headers": [["id", "5"], ["eventType", "orders.order-numbered"]] }));
    let latin = json!([[b"gr\xf6\xdfe", "1"], ["ce-type", "orders.order-numbered"], ["raw", [255, 0]]]);
    messages.extend([json!({ "body": r#"{"number":6}"#, "headers": latin }), event(7)]);
    send::<B>(destination, &messages).await;

    // One message has no id.
    let service = Service::default().accepting("message-without-id:*");
    let consumer = service.consumer(B::source(&B::url(), destination));
    consumer.relay(|relay| relay.with_config(fast())).run(service.until(7)).await.unwrap();
    let mut numbers = service.numbers();
    numbers.sort_unstable();
    assert_eq!((numbers, service.store.rows().len()), ((0..8).collect(), 8));
    assert_eq!(service.context(0).message_id(), id);
    assert_eq!(service.context(4).correlation_id(), None);
    let id = id.to_string();
    let headers = [
        (1, "ce_id", &*id),
        (2, "ce_subject", &subject),
        (2, "traceparent", TRACE),
        (4, "baggage", "a%2Cb"),
        (4, "x-tenant-id", "7"),
        (6, "raw", "0xff00"),
    ];
    for (number, name, value) in headers {
        assert_eq!(service.context(number).header(name), Some(value), "{name}");
    }
}

/// Each gets a row, and the event behind them is handled.
pub async fn any_bytes_end_as_an_event_or_a_dead_letter<B: Broker>(_: &B, destination: &str) {
    let mut random = seeded();
    let messages = (0..250).map(|_| any_message(&mut random));
    let messages = messages.map(|(key, mut headers, body)| {
        // NATS would obey these.
        headers.retain(|(name, value)| {
            ![name, value].iter().any(|text| text.windows(5).any(|part| part == b"Nats-"))
        });
        // RabbitMQ refuses these, and Kafka's Python client a name with NUL.
        headers.retain(|(name, _)| !name.ends_with(b"CC") && !name.contains(&0));
        json!({ "key": key, "headers": headers, "body": body })
    });
    send::<B>(destination, &[vec![event(8)], messages.collect(), vec![event(9)]].concat()).await;
    let service = Service::default().accepting("message-without-id:*");
    // A dead letter would hold up its key.
    let consumer = service.consumer(B::source(&B::url(), destination)).read_with(|message| {
        let mut event = message.event()?;
        event.ordering_key = None;
        Ok(Some(event))
    });
    // An unreadable message waits behind the dead letter of its key.
    let failed = || {
        let rows = service.store.rows();
        let dead = rows.iter().filter(|row| row.status == Status::Dead);
        let keys: Vec<_> = dead.clone().filter_map(|row| row.envelope.ordering_key.as_ref()).collect();
        let waiting =
            rows.iter().filter(|row| row.finished_at.is_none()).flat_map(|row| &row.envelope.ordering_key);
        dead.count() + waiting.filter(|key| keys.contains(key)).count()
    };
    consumer.run(until("all have ended", async || service.numbers().len() + failed() >= 252)).await.unwrap();
    let dead = failed();
    assert_eq!(service.numbers().len() + dead, 252);
    assert!((25..225).contains(&dead), "the messages are of both kinds: {dead}");
}

/// In both modes, and without an effect on the event.
pub async fn any_headers_that_a_save_accepts_arrive_unchanged<B: Broker>(_: &B, destination: &str) {
    let mut random = seeded();
    let any = |number| {
        (0..random.usize(..8))
            .fold(numbered(number), |event, _| event.with_header(name(&mut random), text(&mut random)))
    };
    let mut events: Vec<Envelope> = (0..200).map(any).collect();
    events[0] = numbered(0).with_header("long", "line\n".repeat(10_000));
    events[1] = NAMES.into_iter().fold(numbered(1), |event, name| event.with_header(name, "1"));
    let service = Service::default();
    // In rounds, because moto reads the whole queue for each message that it hands out, and would miss the client's time limit.
    for end in [50, 100, 150, 200] {
        let binary = publication(B::publisher(&B::url()), destination);
        publish(if end < 200 { binary } else { binary.structured() }, &events[end - 50..end]).await;
        service.run_until_all(B::source(&B::url(), destination), end).await;
    }
    for (event, number) in events.iter().zip(0..) {
        let cx = service.context(number);
        let mut headers = cx.headers().clone();
        headers.retain(|name, _| {
            event.headers.contains_key(name) || !["ce_source", "message-id"].contains(&&**name)
        });
        assert_eq!(headers, event.headers, "event {number}");
        assert_eq!(
            (cx.message_id(), cx.ordering_key(), cx.occurred_at()),
            (event.message_id, Some("order/1"), event.occurred_at)
        );
    }
}

/// The subscription loses its connection while the destination is replaced by a longer one.
pub async fn a_running_subscription_reads_a_replaced_destination_from_its_beginning<B: Broker>(
    broker: &B,
    destination: &str,
) {
    let proxy = Proxy::before(&B::url()).await;
    let (mut source, mut positions, mut payloads) =
        (B::source(&proxy.url, destination), Positions::new(), Vec::new());
    source.connect(&positions).await.unwrap();
    for numbers in [0..5, 5..13] {
        if numbers.start > 0 {
            proxy.cut();
            broker.delete(destination).await;
            broker.create(destination).await;
        }
        send::<B>(destination, &events(numbers.clone())).await;
        proxy.fix();
        let receive = async {
            while payloads.last() != Some(&json!({ "number": numbers.end - 1 })) {
                let Ok(received) = source.receive(100).await else {
                    drop(source.connect(&positions).await);
                    continue;
                };
                payloads.extend(
                    received.iter().map(|message| serde_json::from_slice::<Value>(&message.payload).unwrap()),
                );
                positions.extend(source.positions());
                source.acknowledge().await.unwrap();
            }
        };
        tokio::time::timeout(crate::wait::TIMEOUT, receive).await.expect("the messages arrive");
    }
    source.disconnect().await;
    assert_eq!(payloads, (0..13).map(|number| json!({ "number": number })).collect::<Vec<_>>());
}

/// A backlog of large messages arrives in parts.
pub async fn a_batch_is_limited_in_bytes<B: Broker>(_: &B, destination: &str) {
    let mut source = B::source(&B::url(), destination);
    source.connect(&Positions::new()).await.unwrap();
    send::<B>(destination, &vec![json!({ "body": "x", "times": 900_000 }); 24]).await;
    let mut left = 24;
    while left > 0 {
        let Ok(batch) = tokio::time::timeout(crate::wait::TIMEOUT, source.receive(500)).await.unwrap() else {
            // A broker can give up a consumer while a busy machine sends.
            source.connect(&source.positions()).await.unwrap();
            continue;
        };
        assert!(batch.len() <= 10, "{} messages", batch.len());
        left -= batch.len();
        source.acknowledge().await.unwrap();
        source.behind().await.unwrap();
    }
    source.disconnect().await;
}
