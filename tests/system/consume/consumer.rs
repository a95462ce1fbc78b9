//! Consumers with a broker in memory.

use outbox_core::{
    EventName, HandlerError, HealthStatus, MessageId, OutboxOperator, OutboxStore, Relay, Router, State,
    Status,
    consume::{Consumer, InboundStore, PositionChange, Positions},
    publish::{Outgoing, Publisher},
    spi::RowWriter,
    testing::{MemoryBroker, MemoryStore},
};
use outbox_seaorm::TableNames;
use outbox_tests::{
    database::TestDatabase,
    events::{OrderPlaced, OrderShipped},
    for_each_database,
    interposed::Interposed,
    running::{Running, fast, run_program},
    wait::{TIMEOUT, until},
};
use std::{
    future::poll_fn,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::Poll,
    time::Duration,
};
use tokio::time::{Instant, timeout};

for_each_database! {
    a_message_is_not_lost_if_the_call_that_stores_it_is_cancelled,
}

const INBOUND: TableNames = TableNames::new().prefix("in_");

fn message(event: &str, key: &str) -> Outgoing {
    let mut message = Outgoing::new("orders", event.parse().unwrap(), r#"{"order_id":1,"total_cents":2}"#);
    let attributes = [("type", event), ("partitionkey", key), ("id", &message.message_id.to_string())];
    message.attributes = attributes.map(|(name, value)| (name, value.to_owned())).into();
    message
}

async fn send(broker: &MemoryBroker, event: &str, key: &str) -> MessageId {
    let message = message(event, key);
    let id = message.message_id;
    broker.publish(message).await.unwrap();
    id
}

async fn ignore(_: OrderPlaced) -> Result<(), HandlerError> {
    Ok(())
}

fn row_status(store: &MemoryStore, id: MessageId) -> Option<Status> {
    store.rows().iter().find(|row| row.envelope.message_id == id).map(|row| row.status)
}

fn position(messages: u64) -> Positions {
    Positions::from([("orders".to_owned(), messages)])
}

#[outbox_tests::test]
async fn a_consumer_does_not_start_on_the_tables_of_its_own_service() {
    let (broker, store) = (MemoryBroker::default(), MemoryStore::default());
    let router = || Router::builder().on("tests.ignore", ignore).build().unwrap();
    let relay = Running::start(Relay::new(store.clone(), router()).with_config(fast()));
    until("the relay runs", || async { !store.control().await.unwrap().relays.is_empty() }).await;
    let other = Router::builder().on("tests.other", ignore).build().unwrap();
    // Without a program, it would register nothing anyway.
    let config = outbox_core::RelayConfig { program: "shop".to_owned(), ..fast() };
    let consumer = Consumer::new(broker.subscribe("mail", "orders"), store.clone(), other)
        .relay(|relay| relay.with_config(config));
    let run = timeout(TIMEOUT, consumer.run(std::future::pending())).await.expect("it doesn't start");
    let error = run.unwrap_err().to_string();
    assert!(error.contains("on the same tables") && error.contains("in_"), "{error}");
    let control = store.control().await.unwrap();
    assert_eq!(
        (control.relays.len(), control.handler("tests.other").is_ok()),
        (1, false),
        "it has left no trace"
    );
    relay.stop().await;
}

/// The relay has looked for others, and the consumer starts before it has announced itself.
#[outbox_tests::test(start_paused = true)]
async fn a_relay_that_starts_together_with_a_consumer_on_its_tables_is_refused_too() {
    let (broker, store) = (MemoryBroker::default(), MemoryStore::default());
    let router = || Router::builder().on("tests.ignore", ignore).build().unwrap();
    let relay =
        Relay::new(Interposed::with_slow_announcements(store.clone(), Duration::from_secs(1)), router());
    let consumer = async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        Running::consume(Consumer::new(broker.subscribe("mail", "orders"), store.clone(), router()))
    };
    let (run, consumer) = tokio::join!(timeout(TIMEOUT, relay.run(std::future::pending())), consumer);
    let error = run.expect("it doesn't start").unwrap_err().to_string();
    assert!(error.contains("on the same tables"), "{error}");
    assert_eq!(store.control().await.unwrap().relays.len(), 1);
    consumer.stop().await;
}

/// A running consumer that has received the messages of the broker.
async fn receiving(broker: &MemoryBroker, store: &MemoryStore) -> Running {
    let router = Router::builder().on("tests.ignore", ignore).build().unwrap();
    let consumer = Running::consume(Consumer::new(broker.subscribe("mail", "orders"), store.clone(), router));
    until_received(broker, store).await;
    consumer
}

async fn until_received(broker: &MemoryBroker, store: &MemoryStore) {
    let all = position(broker.messages().len() as u64);
    until("all are received", || async { store.positions("mail").await.unwrap() == all }).await;
}

/// The publisher sends events again.
#[outbox_tests::test(start_paused = true)]
async fn copies_do_not_delay_the_next_event() {
    let (broker, store) = (MemoryBroker::default(), MemoryStore::default());
    let first = message("orders.order-placed.v1", "a");
    broker.publish(first.clone()).await.unwrap();
    let consumer = receiving(&broker, &store).await;
    broker.publish(first).await.unwrap();
    until_received(&broker, &store).await;
    let started = Instant::now();
    let next = send(&broker, "orders.order-placed.v1", "a").await;
    until("it is handled", || async { row_status(&store, next) == Some(Status::Dispatched) }).await;
    assert!(started.elapsed() < Duration::from_secs(1), "{:?}", started.elapsed());
    consumer.stop().await;
}

/// The rows of the other instance may be deleted already.
#[outbox_tests::test(start_paused = true)]
async fn what_another_instance_has_received_is_not_stored_again() {
    let (broker, store) = (MemoryBroker::default(), MemoryStore::default());
    send(&broker, "orders.order-placed.v1", "a").await;
    let consumer = receiving(&broker, &store).await;
    let second = PositionChange { from: position(1), to: position(2) };
    store.store_received("mail", &[], &second).await.unwrap();
    let second = send(&broker, "orders.order-placed.v1", "a").await;
    let third = send(&broker, "orders.order-placed.v1", "a").await;
    until("the third is handled", || async { row_status(&store, third) == Some(Status::Dispatched) }).await;
    assert_eq!(row_status(&store, second), None);
    consumer.stop().await;
}

#[outbox_tests::test]
async fn unknown_events_are_skipped_and_unknown_versions_hold_up_their_key() {
    let (broker, store) = (MemoryBroker::default(), MemoryStore::default());
    let unknown = send(&broker, "payments.payment-received.v1", "a").await;
    let newer = send(&broker, "orders.order-placed.v9", "a").await;
    let behind = send(&broker, "orders.order-placed.v1", "a").await;
    let other = send(&broker, "orders.order-placed.v1", "b").await;
    let router = Router::builder().on("tests.ignore", ignore).build().unwrap();
    let consumer = Running::consume(Consumer::new(broker.subscribe("mail", "orders"), store.clone(), router));
    until("the other key is handled", || async { row_status(&store, other) == Some(Status::Dispatched) })
        .await;
    consumer.stop().await;
    assert_eq!(row_status(&store, unknown), Some(Status::Dispatched));
    assert_eq!([newer, behind].map(|id| row_status(&store, id)), [Some(Status::Pending); 2]);
}

#[outbox_tests::test]
async fn unhandled_events_wait_on_request_for_a_build_that_handles_them() {
    async fn ship(_: OrderShipped) -> Result<(), HandlerError> {
        Ok(())
    }
    let (broker, store) = (MemoryBroker::default(), MemoryStore::default());
    let mut shipped = message("orders.order-shipped.v1", "a");
    shipped.payload = r#"{"carrier":"us"}"#.into();
    let id = shipped.message_id;
    broker.publish(shipped).await.unwrap();
    let consumer =
        |router| Consumer::new(broker.subscribe("mail", "orders"), store.clone(), router).keep_unhandled();
    let old = Running::consume(consumer(Router::builder().on("tests.ignore", ignore).build().unwrap()));
    until("the event is stored", || async { row_status(&store, id) == Some(Status::Pending) }).await;
    old.stop().await;
    let new = Running::consume(consumer(Router::builder().on("tests.ship", ship).build().unwrap()));
    until("it is handled", || async { row_status(&store, id) == Some(Status::Dispatched) }).await;
    new.stop().await;
}

#[outbox_tests::test]
async fn an_old_instance_keeps_events_that_only_a_new_one_handles() {
    async fn ship(_: OrderShipped) -> Result<(), HandlerError> {
        Ok(())
    }
    let (broker, store) = (MemoryBroker::default(), MemoryStore::default());
    let old = Router::builder().on("tests.ignore", ignore).build().unwrap();
    let old = Running::consume(Consumer::new(broker.subscribe("mail", "orders"), store.clone(), old));
    let new = Router::builder().on("tests.ignore", ignore).on("tests.ship", ship).build().unwrap();
    // The new instance has announced its handlers, and receives nothing itself.
    let nothing = MemoryBroker::default().subscribe("mail", "orders");
    let new = Running::consume(Consumer::new(nothing, store.clone(), new));
    until("both run", || async { store.control().await.unwrap().relays.len() == 2 }).await;
    let shipped = send(&broker, "orders.order-shipped.v1", "a").await;
    until("the event is stored", || async { row_status(&store, shipped).is_some() }).await;
    old.stop().await;
    new.stop().await;
}

#[outbox_tests::test]
async fn a_consumer_keeps_events_of_a_program_that_is_away() {
    let (broker, store) = (MemoryBroker::default(), MemoryStore::default());
    run_program(&store, "worker", "search.index").await;
    let consumer =
        Consumer::new(broker.subscribe("mail", "orders"), store.clone(), Router::builder().build().unwrap());
    let consumer = Running::consume(consumer);
    let placed = send(&broker, "orders.order-placed.v1", "a").await;
    until("the event is stored", || async { row_status(&store, placed).is_some() }).await;
    consumer.stop().await;
}

#[outbox_tests::test]
async fn a_consumer_stops_receiving_while_too_many_events_are_unfinished() {
    async fn wait(_: OrderPlaced, State(is_open): State<Arc<AtomicBool>>) -> Result<(), HandlerError> {
        until("the handler may go on", || async { is_open.load(SeqCst) }).await;
        Ok(())
    }
    let (broker, store, is_open) =
        (MemoryBroker::default(), MemoryStore::default(), Arc::new(AtomicBool::new(false)));
    for _ in 0..50 {
        send(&broker, "orders.order-placed.v1", "").await;
    }
    let router = Router::builder().state(is_open.clone()).on("tests.wait", wait).build().unwrap();
    let consumer =
        Consumer::new(broker.subscribe("mail", "orders"), store.clone(), router).max_unfinished(10);
    let consumer = Running::consume(consumer);
    until("the limit is reached", || async { store.rows().len() == 10 }).await;
    // A consumer without the limit would have received all of them at once.
    assert_eq!(store.rows().len(), 10);
    is_open.store(true, SeqCst);
    until("all are handled", || async {
        store.rows().iter().filter(|row| row.status == Status::Dispatched).count() == 50
    })
    .await;
    consumer.stop().await;
}

#[outbox_tests::test]
async fn a_replay_reads_a_message_after_its_format_is_known() {
    let (broker, store) = (MemoryBroker::default(), MemoryStore::default());
    let event = EventName::new("orders.order-placed", 1);
    let message = Outgoing::new("orders", event.clone(), r#"{"order_id":1,"total_cents":2}"#);
    broker.publish(message).await.unwrap();
    let consumer = || {
        let router = Router::builder().on("tests.ignore", ignore).build().unwrap();
        Consumer::new(broker.subscribe("mail", "orders"), store.clone(), router)
    };
    let old = Running::consume(consumer());
    until("it is a dead letter", || async { store.rows().iter().any(|row| row.status == Status::Dead) })
        .await;
    old.stop().await;

    let new = Running::consume(consumer().read_with(move |message| message.as_event(&event).map(Some)));
    let dead = store.rows()[0].id;
    store.replay(dead, "ann", Some("the format is known now")).await.unwrap();
    until("the event is handled", || async {
        store
            .rows()
            .iter()
            .any(|row| row.envelope.event_type == "orders.order-placed" && row.status == Status::Dispatched)
    })
    .await;
    new.stop().await;
}

/// The first message is shorter than the prefix that the reader removes. The database rejects the second one.
#[outbox_tests::test]
async fn a_message_that_cannot_be_read_or_stored_holds_up_no_other() {
    let (broker, store) = (MemoryBroker::default(), MemoryStore::default());
    let mut messages = ["short", "invalid", "good"].map(|key| message("orders.order-placed.v1", key));
    for message in &mut messages {
        message.payload.splice(..0, *b"12345").for_each(drop);
    }
    messages[0].payload.truncate(3);
    let good = messages[2].message_id;
    for message in messages {
        broker.publish(message).await.unwrap();
    }
    let router = Router::builder().on("tests.ignore", ignore).build().unwrap();
    let consumer = Consumer::new(broker.subscribe("mail", "orders"), store.clone(), router);
    let consumer = Running::consume(consumer.read_with(|message| {
        let mut event = message.with_payload(&message.payload[5..]).event()?;
        if event.ordering_key.as_deref() == Some("invalid") {
            event.correlation_id = Some("x".repeat(1_000));
        }
        Ok(Some(event))
    }));
    until("the last one is handled", || async { row_status(&store, good) == Some(Status::Dispatched) }).await;
    until_received(&broker, &store).await;
    until("the first one is a dead letter", || async {
        store.rows().iter().any(|row| row.status == Status::Dead)
    })
    .await;
    until("the second one is passed on", async || store.rows().len() > 3).await;
    consumer.stop().await;
    let rows = store.rows();
    assert_eq!(rows.len(), 4);
    assert_ne!(rows[3].status, Status::Dispatched, "it is kept");
}

#[outbox_tests::test]
async fn the_health_shows_that_the_broker_is_away() {
    let (broker, store) = (MemoryBroker::default(), MemoryStore::default());
    broker.set_down(true);
    let router = Router::builder().on("tests.ignore", ignore).build().unwrap();
    let consumer = Consumer::new(broker.subscribe("mail", "orders"), store, router);
    let health = consumer.health();
    let consumer = Running::consume(consumer);
    until("it fails", || async {
        matches!(health.status(), HealthStatus::Failing { error, .. } if error.contains("the broker in memory is down"))
    })
    .await;
    broker.set_down(false);
    until("it recovers", || async { health.is_healthy() }).await;
    consumer.stop().await;
}

/// Polls a future once.
async fn is_done<F: Future>(future: &mut Pin<Box<F>>) -> bool {
    poll_fn(|cx| Poll::Ready(future.as_mut().poll(cx).is_ready())).await
}

/// One of several calls stores the messages of all.
async fn a_message_is_not_lost_if_the_call_that_stores_it_is_cancelled(database: &TestDatabase) {
    INBOUND.migrate(&database.db).await.unwrap();
    let local = RowWriter::new(INBOUND.store(database.db.clone()));
    // On a busy machine, the database can answer within one poll. Then nothing is cancelled, and it takes another round.
    let (mut round, mut result) = (0, None);
    while result.is_none() {
        round += 1;
        assert!(round < 100, "no call could be cancelled");
        let publish =
            |key| Box::pin(local.write(message("orders.order-placed.v1", &format!("{key}-{round}"))));
        let [mut first, mut second, mut third] = ["a", "b", "c"].map(publish);
        if is_done(&mut first).await || is_done(&mut second).await || is_done(&mut third).await {
            continue;
        }
        first.await.unwrap();
        // Now the second one stores its message and the third one's.
        if !is_done(&mut second).await {
            drop(second);
            result = Some(third.await);
        }
    }
    let stored = database.count(&format!("in_outbox WHERE ordering_key LIKE '%c-{round}'")).await;
    assert!(result.unwrap().is_err() || stored == 1, "the message is lost");
}
