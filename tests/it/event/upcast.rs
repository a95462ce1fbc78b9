use outbox_core::{
    DecodeError, Envelope, ErrorClass, EventName, HandlerError, MessageContext, MessageId, OutboxEvent,
    Relay, Router, State, Status,
};
use outbox_seaorm::{Outbox, SeaOrmStore};
use outbox_tests::{
    database::TestDatabase,
    for_each_database,
    subject::{Sql, Subject},
};
use schemars::JsonSchema;
use sea_orm::TransactionTrait;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::sync::{Arc, Mutex};

for_each_database! {
    the_handler_of_the_newest_version_receives_all_older_ones,
    rows_with_a_former_name_are_claimed,
    a_handler_of_an_older_version_receives_only_that_version,
    a_payload_that_an_upcast_rejects_is_a_dead_letter_with_the_reason,
    rows_of_a_newer_version_stay_pending,
}

mod old {
    use super::{Deserialize, JsonSchema, OutboxEvent, Serialize};

    #[derive(Clone, Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
    #[outbox(name = "upcast-tests.order-placed", version = 1, ordering = none)]
    pub(super) struct OrderPlacedV1 {
        pub(super) order_id: i32,
        pub(super) total: f64,
    }

    #[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
    #[outbox(name = "upcast-tests.order-placed", version = 2, ordering = none, upcast_from = OrderPlacedV1)]
    pub(super) struct OrderPlacedV2 {
        pub(super) order_id: i32,
        pub(super) total_cents: i64,
    }

    impl TryFrom<OrderPlacedV1> for OrderPlacedV2 {
        type Error = &'static str;

        fn try_from(v1: OrderPlacedV1) -> Result<Self, Self::Error> {
            if v1.total < 0.0 {
                return Err("an order has no negative total");
            }
            #[expect(clippy::cast_possible_truncation, reason = "the totals of these tests are small")]
            let total_cents = (v1.total * 100.0).round() as i64;
            Ok(Self { order_id: v1.order_id, total_cents })
        }
    }
}

use old::{OrderPlacedV1, OrderPlacedV2};

/// Version 3 never existed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "upcast-tests.order-placed", version = 4, ordering = none, upcast_from = OrderPlacedV2)]
#[outbox(alias = "upcast-tests.placed", alias = "upcast-tests.order-taken")]
struct OrderPlaced {
    order_id: i32,
    total_cents: i64,
    currency: String,
}

impl From<OrderPlacedV2> for OrderPlaced {
    fn from(v2: OrderPlacedV2) -> Self {
        Self { order_id: v2.order_id, total_cents: v2.total_cents, currency: "EUR".to_owned() }
    }
}

/// An event without types for its older versions.
#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "upcast-tests.order-paid", version = 3, ordering = none, upcast_json(1 = name_the_amount, 2 = in_cents))]
struct OrderPaid {
    cents: i64,
}

fn name_the_amount(payload: Value) -> Result<Value, String> {
    match payload {
        Value::Number(amount) => Ok(serde_json::json!({ "amount": amount })),
        _ => Err("no amount".to_owned()),
    }
}

fn in_cents(payload: Value) -> Result<Value, serde_json::Error> {
    #[derive(Deserialize)]
    struct V2 {
        amount: i64,
    }
    let V2 { amount } = serde_json::from_value(payload)?;
    Ok(serde_json::json!({ "cents": amount * 100 }))
}

/// Version and total (or id) of each event that a handler received.
#[derive(Clone, Default)]
struct Seen(Arc<Mutex<Vec<(u16, i64)>>>);

impl Seen {
    fn sorted(&self) -> Vec<(u16, i64)> {
        let mut seen = self.0.lock().unwrap().clone();
        seen.sort_unstable();
        seen
    }
}

async fn newest(
    event: OrderPlaced,
    State(seen): State<Seen>,
    cx: MessageContext,
) -> Result<(), HandlerError> {
    assert!(!event.currency.is_empty());
    assert_eq!((cx.event_type(), cx.event_version()), (OrderPlaced::EVENT_TYPE, OrderPlaced::EVENT_VERSION));
    seen.0.lock().unwrap().push((cx.stored_as().version, event.total_cents));
    Ok(())
}

async fn oldest(
    event: OrderPlacedV1,
    State(seen): State<Seen>,
    cx: MessageContext,
) -> Result<(), HandlerError> {
    seen.0.lock().unwrap().push((cx.stored_as().version, event.order_id.into()));
    Ok(())
}

async fn write(database: &TestDatabase, envelopes: Vec<Envelope>) {
    let tx = database.db.begin().await.unwrap();
    Outbox::default().append_envelopes(&tx, &envelopes).await.unwrap();
    tx.commit().await.unwrap();
}

/// One event of each version.
fn each_version() -> Vec<Envelope> {
    let newest = OrderPlaced { order_id: 4, total_cents: 400, currency: "USD".to_owned() };
    vec![
        Envelope::new(&OrderPlacedV1 { order_id: 1, total: 1.5 }).unwrap(),
        Envelope::new(&OrderPlacedV2 { order_id: 2, total_cents: 250 }).unwrap(),
        Envelope::new(&newest).unwrap(),
    ]
}

fn relay(database: &TestDatabase, router: Router) -> Relay<SeaOrmStore> {
    Relay::new(SeaOrmStore::new(database.db.clone()), router)
}

async fn the_handler_of_the_newest_version_receives_all_older_ones(database: &TestDatabase) {
    write(database, each_version()).await;
    let seen = Seen::default();
    let router = Router::builder().state(seen.clone()).on("tests.newest", newest).build().unwrap();
    assert_eq!(relay(database, router).pass().await.unwrap().dispatched, 3);
    assert_eq!(seen.sorted(), [(1, 150), (2, 250), (4, 400)]);
}

async fn rows_with_a_former_name_are_claimed(database: &TestDatabase) {
    let stored = |name: &str, version: u16, payload: &str| {
        Envelope::stored(MessageId::new(), name.to_owned(), version, payload.to_owned())
    };
    let rows = vec![
        stored("upcast-tests.placed", 1, r#"{"order_id":1,"total":2.5}"#),
        stored("upcast-tests.order-taken", 4, r#"{"order_id":1,"total_cents":70,"currency":"EUR"}"#),
        // Not an alias.
        stored("upcast-tests.order-made", 1, r#"{"order_id":1,"total":2.5}"#),
    ];
    write(database, rows).await;
    let seen = Seen::default();
    let router = Router::builder().state(seen.clone()).on("tests.newest", newest).build().unwrap();
    let handlers: Vec<_> = router.handlers().collect();
    assert_eq!(handlers, [("upcast-tests.order-placed", "tests.newest")], "listed once");
    assert_eq!(relay(database, router).pass().await.unwrap().dispatched, 2);
    assert_eq!(seen.sorted(), [(1, 250), (4, 70)]);
    assert_eq!(database.count("outbox WHERE status = 'pending'").await, 1);
}

async fn a_handler_of_an_older_version_receives_only_that_version(database: &TestDatabase) {
    write(database, each_version()).await;
    let seen = Seen::default();
    let router = || Router::builder().state(seen.clone()).on("tests.oldest", oldest);
    let relay_of_old = relay(database, router().build().unwrap());
    assert_eq!(relay_of_old.pass().await.unwrap().dispatched, 1);
    assert_eq!(seen.sorted(), [(1, 1)]);
    assert_eq!(relay_of_old.pass().await.unwrap().claimed, 0, "rows of other versions are not claimed");
    // With both handlers, the old one still receives only its own version.
    write(database, each_version()).await;
    let both = router().on("tests.newest", newest).accept_risk("old-version:tests.oldest").build().unwrap();
    assert_eq!(relay(database, both).pass().await.unwrap().dispatched, 5);
    assert_eq!(seen.sorted(), [(1, 1), (1, 1), (1, 150), (2, 250), (2, 250), (4, 400), (4, 400)]);
}

async fn a_payload_that_an_upcast_rejects_is_a_dead_letter_with_the_reason(database: &TestDatabase) {
    let refused = Envelope::new(&OrderPlacedV1 { order_id: 7, total: -47.11 }).unwrap();
    let malformed = Envelope::stored(
        MessageId::new(),
        "upcast-tests.order-placed".to_owned(),
        1,
        r#"{"order_id":"alice@example.com"}"#.to_owned(),
    );
    write(database, vec![refused.clone(), malformed.clone()]).await;
    let router = Router::builder().state(Seen::default()).on("tests.newest", newest).build().unwrap();
    assert_eq!(relay(database, router).pass().await.unwrap().dead, 2);
    let subject = Sql::new(database);
    for (envelope, reason) in [
        (
            &refused,
            "version 1 of the payload cannot be converted to upcast-tests.order-placed.v2: an order has no negative total; fix the conversion and replay the message",
        ),
        (
            &malformed,
            "the payload does not match the event's type (line 1, column 31: expected i32); make the type read it, for example with `#[serde(default)]` for a new field, and replay the message",
        ),
    ] {
        let row = subject.row(envelope).await;
        assert_eq!((row.status, row.attempts), (Status::Dead, 1));
        assert_eq!(row.last_error, Some((ErrorClass::Decode, reason.to_owned())));
    }
}

async fn rows_of_a_newer_version_stay_pending(database: &TestDatabase) {
    let newer = Envelope::stored(
        MessageId::new(),
        "upcast-tests.order-placed".to_owned(),
        5,
        r#"{"order_id":1,"total_cents":1,"currency":"EUR"}"#.to_owned(),
    );
    write(database, vec![newer.clone()]).await;
    let router = Router::builder().state(Seen::default()).on("tests.newest", newest).build().unwrap();
    assert_eq!(relay(database, router).pass().await.unwrap().claimed, 0);
    let row = Sql::new(database).row(&newer).await;
    assert_eq!((row.status, row.attempts), (Status::Pending, 0));
}

#[test]
fn the_routes_contain_all_names_with_all_versions() {
    let router = Router::builder().state(Seen::default()).on("tests.newest", newest).build().unwrap();
    let names = ["upcast-tests.order-placed", "upcast-tests.order-taken", "upcast-tests.placed"];
    let expected =
        names.map(|event_type| [1, 2, 4].map(|event_version| EventName::new(event_type, event_version)));
    assert_eq!(router.routes(), expected.as_flattened());
    let ignoring = Router::builder().ignore::<OrderPlaced>().build().unwrap();
    assert_eq!(ignoring.routes(), expected.as_flattened(), "an event is ignored under all its names");
    assert!(
        [1, 2, 4].into_iter().all(OrderPlaced::reads) && !OrderPlaced::reads(3) && !OrderPlaced::reads(5)
    );
}

#[test]
fn upcast_json_converts_an_older_payload_step_by_step() {
    assert_eq!(OrderPaid::decode(1, "7"), Ok(OrderPaid { cents: 700 }));
    assert_eq!(OrderPaid::decode(2, r#"{"amount":7}"#), Ok(OrderPaid { cents: 700 }));
    assert_eq!(OrderPaid::decode(3, r#"{"cents":7}"#), Ok(OrderPaid { cents: 7 }));
    let error = OrderPaid::decode(4, "7").unwrap_err();
    assert_eq!(error, DecodeError::UnsupportedVersion { event: OrderPaid::NAME, version: 4 });
    assert!((1..=3).all(OrderPaid::reads) && !OrderPaid::reads(4) && !OrderPaid::reads(0));
}

#[test]
fn the_error_of_an_upcast_function_contains_its_reason_and_never_the_payload() {
    for (version, payload, reason) in [
        (1, "\"alice@example.com\"", "no amount"),
        (2, r#"{"amount":"alice@example.com"}"#, "the JSON does not match the type (line 0, column 0)"),
    ] {
        let error = OrderPaid::decode(version, payload).unwrap_err();
        let event = OrderPaid::NAME;
        assert_eq!(error, DecodeError::Refused { event, version, reason: reason.to_owned() });
        assert!(!format!("{error} {error:?}").contains("alice"));
    }
    assert!(matches!(OrderPaid::decode(1, "{"), Err(DecodeError::Syntax { .. })));
}

#[test]
fn a_version_that_never_existed_is_not_read() {
    let error = OrderPlaced::decode(3, "{}").unwrap_err();
    assert_eq!(
        error,
        DecodeError::UnsupportedVersion { event: OrderPlaced::NAME, version: 3 },
        "the error names the newest event, not the oldest of the chain"
    );
}
