use outbox_core::{
    Envelope, ErrorClass, EventName, HandlerError, HealthStatus, MessageContext, OutboxEvent, OutboxOperator,
    OutboxRow, Relay, RelayConfig, RelayError, Router, RouterError, SetupRisk, Status,
    operate::PublishAgain,
    publish::{Outgoing, Publication, PublishError, Publisher},
    testing::{MemoryBroker, MemoryStore, TestRelay},
};
use outbox_tests::{
    events::{NoteTaken, OrderNumbered, OrderPlaced, placed, placed_many},
    running::Running,
    wait::until,
};
use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::{sync::Barrier, time::Instant};

fn numbered(number: u32) -> Envelope {
    Envelope::new(&OrderNumbered { number })
        .unwrap()
        .with_aggregate("order", "Ä 7")
        .with_aggregate_version(Some(12))
        .with_header("tenant", "acme")
        .with_correlation_id("conversation")
}

#[outbox_tests::test]
async fn publishing_again_sends_the_same_messages_and_calls_no_handler() {
    let (store, broker, calls) =
        (MemoryStore::default(), MemoryBroker::default(), Arc::new(AtomicU32::new(0)));
    let handler = {
        let calls = calls.clone();
        move |_: OrderPlaced| {
            calls.fetch_add(1, SeqCst);
            async { Ok::<(), HandlerError>(()) }
        }
    };
    let publication = Publication::new("tests.broker", broker.clone()).events("orders.*");
    let router = Router::builder().publish(publication).on("tests.handle", handler).build().unwrap();
    store.append_envelopes(&placed_many(3)).unwrap();
    let running = Running::start(Relay::new(store.clone(), router));
    let all_are_dispatched = async || {
        store.deliveries().is_empty() && store.rows().iter().all(|row| row.status == Status::Dispatched)
    };
    until("all are dispatched", all_are_dispatched).await;
    let request =
        PublishAgain { limit: 3, ..PublishAgain::new("tests.broker", chrono::DateTime::UNIX_EPOCH) };
    assert_eq!(store.publish_again(&request, "ann", None).await.unwrap(), 3);
    until("all are dispatched again", all_are_dispatched).await;
    running.stop().await;
    let ids: Vec<_> = broker.messages().iter().map(|message| message.message_id).collect();
    let expected: BTreeSet<_> = store.rows().iter().map(|row| row.envelope.message_id).collect();
    assert_eq!(
        [&ids[..3], &ids[3..]].map(|ids| ids.iter().copied().collect::<BTreeSet<_>>()),
        [expected.clone(), expected]
    );
    assert_eq!(calls.load(SeqCst), 3);
}

#[outbox_tests::test]
async fn a_message_is_a_cloud_event_with_the_stored_payload() {
    let (store, broker) = (MemoryStore::default(), MemoryBroker::default());
    let event = numbered(3);
    store.append_envelopes(std::slice::from_ref(&event)).unwrap();
    let router = Router::builder()
        .publish(Publication::new("tests.binary", broker.clone()).events("orders.*").to("orders"))
        .publish(Publication::new("tests.structured", broker.clone()).event::<OrderNumbered>().structured())
        .build();
    TestRelay::new(store, router.unwrap()).drain().await.assert_all_dispatched();

    let [binary, structured] = broker.messages().try_into().unwrap();
    let id = event.message_id.to_string();
    let expected = [
        ("correlationid", "conversation"),
        ("id", &id),
        ("partitionkey", "order/Ä 7"),
        ("sequence", "00000000000000000012"),
        ("source", "/orders"),
        ("specversion", "1.0"),
        ("subject", "order/Ä 7"),
        ("time", &event.occurred_at.to_rfc3339_opts(chrono::SecondsFormat::Micros, true)),
        ("type", "orders.order-numbered.v1"),
    ];
    assert_eq!(binary.attributes.iter().map(|(name, value)| (*name, &**value)).collect::<Vec<_>>(), expected);
    assert_eq!((&*binary.destination, binary.key.as_deref()), ("orders", Some("order/Ä 7")));
    assert_eq!((binary.message_id, &*binary.text()), (event.message_id, &*event.payload));
    assert_eq!((&binary.headers, binary.content_type), (&event.headers, "application/json"));

    assert_eq!(structured.destination, "orders.order-numbered", "by default, the name of the event");
    assert_eq!((structured.attributes.len(), structured.content_type), (0, "application/cloudevents+json"));
    let parsed: serde_json::Value = serde_json::from_slice(&structured.payload).unwrap();
    for (name, value) in &expected {
        assert_eq!(parsed[name], *value);
    }
    assert_eq!(parsed["data"], serde_json::json!({ "number": 3 }));
}

#[outbox_tests::test]
async fn the_guide_shows_a_real_message() {
    let id = "019ad4f0-0000-7000-8000-000000000000".parse::<uuid::Uuid>().unwrap().into();
    let payload = r#"{"order_id":42,"item":"book"}"#;
    let mut event = Envelope::stored(id, "orders.order-placed".into(), 1, payload.into());
    event.occurred_at = "2026-11-30T12:00:00Z".parse().unwrap();
    event.ordering_key = Some("order/42".into());
    let (store, broker) = (MemoryStore::default(), MemoryBroker::default());
    store.append_envelopes(&[event.with_aggregate("order", "42")]).unwrap();
    let publication = Publication::new("tests.publish", broker.clone()).event::<OrderPlaced>();
    let router = Router::builder().publish(publication).build().unwrap();
    TestRelay::new(store, router).drain().await.assert_all_dispatched();

    let message = &broker.messages()[0];
    let headers = message.prefixed_headers("ce_").map(|(name, value)| format!("{name}: {value}"));
    let mut lines = vec![format!("content-type: {}", message.content_type)];
    lines.extend(headers);
    let shown = format!("{}\n\n{}\n", lines.join("\n"), message.text());
    let page = include_str!("../../../docs/brokers.md");
    assert!(page.contains(&shown), "docs/brokers.md doesn't show:\n{shown}");
}

/// Answers only when `count` messages wait at the same time.
struct Together(Barrier);

impl Publisher for Together {
    async fn publish(&self, _: Outgoing) -> Result<(), PublishError> {
        self.0.wait().await;
        Ok(())
    }

    async fn check(&self, _: &[String]) -> Result<Vec<SetupRisk>, PublishError> {
        Ok(Vec::new())
    }
}

#[outbox_tests::test(start_paused = true)]
async fn rows_that_wait_for_a_broker_take_no_slot() {
    let store = MemoryStore::default();
    store.append_envelopes(&placed_many(50)).unwrap();
    let (running, most) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicU32::new(0)));
    let handler = {
        let (running, most) = (running.clone(), most.clone());
        move |_: OrderPlaced| {
            let (running, most) = (running.clone(), most.clone());
            async move {
                most.fetch_max(running.fetch_add(1, SeqCst) + 1, SeqCst);
                tokio::time::sleep(Duration::from_millis(10)).await;
                running.fetch_sub(1, SeqCst);
                Ok::<(), HandlerError>(())
            }
        }
    };
    let router = Router::builder()
        .on("tests.handle", handler)
        .publish(Publication::new("tests.publish", Together(Barrier::new(50))).event::<OrderPlaced>())
        .build();
    let config = RelayConfig { concurrency: 2, ..RelayConfig::default() };
    let report = TestRelay::new(store, router.unwrap()).with_config(config).drain().await;
    report.assert_all_dispatched();
    assert_eq!((report.report.claimed, most.load(SeqCst)), (50, 2), "handlers still need a slot");
}

#[outbox_tests::test(start_paused = true)]
async fn while_the_broker_is_away_no_attempt_is_used_and_delivery_resumes_by_itself() {
    let (store, broker) = (MemoryStore::default(), MemoryBroker::default());
    store.append_envelopes(&placed_many(500)).unwrap();
    broker.set_down(true);
    let router =
        Router::builder().publish(Publication::new("tests.publish", broker.clone()).events("orders.*"));
    let running = Running::start(Relay::new(store.clone(), router.build().unwrap()));
    tokio::time::sleep(Duration::from_hours(2)).await;
    assert!(store.rows().iter().all(|row| (row.status, row.attempts) == (Status::Pending, 0)));
    broker.set_down(false);
    until("all are published", || async { store.rows().iter().all(|row| row.status == Status::Dispatched) })
        .await;
    running.stop().await;
    assert_eq!(broker.messages().len(), 500, "each once");
}

#[outbox_tests::test]
async fn a_row_is_not_published_again_when_a_handler_fails() {
    let (store, broker) = (MemoryStore::default(), MemoryBroker::default());
    store.append_envelopes(&placed_many(2)).unwrap();
    let fails_twice = |_: OrderPlaced, cx: MessageContext| async move {
        if cx.attempt() < 3 { Err(HandlerError::transient("not yet")) } else { Ok(()) }
    };
    let router = Router::builder()
        .on("tests.fails", fails_twice)
        .publish(Publication::new("tests.publish", broker.clone()).events("orders.*"))
        .build();
    TestRelay::new(store, router.unwrap()).drain().await.assert_all_dispatched();
    assert_eq!(broker.messages().len(), 2);
}

#[outbox_tests::test(start_paused = true)]
async fn a_relay_that_stops_keeps_what_it_has_published() {
    let (store, broker) = (MemoryStore::default(), MemoryBroker::default());
    store.append_envelopes(&placed_many(3)).unwrap();
    let slow = |_: OrderPlaced| async {
        tokio::time::sleep(Duration::from_secs(5)).await;
        Ok::<(), HandlerError>(())
    };
    let router = Router::builder()
        .on("tests.slow", slow)
        .publish(Publication::new("tests.publish", broker.clone()).events("orders.*"))
        .build();
    let config = RelayConfig { concurrency: 1, ..RelayConfig::default() };
    let running = Running::start(Relay::new(store.clone(), router.unwrap()).with_config(config));
    until("all are published", || async { broker.messages().len() == 3 }).await;
    running.stop().await;
    let rows = store.rows();
    let pending: Vec<_> = rows.iter().filter(|row| row.status == Status::Pending).collect();
    assert_eq!(pending.len(), 2, "one handler had a slot and could end: {rows:?}");
    for row in pending {
        assert_eq!((row.attempts, row.progress.contains_key("tests.publish")), (0, true), "{row:?}");
    }
}

#[outbox_tests::test(start_paused = true)]
async fn a_published_row_without_a_free_slot_is_left_to_other_relays() {
    let (store, broker) = (MemoryStore::default(), MemoryBroker::default());
    store.append_envelopes(&placed_many(2)).unwrap();
    let publication = || Publication::new("tests.publish", broker.clone()).events("orders.*");
    let router = |pause| {
        let handler = move |_: OrderPlaced| async move {
            tokio::time::sleep(pause).await;
            Ok::<(), HandlerError>(())
        };
        Router::builder().on("tests.handle", handler).publish(publication()).build().unwrap()
    };
    let config = |name: &str| RelayConfig {
        name: name.into(),
        concurrency: 1,
        handler_timeout: Duration::from_hours(1),
        ..RelayConfig::default()
    };
    let busy = Relay::new(store.clone(), router(Duration::from_mins(30))).with_config(config("busy"));
    let busy = Running::start(busy);
    until("all are published", || async { broker.messages().len() == 2 }).await;
    let idle = Running::start(Relay::new(store.clone(), router(Duration::ZERO)).with_config(config("idle")));
    until("the other relay has handled one", || async {
        store.rows().iter().any(|row| row.status == Status::Dispatched)
    })
    .await;
    idle.stop().await;
    drop(busy);
    assert_eq!(broker.messages().len(), 2, "each is published once");
}

/// Rejects large messages and has no destination `missing`.
struct Strict;

impl Publisher for Strict {
    async fn publish(&self, message: Outgoing) -> Result<(), PublishError> {
        if message.payload.len() > 100 {
            Err(PublishError::too_large(message.payload.len(), 100))
        } else {
            Ok(())
        }
    }

    async fn check(&self, destinations: &[String]) -> Result<Vec<SetupRisk>, PublishError> {
        let missing = destinations.iter().filter(|name| *name == "missing");
        Ok(missing
            .map(|name| SetupRisk::new("destination-missing", name, "no such topic", "create it").fatal())
            .collect())
    }
}

#[outbox_tests::test]
async fn a_message_that_the_broker_rejects_is_a_dead_letter_and_delays_no_other() {
    let store = MemoryStore::default();
    store.append(NoteTaken { text: "x".repeat(100) });
    store.append_envelopes(&[placed(1)]).unwrap();
    let router = Router::builder().publish(Publication::new("tests.publish", Strict).events("*").to("all"));
    let report = TestRelay::new(store, router.build().unwrap()).drain().await;
    report.assert_dead(1);
    let (class, error) = report.left.rows()[0].last_error.clone().unwrap();
    assert_eq!((class, report.left.rows()[0].attempts), (ErrorClass::Terminal, 1));
    assert!(error.contains("the message has 111 bytes, and the broker accepts 100"), "{error}");
}

/// Has queues for these events.
#[derive(Clone, Default)]
struct Queues(Arc<Mutex<BTreeSet<EventName>>>);

impl Queues {
    fn bind(&self, event: EventName) {
        self.0.lock().unwrap().insert(event);
    }

    /// Starts a relay that publishes to them.
    fn publish_from(&self, store: &MemoryStore) -> Running {
        Running::start(self.relay(store))
    }

    fn relay(&self, store: &MemoryStore) -> Relay<MemoryStore> {
        let publication =
            Publication::new("tests.publish", self.clone()).event::<OrderPlaced>().event::<NoteTaken>();
        let router = Router::builder().discover_only([]).publish(publication).build().unwrap();
        Relay::new(store.clone(), router)
    }
}

impl Publisher for Queues {
    async fn publish(&self, message: Outgoing) -> Result<(), PublishError> {
        if self.0.lock().unwrap().contains(&message.event) {
            return Ok(());
        }
        Err(PublishError::no_destination("no queue is bound"))
    }

    async fn check(&self, _: &[String]) -> Result<Vec<SetupRisk>, PublishError> {
        Ok(Vec::new())
    }
}

#[outbox_tests::test(start_paused = true)]
async fn events_without_a_destination_wait_and_delay_no_others() {
    let (store, queues) = (MemoryStore::default(), Queues::default());
    queues.bind(OrderPlaced::NAME);
    store.append_envelopes(&notes(20)).unwrap();
    let running = queues.publish_from(&store);
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert!(store.rows().iter().all(|row| row.claims >= 3), "a new event is tried again soon");
    for number in 0..10 {
        tokio::time::sleep(Duration::from_mins(10)).await;
        store.append_envelopes(&[placed(number)]).unwrap();
        let stored = Instant::now();
        until("the event is published", || async {
            store.rows().last().is_some_and(|row| row.status == Status::Dispatched)
        })
        .await;
        assert!(stored.elapsed() < Duration::from_secs(5), "{:?}", stored.elapsed());
    }
    for row in &store.rows()[..20] {
        assert_eq!((row.status, row.attempts), (Status::Pending, 0));
        assert!(row.claims < 200, "later it is tried once a minute: {row:?}");
    }
    queues.bind(NoteTaken::NAME);
    until("all are published", || async { store.rows().iter().all(|row| row.status == Status::Dispatched) })
        .await;
    running.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn a_relay_is_not_working_while_its_destination_refuses_all_events() {
    let (store, queues) = (MemoryStore::default(), Queues::default());
    store.append_envelopes(&notes(1)).unwrap();
    let relay = queues.relay(&store);
    let (health, running) = (relay.health(), Running::start(relay));
    let is_blocked = |status| matches!(status, HealthStatus::Blocked { reason, .. } if reason.contains("no queue is bound"));
    until("it is blocked", async || is_blocked(health.status())).await;
    queues.bind(NoteTaken::NAME);
    until("it works", async || health.is_healthy()).await;
    running.stop().await;
}

fn notes(count: usize) -> Vec<Envelope> {
    (0..count).map(|_| Envelope::new(&NoteTaken { text: "a".into() }).unwrap()).collect()
}

#[outbox_tests::test(start_paused = true)]
async fn old_events_without_a_destination_delay_no_retries_of_new_ones() {
    let store = MemoryStore::default();
    store.append_envelopes(&notes(20)).unwrap();
    let running = Queues::default().publish_from(&store);
    tokio::time::sleep(Duration::from_mins(5)).await;
    store.append_envelopes(&placed_many(20)).unwrap();
    tokio::time::sleep(Duration::from_secs(10)).await;
    running.stop().await;
    let claims: Vec<_> = store.rows()[20..].iter().map(|row| row.claims).collect();
    assert!(claims.iter().all(|claims| *claims >= 2), "{claims:?}");
}

#[outbox_tests::test(start_paused = true)]
async fn events_follow_soon_when_their_destination_exists() {
    let (store, queues) = (MemoryStore::default(), Queues::default());
    store.append_envelopes(&notes(200)).unwrap();
    let running = queues.publish_from(&store);
    tokio::time::sleep(Duration::from_mins(5)).await;
    let published = async |event: EventName| {
        queues.bind(event.clone());
        let bound = Instant::now();
        let waits =
            |row: &OutboxRow| row.envelope.event_type == event.name && row.status != Status::Dispatched;
        until("all are published", || async { !store.rows().iter().any(waits) }).await;
        bound.elapsed()
    };

    store.append_envelopes(&placed_many(20)).unwrap();
    tokio::time::sleep(Duration::from_secs(3)).await;
    let new = published(OrderPlaced::NAME).await;
    assert!(new < Duration::from_secs(10), "older events delay new ones: {new:?}");
    tokio::time::sleep(Duration::from_mins(2)).await;
    let old = published(NoteTaken::NAME).await;
    assert!(old < Duration::from_secs(30), "the first success makes the others due: {old:?}");
    running.stop().await;
}

#[outbox_tests::test]
async fn a_relay_does_not_start_with_a_missing_destination() {
    let router = Router::builder()
        .accept_risk("destination-missing:missing")
        .publish(Publication::new("tests.good", Strict).events("orders.*").to("orders"))
        .publish(Publication::new("tests.bad", Strict).events("orders.*").to("missing"));
    let relay = Relay::new(MemoryStore::default(), router.build().unwrap());
    let error = relay.run(std::future::pending()).await.unwrap_err();
    assert!(matches!(error, RelayError::Risks(_)));
    assert_eq!(
        error.to_string(),
        "the set-up can lose, repeat or reorder events:\n  - destination-missing:missing (can't be accepted): no such topic; create it"
    );
}

#[test]
fn a_publication_without_events_or_with_a_used_id_is_an_error_of_the_router() {
    let publication = |id| Publication::new(id, MemoryBroker::default());
    let errors = Router::builder()
        .publish(publication("tests.none"))
        .publish(publication("tests.typo").events("order.*").events("orders.*"))
        .publish(publication("tests.twice").events("orders.*"))
        .publish(publication("tests.twice").events("orders.*"))
        .build()
        .unwrap_err();
    let text = errors.to_string();
    assert!(
        matches!(
            errors.errors(),
            [
                RouterError::NoEvents { patterns: none, .. },
                RouterError::NoEvents { patterns: typo, .. },
                RouterError::DuplicateHandler { .. }
            ] if none.is_empty() && *typo == ["order.*"]
        ),
        "{text}"
    );
    assert!(text.contains("publication \"tests.none\""), "{text}");
    assert!(text.contains("no event of this program matches \"order.*\""), "{text}");
}

#[outbox_tests::test]
async fn a_handler_of_a_pattern_sees_the_stored_message() {
    let store = MemoryStore::default();
    let event = numbered(3);
    store.append_envelopes(&[event.clone(), placed(1)]).unwrap();
    store.append(NoteTaken { text: "a".into() });
    let seen: Arc<Mutex<Vec<String>>> = Arc::default();
    let collect = {
        let seen = seen.clone();
        move |message: MessageContext| {
            let (name, key, tenant) =
                (message.event_name(), message.ordering_key(), message.headers().get("tenant"));
            seen.lock().unwrap().push(format!("{name} {} {key:?} {tenant:?}", message.payload()));
            async { Ok::<(), HandlerError>(()) }
        }
    };
    let router = Router::builder().on_any("tests.webhook", "orders.*", collect).build();
    let report = TestRelay::new(store, router.unwrap()).drain().await;
    assert_eq!(report.left.rows().len(), 1, "no handler reads the note");
    let mut seen = seen.lock().unwrap().clone();
    seen.sort();
    assert_eq!(
        seen,
        [
            r#"orders.order-numbered.v1 {"number":3} Some("order/Ä 7") Some("acme")"#,
            r#"orders.order-placed.v1 {"order_id":1,"total_cents":100} None None"#,
        ]
    );
}

#[outbox_tests::test]
async fn a_publication_can_encode_its_messages() {
    let (broker, store) = (MemoryBroker::default(), MemoryStore::default());
    store.append_envelopes(&[numbered(3), numbered(4)]).unwrap();
    let encode = |mut message: Outgoing| async {
        if message.text().contains('4') {
            return Err(PublishError::unavailable("the registry is down"));
        }
        message.payload.splice(..0, [0, 0, 0, 0, 200]);
        Ok(message)
    };
    let publication = Publication::new("tests.publish", broker.clone()).events("orders.*").encode(encode);
    TestRelay::new(store.clone(), Router::builder().publish(publication).build().unwrap()).pass().await;
    let rows: Vec<_> = store.rows().iter().map(|row| (row.status, row.attempts)).collect();
    assert_eq!(rows, [(Status::Dispatched, 1), (Status::Pending, 0)]);
    let [message] = &broker.messages()[..] else { panic!("one message") };
    assert_eq!(message.payload, [&[0, 0, 0, 0, 200], &br#"{"number":3}"#[..]].concat());
}
