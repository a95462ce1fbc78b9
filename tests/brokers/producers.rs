//! Ordinary messages of other producers, with the readers of `docs/consuming.md`.

use super::{
    brokers::{amqp::AmqpBroker, kafka::KafkaBroker, nats::NatsBroker, rabbitmq::RabbitMqBroker},
    conformance::with_destination,
};
use outbox_core::{
    Envelope, HandlerError, OutboxEvent, Router,
    consume::{Consumer, FormatError, Received},
    otel::Prometheus,
    testing::MemoryStore,
};
use outbox_tests::{broker::Broker, events::OrderNumbered, foreign::send, running::Running, wait::until};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "depot.changed", version = 1, ordering = none)]
struct Changed {
    op: Option<String>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "depot.closed", version = 1, ordering = none)]
struct Closed;

async fn accept<E>(_: E) -> Result<(), HandlerError> {
    Ok(())
}

/// Receives messages until there is a finished row for each of `expected`, and checks that its payload or its error begins with
/// that text. Returns the metrics.
async fn assert_rows<B: Broker>(
    test: &str,
    messages: &[Value],
    reader: fn(&Received) -> Result<Option<Envelope>, FormatError>,
    expected: &[&str],
) -> String {
    let (store, prometheus) = (MemoryStore::default(), Prometheus::new().unwrap());
    with_destination::<B>(&format!("producers::{test}"), async |_, destination| {
        send::<B>(destination, messages).await;
        let router = Router::builder()
            .on("depot.change", accept::<Changed>)
            .on("depot.close", accept::<Closed>)
            .on("depot.count", accept::<OrderNumbered>);
        let consumer =
            Consumer::new(B::source(&B::url(), destination), store.clone(), router.build().unwrap());
        let running = Running::consume(
            consumer.read_with(reader).relay(|relay| relay.observe(prometheus.metrics().relay())),
        );
        let finished = || store.rows().iter().filter(|row| row.finished_at.is_some()).count();
        until("all are finished", async || finished() >= expected.len()).await;
        running.stop().await;
    })
    .await;
    let found: Vec<_> = store
        .rows()
        .into_iter()
        .map(|row| row.last_error.map_or(row.envelope.payload, |(_, error)| error))
        .collect();
    let is_expected = found.iter().zip(expected).all(|(found, expected)| found.starts_with(expected));
    assert!(is_expected && found.len() == expected.len(), "{}: {found:#?}", B::NAME);
    prometheus.render()
}

fn counted<'a>(metrics: &'a str, result: &str) -> &'a str {
    let is_own = |line: &&str| {
        line.starts_with("outbox_consumer_messages_total") && line.contains(&format!("result=\"{result}\""))
    };
    metrics.lines().find(is_own).and_then(|line| line.rsplit(' ').next()).unwrap_or("none")
}

fn cloud_event(kind: &str, data: &Value, is_structured: bool) -> Value {
    let id = format!("{kind} {is_structured}");
    json!({ "event": { "specversion": "1.0", "id": id, "source": "/depot", "type": kind }, "data": data, "structured": is_structured })
}

fn change(op: &str) -> Value {
    json!({ "key": "7", "body": json!({ "schema": { "type": "struct" }, "payload": { "op": op } }).to_string() })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_row_needs_no_operator_and_fires_no_alert() {
    let messages = [change("c"), change("d"), json!({ "key": "7", "tombstone": true }), change("c")];
    let reader = |message: &Received| {
        if message.is_tombstone() {
            Ok(None)
        } else {
            message.without_schema().as_event(&Changed::NAME).map(Some)
        }
    };
    let expected = [r#"{"op":"c"}"#, r#"{"op":"d"}"#, r#"{"op":"c"}"#];
    let metrics = assert_rows::<KafkaBroker>("deleted", &messages, reader, &expected).await;
    assert_eq!(["stored", "ignored", "skipped"].map(|result| counted(&metrics, result)), ["3", "1", "0"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tombstone_is_never_an_empty_struct() {
    let relayed =
        json!([["id", "2"], ["ce_source", "/a"], ["ce_type", "depot.changed"], ["event_version", "1"]]);
    let messages = [
        json!({ "tombstone": true, "key": "plain" }),
        json!({ "tombstone": true, "key": "with source", "headers": [["ce_source", "/a"]] }),
        json!({ "tombstone": true, "headers": [["id", "1"], ["eventType", "depot.changed"]] }),
        json!({ "tombstone": true, "headers": relayed }),
        json!({ "tombstone": true }),
    ];
    let reader = |message: &Received| {
        if message.key.is_some() { message.as_event(&Changed::NAME) } else { message.event() }.map(Some)
    };
    let mut expected = ["the message has no payload"; 5];
    expected[4] = "it has no payload";
    assert_rows::<KafkaBroker>("tombstone", &messages, reader, &expected).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cloud_event_without_data_fits_optional_fields_and_unit_structs() {
    let kinds = ["depot.changed", "depot.closed", "orders.order-numbered"];
    let messages = kinds.map(|kind| [false, true].map(|mode| cloud_event(kind, &Value::Null, mode))).concat();
    let reader =
        |message: &Received| if message.is_tombstone() { Ok(None) } else { message.event().map(Some) };
    let required = "the CloudEvent has no payload (missing field `number`)";
    let expected = ["null", "null", "null", "null", required, required];
    assert_rows::<KafkaBroker>("no_data", &messages, reader, &expected).await;
    assert_rows::<NatsBroker>("no_data", &messages, reader, &expected).await;
    assert_rows::<RabbitMqBroker>("no_data", &messages, reader, &expected).await;
    assert_rows::<AmqpBroker>("no_data", &messages, reader, &expected).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cloud_event_is_renamed_and_an_envelope_as_payload_is_explained() {
    let mut messages = [false, true, true]
        .map(|mode| cloud_event("Depot.Stock.Moved", &json!({ "number": 1 }), mode))
        .to_vec();
    messages[2]["key"] = json!("as_event");
    messages.push(change("c"));
    let reader = |message: &Received| {
        let mut event =
            if message.key.is_some() { message.as_event(&OrderNumbered::NAME) } else { message.event() }?;
        event.event_type = OrderNumbered::EVENT_TYPE.into();
        Ok(Some(event))
    };
    let expected = [
        r#"{"number""#,
        r#"{"number""#,
        "the payload is a whole CloudEvent",
        "the payload includes the schema",
    ];
    assert_rows::<KafkaBroker>("renamed", &messages, reader, &expected).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn duplicates_and_events_without_a_handler_are_counted() {
    let messages = [
        ("1", "changed", "a"),
        ("1", "changed", "b"),
        ("1", "changed", "c"),
        ("2", "new", "d"),
        ("3", "changed", "e"),
    ];
    let messages = messages.map(|(id, event, op)| {
        json!({ "headers": [["id", id], ["eventType", format!("depot.{event}")]], "body": json!({ "op": op }).to_string() })
    });
    let expected = [r#"{"op":"a"}"#, r#"{"op":"d"}"#, r#"{"op":"e"}"#];
    let metrics =
        assert_rows::<KafkaBroker>("counted", &messages, |message| message.event().map(Some), &expected)
            .await;
    assert_eq!(["stored", "duplicate", "skipped"].map(|result| counted(&metrics, result)), ["2", "2", "1"]);
}
