use outbox_core::{
    DecodeError, Envelope, EventBuffer, EventDescriptor, EventError, MessageId, OrderingPolicy, OutboxEvent,
    registered_events,
    spi::{
        MAX_AGGREGATE_ID_BYTES, MAX_CORRELATION_ID_BYTES, MAX_HEADERS_BYTES, MAX_ORDERING_KEY_BYTES,
        MAX_PAYLOAD_BYTES,
    },
};
use outbox_tests::events::{CustomerMoved, NoteTaken, OrderNumbered, OrderPlaced};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{assert_matches, collections::BTreeMap, fmt::Debug};

/// An event whose written and readable schemas differ.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "event-tests.address-changed", version = 3, ordering = none)]
#[serde(rename_all = "camelCase")]
struct AddressChanged {
    street_name: String,
    #[serde(default)]
    post_code: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    moved_in: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "event-tests.payment-changed", version = 1, ordering = none)]
#[serde(rename_all = "kebab-case")]
enum PaymentChanged {
    Cancelled,
    PaidInFull(i64),
    #[serde(rename_all = "camelCase")]
    PaidInPart {
        paid_cents: i64,
        left_cents: i64,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "event-tests.pair-made", version = 1, ordering = none)]
struct PairMade(u8, String);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "event-tests.name-given", version = 1, ordering = none)]
struct NameGiven(String);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "event-tests.day-ended", version = 65535, ordering = none)]
struct DayEnded;

/// Numbers at the limits of JSON libraries.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "event-tests.values-measured", version = 1, ordering = none)]
struct ValuesMeasured {
    unsigned: u64,
    signed: i64,
    wide: i128,
    real: f64,
}

/// JSON keys must be strings, so serde can't serialize it unless the map is empty.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "event-tests.grid-filled", version = 1, ordering = none)]
struct GridFilled {
    cells: BTreeMap<(String, String), i32>,
}

fn descriptor<E: OutboxEvent>() -> &'static EventDescriptor {
    let events = registered_events();
    let found = events.into_iter().find(|event| event.event_name() == E::NAME);
    found.unwrap_or_else(|| panic!("{} is not registered", E::NAME))
}

/// Serializes an event as a save does, compares the JSON, and reads it back as a relay does.
#[track_caller]
fn round_trip<E: OutboxEvent + Debug + PartialEq>(event: &E, json: &str) {
    let envelope = Envelope::new(event).unwrap();
    assert_eq!(envelope.payload, json);
    assert_eq!((&*envelope.event_type, envelope.event_version), (E::EVENT_TYPE, E::EVENT_VERSION));
    assert_eq!(E::decode(envelope.event_version, &envelope.payload).as_ref(), Ok(event));
}

#[test]
fn the_derive_sets_name_and_version() {
    assert_eq!(AddressChanged::EVENT_TYPE, "event-tests.address-changed");
    assert_eq!(AddressChanged::EVENT_VERSION, 3);
    assert_eq!(AddressChanged::NAME, "event-tests.address-changed.v3");
    assert_eq!(DayEnded::NAME, "event-tests.day-ended.v65535");
}

#[test]
fn events_are_ordered_by_aggregate_by_default() {
    let orderings = [OrderNumbered::ORDERING, OrderPlaced::ORDERING, CustomerMoved::ORDERING];
    assert_eq!(orderings, [OrderingPolicy::Aggregate, OrderingPolicy::None, OrderingPolicy::Key]);
    assert_eq!(orderings.map(OrderingPolicy::is_ordered), [true, false, true]);
    assert_eq!(CustomerMoved { customer_id: 7 }.ordering_key().as_deref(), Some("customer_id=7"));
    assert_eq!(OrderNumbered { number: 7 }.ordering_key(), None);
    let numbered = Envelope::new(&OrderNumbered { number: 7 }).unwrap().with_aggregate("order", "42");
    let key = numbered.ordering_key.as_deref();
    assert_eq!((key, key.map(outbox_core::spi::lane)), (Some("order/42"), Some(103)));
}

#[test]
fn all_events_of_the_binary_are_registered_and_sorted() {
    let events = registered_events();
    let keys: Vec<_> =
        events.iter().map(|event| (event.event_type, event.event_version, event.file, event.line)).collect();
    assert!(keys.is_sorted(), "{keys:#?}");
    let samples =
        [OrderPlaced::NAME, OrderNumbered::NAME, CustomerMoved::NAME, NoteTaken::NAME, DayEnded::NAME];
    for sample in samples {
        assert_eq!(events.iter().filter(|event| event.event_name() == sample).count(), 1, "{sample}");
    }
}

#[test]
fn a_registered_event_knows_where_it_is_declared() {
    let here = descriptor::<AddressChanged>();
    assert_eq!((here.module, here.file), (module_path!(), file!()));
    assert!(here.rust_type().ends_with("raise::AddressChanged"), "{}", here.rust_type());
    let source = include_str!("raise.rs").lines().nth(here.line as usize - 1).unwrap();
    assert_eq!(source, "struct AddressChanged {");
    let there = descriptor::<OrderNumbered>();
    assert_eq!((there.module, there.ordering), ("outbox_conformance::events", OrderingPolicy::Aggregate));
}

#[test]
fn the_written_schema_requires_what_is_always_written_and_the_readable_one_what_a_read_needs() {
    let schemas = descriptor::<AddressChanged>().schemas();
    let names = |schema: &schemars::Schema, list: &str| {
        let value = schema.get(list).unwrap();
        let mut names: Vec<_> = match value {
            serde_json::Value::Array(names) => names.iter().map(|name| name.as_str().unwrap()).collect(),
            value => value.as_object().unwrap().keys().map(String::as_str).collect(),
        };
        names.sort_unstable();
        names.join(" ")
    };
    for schema in [&schemas.written, &schemas.readable] {
        assert_eq!(names(schema, "properties"), "movedIn postCode streetName");
        assert_eq!(schema.get("$schema").unwrap(), "https://json-schema.org/draft/2020-12/schema");
    }
    // A field with a default is always written, but not needed for reading. A skippable field is in neither list.
    assert_eq!(names(&schemas.written, "required"), "postCode streetName");
    assert_eq!(names(&schemas.readable, "required"), "streetName");
}

#[test]
fn serde_attributes_apply_to_the_stored_payload() {
    let mut event =
        AddressChanged { street_name: "Elm".into(), post_code: "1".into(), moved_in: Some("May".into()) };
    round_trip(&event, r#"{"streetName":"Elm","postCode":"1","movedIn":"May"}"#);
    event.moved_in = None;
    round_trip(&event, r#"{"streetName":"Elm","postCode":"1"}"#);
    event.post_code.clear();
    // Written by an older build, before the post code was added.
    assert_eq!(AddressChanged::decode(3, r#"{"streetName":"Elm"}"#), Ok(event));
}

#[test]
fn enums_tuples_and_units_can_be_events() {
    round_trip(&PaymentChanged::Cancelled, r#""cancelled""#);
    round_trip(&PaymentChanged::PaidInFull(-5), r#"{"paid-in-full":-5}"#);
    round_trip(
        &PaymentChanged::PaidInPart { paid_cents: 1, left_cents: 2 },
        r#"{"paid-in-part":{"paidCents":1,"leftCents":2}}"#,
    );
    round_trip(&PairMade(255, "b".into()), r#"[255,"b"]"#);
    round_trip(&NameGiven("a \"quoted\" \u{0} 🚀".into()), r#""a \"quoted\" \u0000 🚀""#);
    round_trip(&DayEnded, "null");
}

#[test]
fn numbers_survive_a_round_trip() {
    // A parser that rounds twice changes the last bit of some of these numbers.
    let reals = [0.1, f64::MIN_POSITIVE, f64::MAX, 31.245_270_191_439_438, 121.486_791_951_611_26, -0.0];
    for real in reals {
        let event = ValuesMeasured { unsigned: u64::MAX, signed: i64::MIN, wide: i128::MIN, real };
        let envelope = Envelope::new(&event).unwrap();
        let read = ValuesMeasured::decode(1, &envelope.payload).unwrap();
        assert_eq!(read, event);
        assert_eq!(read.real.to_bits(), real.to_bits(), "{real}");
    }
}

#[test]
fn a_number_that_json_cannot_represent_is_rejected_when_it_is_raised() {
    for real in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
        let event = ValuesMeasured { unsigned: 0, signed: 0, wide: 0, real };
        let raised = Envelope::new(&event);
        // serde would write null, and the row would become a dead letter.
        assert!(
            matches!(raised, Err(EventError::Encode { .. })),
            "{real}: {:?}",
            raised.map(|envelope| envelope.payload)
        );
    }
}

/// What serde keeps in a buffer while it reads: `flatten`, `tag` and `untagged` do so.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "event-tests.parts-counted", version = 1, ordering = none)]
struct PartsCounted {
    #[serde(flatten)]
    parts: Parts,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
struct Parts {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    total: Option<u128>,
    by_shelf: BTreeMap<i32, u8>,
}

#[test]
fn a_value_that_serde_writes_but_cannot_read_is_rejected_when_it_is_raised() {
    let counted = |parts| PartsCounted { parts };
    round_trip(&counted(Parts::default()), r#"{"by_shelf":{}}"#);
    let large = Parts { total: Some(77_777_777_777_777_777_777_777), ..Parts::default() };
    let keyed = Parts { by_shelf: [(77_777, 1)].into(), ..Parts::default() };
    for parts in [large, keyed] {
        let id = MessageId::new();
        let error = Envelope::with_id(id, &counted(parts)).unwrap_err().to_string();
        assert!(error.contains("its own `Deserialize` rejects the JSON at column "), "{error}");
        assert!(error.ends_with("Nothing was saved; fix its value or its `Serialize`"), "{error}");
        // The random id may contain any digits.
        assert!(!error.replace(&id.to_string(), "").contains("77"), "{error}");
    }
}

/// It has no derive, which would register it for the contract check of this binary.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
struct PostTagged {
    title: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tags: Vec<String>,
}

impl OutboxEvent for PostTagged {
    const EVENT_TYPE: &'static str = "raise-tests.post-tagged";
    const EVENT_VERSION: u16 = 1;
    const ORDERING: OrderingPolicy = OrderingPolicy::None;

    fn decode(_: u16, payload: &str) -> Result<Self, DecodeError> {
        outbox_core::spi::decode_json(payload)
    }
}

#[test]
fn the_error_for_a_field_that_was_left_out_names_that_field_and_no_value() {
    let error =
        Envelope::new(&PostTagged { title: "secret".into(), tags: Vec::new() }).unwrap_err().to_string();
    assert!(error.contains("missing field `tags`") && error.contains("#[serde(default)]"), "{error}");
    assert!(!error.contains("128-bit") && !error.contains("secret"), "{error}");
}

#[test]
fn an_unsupported_version_is_rejected() {
    let payload = r#"{"streetName":"Elm"}"#;
    for version in [0, 1, 2, 4, u16::MAX] {
        assert!(!AddressChanged::reads(version));
        let error = AddressChanged::decode(version, payload).unwrap_err();
        assert_eq!(error, DecodeError::UnsupportedVersion { event: AddressChanged::NAME, version });
    }
    let error = AddressChanged::decode(2, payload).unwrap_err().to_string();
    assert_eq!(
        error,
        "version 2 of the payload cannot be read as event-tests.address-changed.v3; add that version to the event's `upcast_from` chain, or deploy a build that reads it"
    );
    assert!(AddressChanged::reads(3));
}

#[test]
fn a_payload_is_limited_to_one_mebibyte() {
    let overhead = Envelope::new(&NoteTaken { text: String::new() }).unwrap().payload.len();
    let note = |bytes: usize| NoteTaken { text: "x".repeat(bytes - overhead) };
    assert_eq!(MAX_PAYLOAD_BYTES, 1_048_576);
    let largest = Envelope::new(&note(MAX_PAYLOAD_BYTES)).unwrap();
    assert_eq!((largest.payload.len(), largest.check()), (MAX_PAYLOAD_BYTES, Ok(())));
    let id = MessageId::new();
    let error = Envelope::with_id(id, &note(MAX_PAYLOAD_BYTES + 1)).unwrap_err();
    let event = NoteTaken::NAME.clone();
    let (bytes, limit) = (MAX_PAYLOAD_BYTES + 1, MAX_PAYLOAD_BYTES);
    assert_eq!(error, EventError::PayloadTooLarge { event, message_id: id, bytes, limit });
    assert_eq!(
        error.to_string(),
        format!(
            "the payload of event notes.note-taken.v1 ({id}) has 1048577 bytes, the limit is 1048576. Nothing was saved; store the large part elsewhere and put a reference into the event"
        )
    );
    // The limit applies to the JSON, including escapes.
    let escaped = NoteTaken { text: "\u{1}".repeat(MAX_PAYLOAD_BYTES / 6 + 1) };
    assert_matches!(Envelope::new(&escaped), Err(EventError::PayloadTooLarge { .. }));
}

#[test]
fn an_event_that_serde_cannot_serialize_is_rejected_without_showing_its_payload() {
    let cells = BTreeMap::from([(("secret".to_owned(), "key".to_owned()), 77_777)]);
    let id = MessageId::new();
    let error = Envelope::with_id(id, &GridFilled { cells }).unwrap_err();
    assert_eq!(
        error.to_string(),
        format!(
            "event event-tests.grid-filled.v1 ({id}) cannot be written as JSON: key must be a string. Nothing was saved; fix its value or its `Serialize`"
        )
    );
    assert!(Envelope::new(&GridFilled { cells: BTreeMap::new() }).is_ok());
}

fn note() -> Envelope {
    Envelope::new(&NoteTaken { text: String::new() }).unwrap()
}

/// A column's name in errors, its limit in bytes, and a function that creates an envelope with a value for it.
type Column = (&'static str, usize, fn(&str) -> Envelope);

/// All text columns whose value a caller can choose.
const COLUMNS: [Column; 4] = [
    ("aggregate id", MAX_AGGREGATE_ID_BYTES, |text| note().with_aggregate("note", text)),
    // The key is stored with a `=` before it.
    ("ordering key", MAX_ORDERING_KEY_BYTES - 1, |text| note().with_ordering_key(text)),
    ("correlation id", MAX_CORRELATION_ID_BYTES, |text| note().with_correlation_id(text)),
    // The limit of `#[aggregate(name = …)]`.
    ("aggregate type", 100, |text| note().with_aggregate(text, "1")),
];

#[test]
fn a_text_that_is_longer_than_its_column_is_rejected() {
    for (field, limit, envelope) in COLUMNS {
        assert_eq!(envelope(&"x".repeat(limit)).check(), Ok(()), "{field}");
        let error = envelope(&"x".repeat(limit + 1)).check();
        let Err(EventError::TooLong { field: named, bytes, limit, .. }) = &error else {
            panic!("{field}: {error:?}");
        };
        assert_eq!((*named, *bytes), (field, limit + 1));
        // The limit is in bytes, not characters.
        assert!(envelope(&"ü".repeat(limit / 2 + 1)).check().is_err(), "{field}");
    }
    let error = note().with_aggregate("note", &"x".repeat(256)).check().unwrap_err().to_string();
    assert!(error.starts_with("the aggregate id of event notes.note-taken.v1 ("), "{error}");
    assert!(error.ends_with(") has 256 bytes, the limit is 255. Nothing was saved; shorten it"), "{error}");
}

#[test]
fn nul_characters_are_rejected_in_text_columns() {
    for (field, _, envelope) in COLUMNS {
        let error = envelope("a\0b").check();
        let Err(EventError::Nul { field: named, .. }) = &error else {
            panic!("{field}: {error:?}");
        };
        assert_eq!(*named, field);
        assert!(error.unwrap_err().to_string().ends_with("Nothing was saved; remove it"));
    }
    // Payload and headers are JSON, where NUL is escaped.
    let envelope = note().with_header("a\0", "b\0");
    assert_eq!((envelope.check(), envelope.headers_json().as_str()), (Ok(()), r#"{"a\u0000":"b\u0000"}"#));
}

#[test]
fn the_total_size_of_the_headers_is_limited() {
    let filled = |bytes: usize| note().with_header("h", "x".repeat(bytes - r#"{"h":""}"#.len()));
    assert_eq!(filled(MAX_HEADERS_BYTES).check(), Ok(()));
    let error = filled(MAX_HEADERS_BYTES + 1).check().unwrap_err();
    assert_matches!(error, EventError::TooLong { field: "headers", bytes: 65_537, limit: 65_536, .. });
    let many = (0..5000).fold(note(), |envelope, n| envelope.with_header(format!("header-{n}"), "v"));
    assert!(many.check().is_err());
}

#[test]
fn an_event_ordered_by_aggregate_needs_an_aggregate() {
    let envelope = Envelope::new(&OrderNumbered { number: 1 }).unwrap();
    let id = envelope.message_id;
    let error = envelope.check().unwrap_err();
    assert_eq!(
        error.to_string(),
        format!(
            "event orders.order-numbered.v1 ({id}) is ordered by its aggregate, but it was appended without one. Nothing was saved; add one with `with_aggregate`, or declare `ordering = none`"
        )
    );
    assert_eq!(envelope.clone().with_aggregate("order", "1").check(), Ok(()));
    assert_eq!(envelope.with_ordering_key("tenant").check(), Ok(()));
}

#[test]
fn debug_output_does_not_contain_the_payload() {
    let envelope = Envelope::new(&NoteTaken { text: "alice@example.com".into() }).unwrap();
    let envelope = envelope.with_aggregate("note", "17").with_header("token", "bearer");
    let moved = Envelope::new(&CustomerMoved { customer_id: 987_654_321 }).unwrap();
    for (printed, value) in [
        (format!("{envelope:?} {envelope:#?}"), "alice"),
        (format!("{envelope:?} {envelope:#?}"), "bearer"),
        // With `ordering = key(field)`, the ordering key is a value of the payload.
        (format!("{moved:?} {moved:#?}"), "987654321"),
    ] {
        assert!(!printed.contains(value), "{printed}");
    }
    let id = envelope.message_id;
    assert_eq!(
        format!("{envelope:?}"),
        format!(
            r#"Envelope {{ message_id: MessageId({id}), event: notes.note-taken.v1, aggregate_type: Some("note"), aggregate_id: Some("17"), payload_bytes: 28, .. }}"#
        )
    );
}

#[test]
fn decode_errors_contain_the_position_but_not_the_payload() {
    let payloads = [
        r#"{"streetName":["alice"]}"#,
        r#"{"streetName":"alice","postCode":4711}"#,
        r#"{"alice":4711}"#,
        r#"{"streetName":"alice","streetName":"4711"}"#,
        r#""alice""#,
        r#"{"streetName":"alice"#,
        "alice 4711",
        "",
    ];
    for payload in payloads {
        let error = AddressChanged::decode(3, payload).unwrap_err();
        let printed = format!("{error} {error:?} {error:#?}");
        assert!(!printed.contains("alice") && !printed.contains("4711"), "{printed}");
        assert!(printed.contains("line 1, column "), "{printed}");
    }
    let unknown = PaymentChanged::decode(1, r#""alice""#).unwrap_err();
    assert!(
        unknown.to_string().starts_with("the payload does not match the event's type (line 1, column 7); ")
    );
    let cut = AddressChanged::decode(3, r#"{"streetName":"#).unwrap_err();
    assert_eq!(
        cut.to_string(),
        "the payload is not valid JSON (line 1, column 14); it was damaged after it was stored, so skip the message"
    );
}

#[test]
fn a_retried_save_keeps_the_order_and_the_ids_of_its_events() {
    let mut buffer = EventBuffer::default();
    buffer.raise_with(|saved: &u64| NoteTaken { text: format!("lazy {saved}") });
    let id = buffer.try_raise(NoteTaken { text: "second".into() }).unwrap();
    let [first, second] = [1, 2].map(|saved| buffer.resolve(&saved).unwrap());
    let ids =
        |envelopes: &[Envelope]| envelopes.iter().map(|e| (e.message_id, e.occurred_at)).collect::<Vec<_>>();
    assert_eq!(ids(&first), ids(&second));
    assert_eq!(first[1].message_id, id);
    assert_eq!((&*first[0].payload, &*second[0].payload), (r#"{"text":"lazy 1"}"#, r#"{"text":"lazy 2"}"#));
    buffer.discard();
}

#[test]
fn an_invalid_event_is_rejected_immediately_or_by_the_next_save() {
    let huge = || NoteTaken { text: "x".repeat(MAX_PAYLOAD_BYTES) };
    let mut buffer = EventBuffer::<u64>::default();
    assert_matches!(buffer.try_raise(huge()), Err(EventError::PayloadTooLarge { .. }));
    assert_eq!((buffer.len(), buffer.check()), (0, Ok(())));
    buffer.raise(huge());
    assert_matches!(buffer.check(), Err(EventError::PayloadTooLarge { .. }));
    assert!(buffer.resolve(&0).is_err());
    buffer.discard();
    buffer.raise_with(move |_| huge());
    // The closure needs the saved model, so the error comes with the save.
    assert_eq!(buffer.check(), Ok(()));
    assert!(buffer.resolve(&0).is_err());
    buffer.discard();
}
