//! Messages of other products.

use chrono::{DateTime, Utc};
use outbox_core::{
    Envelope, EventName, MessageId,
    consume::{KnownEvents, Position, Received},
};

type Headers<'a> = &'a [(&'a str, &'a str)];

fn message(headers: Headers<'_>, payload: impl Into<Vec<u8>>) -> Received {
    let mut message = Received::new("orders", payload).published(1_700_000_000_123);
    message.key = Some("key".into());
    message.position = Some(Position { partition: "0".into(), offset: 7 });
    message.headers = headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    message
}

fn names(event: &Envelope) -> (&str, u16, &str) {
    (&event.event_type, event.event_version, &event.payload)
}

#[test]
fn cloud_events_of_any_producer_are_read_in_binary_mode() {
    for prefix in ["ce_", "ce-", "CE-", "cloudEvents_", "cloudEvents:"] {
        let attributes = [
            ("id", "A234-1234"),
            ("source", "/shop"),
            ("type", "com.example.order.placed"),
            ("time", "2026-12-17T10:11:12.123456789+01:00"),
            ("subject", "plain"),
        ];
        let headers = attributes.map(|(name, value)| (format!("{prefix}{name}"), value));
        let headers: Vec<_> = headers.iter().map(|(name, value)| (&**name, *value)).collect();
        let received = message(&headers, r#"{"total": 1.10, "id": 12345678901234567890123}"#);
        let event = received.event().unwrap();
        let payload = r#"{"total": 1.10, "id": 12345678901234567890123}"#;
        assert_eq!(names(&event), ("com.example.order.placed", 1, payload));
        assert_eq!(event.message_id, received.event().unwrap().message_id, "the id depends on source and id");
        assert_eq!(event.occurred_at.to_rfc3339(), "2026-12-17T09:11:12.123456+00:00");
        assert_eq!(event.ordering_key.as_deref(), Some("key"));
        assert_eq!((&*event.headers["ce_id"], &*event.headers["ce_source"]), ("A234-1234", "/shop"));
        assert_eq!(event.headers["ce_subject"], "plain");
    }
}

#[test]
fn cloud_events_are_read_in_structured_mode() {
    let id = MessageId::new();
    let text = format!(
        r#"{{"specversion":"1.0","id":"{id}","source":"/s","type":"orders.order-placed.v2","subject":"order/4/2",
           "partitionkey":"k","sequence":"00000000000000000012","data":{{"b":1.0,"a":2}}}}"#
    );
    let event =
        message(&[("Content-Type", "application/cloudevents+json; charset=UTF-8")], text).event().unwrap();
    assert_eq!(names(&event), ("orders.order-placed", 2, r#"{"b":1.0,"a":2}"#));
    assert_eq!((event.message_id, event.aggregate_version), (id, Some(12)));
    assert_eq!(
        (event.aggregate_type.as_deref(), event.aggregate_id.as_deref()),
        (Some("order"), Some("4/2"))
    );
    assert_eq!(event.ordering_key.as_deref(), Some("k"));

    let text = r#"{"id":"1","source":"/s","type":"a.b","data_base64":"eyJhIjoxfQ=="}"#;
    let event = message(&[("content-type", "application/cloudevents+json")], text).event().unwrap();
    assert_eq!(event.payload, r#"{"a":1}"#);
}

#[test]
fn messages_of_debezium_are_read() {
    let headers = [("id", "0c8e4a9e-3a0b-4d5e-9f33-0d8ad0e6f1a2"), ("eventType", "OrderPlaced")];
    // With and without `table.expand.json.payload`.
    for payload in [r#"{"id":1}"#, r#""{\"id\":1}""#] {
        let event = message(&headers, payload).event().unwrap();
        assert_eq!(names(&event), ("OrderPlaced", 1, r#"{"id":1}"#));
        assert_eq!(event.message_id, headers[0].1.parse().unwrap());
    }
}

/// With the configuration in `docs/debezium.md`, the columns of an outbox table are headers.
#[test]
fn the_columns_that_debezium_sends_become_the_event() {
    let cause = MessageId::new().to_string();
    let headers = [
        ("ce_id", "0c8e4a9e-3a0b-4d5e-9f33-0d8ad0e6f1a2"),
        ("ce_type", "orders.order-placed"),
        ("id", "0c8e4a9e-3a0b-4d5e-9f33-0d8ad0e6f1a2"),
        ("event_version", "2"),
        ("aggregate_type", "order"),
        ("aggregate_id", "4/2"),
        ("aggregate_version", "12"),
        ("correlation_id", ""),
        ("causation_id", &cause),
        ("headers", r#"{"tenant":"acme"}"#),
    ];
    let event = message(&headers, r#"{"id":1}"#).event().unwrap();
    assert_eq!(names(&event), ("orders.order-placed", 2, r#"{"id":1}"#));
    let aggregate = (event.aggregate_type.as_deref(), event.aggregate_id.as_deref(), event.aggregate_version);
    assert_eq!(aggregate, (Some("order"), Some("4/2"), Some(12)));
    assert_eq!((event.correlation_id, event.causation_id.map(|id| id.to_string())), (None, Some(cause)));
    assert_eq!(event.headers, [("tenant".to_owned(), "acme".to_owned())].into());
}

#[test]
fn plain_json_becomes_a_named_event_with_an_id_from_its_position() {
    let name = EventName::new("orders.order-placed", 3);
    let event = message(&[("tenant", "acme")], "{}").as_event(&name).unwrap();
    assert_eq!(names(&event), ("orders.order-placed", 3, "{}"));
    assert_eq!(event.message_id, message(&[], "{}").as_event(&name).unwrap().message_id);
    assert_eq!(
        (event.occurred_at.timestamp_millis(), &*event.headers["tenant"]),
        (1_700_000_000_123, "acme")
    );
    let mut next = message(&[], "{}");
    next.position.as_mut().unwrap().offset += 1;
    assert_ne!(event.message_id, next.as_event(&name).unwrap().message_id);
    let of_new_topic = message(&[], "{}").published(1_700_000_000_124);
    assert_ne!(event.message_id, of_new_topic.as_event(&name).unwrap().message_id);
    next.position = None;
    let ids = [&next, &next].map(|equal| equal.as_event(&name).unwrap().message_id);
    assert_ne!(ids[0], ids[1], "the second one isn't a copy");
    // Kafka's tombstones.
    assert_eq!(message(&[], "").as_event(&name).unwrap().payload, "null");
}

#[test]
fn times_that_not_every_database_can_store_are_ignored() {
    // Microseconds instead of milliseconds, which is the year 55,840, and the empty time of .NET.
    let received = message(&[("ce_type", "a.b"), ("ce_time", "0001-01-01T00:00:00Z")], "{}")
        .published(1_700_000_000_000_000);
    let raised = received.event().unwrap().occurred_at;
    assert!(raised <= Utc::now() && raised > DateTime::UNIX_EPOCH, "{raised}");
}

#[test]
fn what_cannot_be_read_is_an_error_without_the_payload() {
    let nested = "[".repeat(200) + &"]".repeat(200);
    let cases: [(Headers<'_>, &[u8], &str); 6] = [
        (&[], b"{}", "it has no attributes of a CloudEvent; read it with `Consumer::read_with`"),
        (&[("ce_type", "a.b")], b"{\"secret\"", "isn't JSON (line 1, column 9)"),
        (&[("ce_type", "a.b")], b"\xff\xfe", "isn't JSON"),
        (&[("ce_type", "a.b")], nested.as_bytes(), "nested deeper than 127 levels"),
        (&[("ce_type", "a.b.v0")], b"{}", "isn't a name of an event"),
        (&[("content-type", "application/cloudevents+json")], b"\"secret\"", "it isn't a CloudEvent in JSON"),
    ];
    for (headers, payload, expected) in cases {
        let error = message(headers, payload).event().unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("secret"), "{error}");
    }
    // Bytes that aren't text survive being stored.
    let received = message(&[], b"\xff\x00");
    let stored = serde_json::to_string(&received).unwrap();
    assert_eq!(serde_json::from_str::<Received>(&stored).unwrap(), received);
    assert!(!format!("{:?}", message(&[], "secret")).contains("secret"));
}

#[test]
fn the_schema_of_kafka_connect_is_removed_only_from_debezium_or_on_request() {
    let wrapped = r#"{"schema":{"type":"struct"},"payload":{"id":1}}"#;
    let payload = |headers| message(headers, wrapped).event().unwrap().payload;
    assert_eq!(payload(&[("ce_type", "a.b"), ("event_version", "2")]), r#"{"id":1}"#);
    assert_eq!(payload(&[("ce_type", "a.b.v1"), ("event_version", "2")]), wrapped);
    assert_eq!(*message(&[], wrapped).without_schema().payload, *br#"{"id":1}"#);
}

/// Both run while a service changes from one to the other.
#[test]
fn debezium_and_a_relay_send_the_same_event_with_any_source() {
    let id = ("ce_id", "0c8e4a9e-3a0b-4d5e-9f33-0d8ad0e6f1a2");
    let debezium = message(
        &[id, ("id", id.1), ("ce_source", "/shop"), ("ce_type", "a.b"), ("event_version", "1")],
        "{}",
    );
    let relay = message(&[id, ("ce_source", "/a"), ("ce_type", "a.b.v1")], "{}");
    let other = message(&[id, ("ce_source", "/b"), ("ce_type", "a.b"), ("event_version", "1")], "{}");
    assert_eq!(
        KnownEvents::default().without_copies(&[relay.event().unwrap(), other.event().unwrap()]).len(),
        2
    );
    for both in [[&debezium, &relay], [&relay, &debezium]] {
        assert_eq!(
            KnownEvents::default().without_copies(&both.map(|message| message.event().unwrap())).len(),
            1
        );
    }
}
