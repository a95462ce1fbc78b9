//! A handler's writes and its progress commit together.

use crate::{harness::Mongo, ledger, locks::lock};
use outbox_conformance::{
    When,
    events::{OrderNumbered, OrderPlaced, placed, placed_many},
    request,
    subject::Subject,
    wait::until,
};
use outbox_core::testing::{Inspect, MemoryBroker, MemoryStore, TestRelay};
use outbox_mongodb::{
    Batch, ErrorClass, OutboxStore, Publication, Relay, RelayConfig, RetryPolicy, Router, State, Status,
    consume::Consumer, mongodb::bson::Document, prelude::*,
};
use outbox_tests::running::{Running, fast};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::sync::{Notify, Semaphore};

async fn add(tx: &Tx, orders: usize) -> Result<(), HandlerError> {
    let totals = tx.begin().await?.collection::<Document>("totals");
    totals.upsert_one(doc! { "_id": "all" }, doc! { "$inc": { "orders": i32::try_from(orders)? } }).await?;
    Ok(())
}

async fn total(mongo: &Mongo) -> i32 {
    mongo.all("totals", doc! {}).await.first().map_or(0, |all| all.get_i32("orders").unwrap())
}

/// Lets a handler wait between its write and its commit.
#[derive(Clone)]
struct Gate {
    reached: Arc<Notify>,
    open: Arc<Semaphore>,
}

fn waiting_handler() -> (Gate, outbox_mongodb::RouterBuilder) {
    let gate = Gate { reached: Arc::default(), open: Arc::new(Semaphore::new(0)) };
    let handler = async |_: OrderPlaced, tx: Tx, State(gate): State<Gate>| {
        add(&tx, 1).await?;
        gate.reached.notify_one();
        gate.open.acquire().await?.forget();
        Ok::<_, HandlerError>(())
    };
    (gate.clone(), Router::builder().state(gate).on("totals.add", handler))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conflicts_on_one_document_use_no_attempt() {
    let mongo = Mongo::new().await;
    mongo.append(&placed_many(40)).await;
    let relay =
        mongo.relay(Router::builder().on("totals.add", async |_: OrderPlaced, tx: Tx| add(&tx, 1).await));
    mongo.until_drained().await;
    relay.stop().await;
    assert_eq!((total(&mongo).await, mongo.history().await), (40, vec![]));
    mongo.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_that_fails_panics_or_hangs_stores_nothing_and_one_that_succeeded_is_not_repeated() {
    let mongo = Mongo::new().await;
    mongo.append(&[placed(1)]).await;
    let unlucky = async |_: OrderPlaced, tx: Tx, cx: MessageContext| {
        add(&tx, 100).await?;
        tx.begin().await?.append_for("order", 1, OrderNumbered { number: cx.attempt() })?;
        match cx.attempt() {
            1 => Err(HandlerError::transient("no")),
            2 => panic!("no"),
            3 => std::future::pending().await,
            _ => Ok(()),
        }
    };
    let router = Router::builder()
        .on("totals.add", async |_: OrderPlaced, tx: Tx| add(&tx, 1).await)
        .on("totals.unlucky", unlucky);
    let soon = Duration::from_millis(10);
    let config =
        RelayConfig { retry: RetryPolicy { base: soon, cap: soon, ..RetryPolicy::default() }, ..fast() };
    let relay = mongo.relay_with(router.timeout("totals.unlucky", Duration::from_secs(3)), config);
    until("the first row is dispatched", async || mongo.rows().await[0].status == Status::Dispatched).await;
    relay.stop().await;
    let rows = mongo.rows().await;
    assert_eq!(
        (total(&mongo).await, rows.len(), rows[1].envelope.causation_id),
        (101, 2, Some(rows[0].envelope.message_id))
    );
    mongo.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handler_that_outlasts_a_renewal_commits_at_its_first_call() {
    let (mongo, (gate, router)) = (Mongo::new().await, waiting_handler());
    mongo.append(&[placed(1)]).await;
    let relay = mongo.relay_with(router, RelayConfig { lease: Duration::from_secs(9), ..fast() });
    gate.reached.notified().await;
    let ends = async || mongo.rows().await[0].lease.as_ref().unwrap().expires_at;
    let first_end = ends().await;
    until("the lease is renewed", async || ends().await > first_end).await;
    // A second call would wait forever.
    gate.open.add_permits(1);
    mongo.until_drained().await;
    relay.stop().await;
    assert_eq!((total(&mongo).await, mongo.rows().await[0].attempts), (1, 1));
    mongo.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handler_whose_row_another_relay_has_taken_commits_nothing() {
    let (mongo, (gate, router)) = (Mongo::new().await, waiting_handler());
    mongo.append(&[placed(1)]).await;
    let relay = mongo.relay(router);
    gate.reached.notified().await;
    assert_eq!(
        mongo.store.recover(&request(1), outbox_conformance::BESIDE).at(0).await.unwrap().rows.len(),
        1
    );
    // The first call conflicts with the recovery, and the second finds another token.
    gate.open.add_permits(2);
    relay.stop().await;
    assert_eq!((total(&mongo).await, mongo.rows().await[0].progress.len()), (0, 0));
    mongo.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handler_that_commits_its_session_is_an_uncertain_dead_letter() {
    let mongo = Mongo::new().await;
    mongo.append(&[placed(1)]).await;
    let commits = async |_: OrderPlaced, tx: Tx| {
        add(&tx, 1).await?;
        drop(tx.begin().await?.with_session(async |session| session.commit_transaction().await).await);
        Ok::<_, HandlerError>(())
    };
    let relay = mongo.relay(Router::builder().on("totals.add", commits));
    mongo.until_drained().await;
    relay.stop().await;
    let row = mongo.rows().await.remove(0);
    assert_eq!(
        (total(&mongo).await, row.status, row.last_error.unwrap().0),
        (1, Status::Dead, ErrorClass::Uncertain)
    );
    mongo.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batches_and_independent_handlers_commit_each_event_once() {
    let mongo = Mongo::new().await;
    let batch = async |events: Batch<OrderNumbered>, tx: Tx| add(&tx, events.events().count()).await;
    let router = || {
        Router::builder()
            .on_batch("totals.add", 10, batch)
            .on("books.book", ledger::book)
            .independent("books.book")
    };
    let relays = [mongo.relay(router()), mongo.relay(router())];
    for number in 0..90 {
        ledger::count(&mongo.store, &(number % 3).to_string()).await.unwrap();
    }
    mongo.until_drained().await;
    for relay in relays {
        relay.stop().await;
    }
    assert_eq!((total(&mongo).await, mongo.check_books().await), (90, 90));
    mongo.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_commits_once_for_two_copies_and_raises_events_in_the_outbox() {
    let (mongo, broker, event) = (Mongo::new().await, MemoryBroker::default(), placed(1));
    let publication =
        || Publication::new("broker.orders", broker.clone()).event::<OrderPlaced>().to("orders");
    for events in [vec![event.clone()], vec![event, placed(2)]] {
        let producer = MemoryStore::default();
        producer.append_envelopes(&events).unwrap();
        TestRelay::new(producer, Router::builder().publish(publication()).build().unwrap())
            .drain()
            .await
            .assert_all_dispatched();
    }
    let received = mongo.store.received();
    received.migrate().await.unwrap();
    let handler = async |order: OrderPlaced, tx: Tx| {
        tx.begin().await?.append_for("order", order.order_id, OrderNumbered { number: 1 })?;
        add(&tx, 1).await
    };
    let router = |store: &MongoStore| {
        Router::builder().state(store.clone()).on("totals.add", handler).build().unwrap()
    };
    let refusal = Relay::new(received.clone(), router(&mongo.store)).pass().await.unwrap_err().to_string();
    assert!(refusal.contains("give both the same store"), "{refusal}");
    let consumer = Running::consume(Consumer::new(
        broker.subscribe("totals", "orders"),
        received.clone(),
        router(&received),
    ));
    until("both orders are counted", async || total(&mongo).await == 2).await;
    consumer.stop().await;
    assert_eq!((received.all_rows().await.unwrap().len(), mongo.rows().await.len()), (2, 2));
    mongo.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_timeout_after_write_conflicts_names_them() {
    let mongo = Mongo::new().await;
    mongo.collection("totals").insert_one(doc! { "_id": "all" }).await.unwrap();
    mongo.append(&[placed(1)]).await;
    let mut session = lock(&mongo, "totals", "all").await;
    let router = Router::builder().on("totals.add", async |_: OrderPlaced, tx: Tx| add(&tx, 1).await);
    let relay = mongo.relay(router.timeout("totals.add", Duration::from_secs(2)));
    until("an error names the conflicts", async || {
        mongo
            .count("outbox_attempts", doc! { "class": "timeout", "error": { "$regex": "write conflicts" } })
            .await
            > 0
    })
    .await;
    session.abort_transaction().await.unwrap();
    relay.stop().await;
    mongo.drop().await;
}

/// The README recommends both forms.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_document_for_each_event_and_one_batch_at_a_time_need_few_calls() {
    let mongo = Mongo::new().await;
    mongo.db.create_collection("invoices").await.unwrap();
    mongo.append(&placed_many(100)).await;
    let calls = Arc::<[AtomicU32; 2]>::default();
    let bill = async |order: OrderPlaced, tx: Tx, State(calls): State<Arc<[AtomicU32; 2]>>| {
        calls[0].fetch_add(1, SeqCst);
        tx.begin().await?.collection("invoices").insert_one(&doc! { "order": order.order_id }).await?;
        Ok::<_, HandlerError>(())
    };
    let count = async |orders: Batch<OrderPlaced>, tx: Tx, State(calls): State<Arc<[AtomicU32; 2]>>| {
        calls[1].fetch_add(1, SeqCst);
        add(&tx, orders.len()).await
    };
    let router = Router::builder().state(calls.clone()).on("billing.bill", bill);
    let relay = mongo.relay(router.on_batch("totals.add", 100, count).max_running("totals.add", 1));
    mongo.until_drained().await;
    relay.stop().await;
    assert_eq!((total(&mongo).await, mongo.count("invoices", doc! {}).await), (100, 100));
    assert!(calls.iter().all(|calls| calls.load(SeqCst) < 150), "{calls:?}");
    mongo.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn update_and_read_returns_the_changed_document_and_belongs_to_the_transaction() {
    let mongo = Mongo::new().await;
    mongo.append(&[placed(1)]).await;
    let read = Arc::new(std::sync::Mutex::new(Vec::new()));
    let seen = read.clone();
    let handler = move |_: OrderPlaced, tx: Tx, cx: MessageContext| {
        let seen = seen.clone();
        async move {
            add(&tx, 1).await?;
            let totals = tx.begin().await?.collection::<Document>("totals");
            for id in ["all", "missing"] {
                let changed =
                    totals.update_and_read(doc! { "_id": id }, doc! { "$inc": { "orders": 10 } }).await?;
                seen.lock().unwrap().push(changed.map(|total| total.get_i32("orders").unwrap()));
            }
            if cx.attempt() == 1 { Err(HandlerError::transient("undo it")) } else { Ok(()) }
        }
    };
    let relay = mongo.relay(Router::builder().on("totals.add", handler));
    mongo.until_drained().await;
    relay.stop().await;
    assert_eq!(*read.lock().unwrap(), [Some(11), None, Some(11), None]);
    assert_eq!((total(&mongo).await, mongo.all("totals", doc! {}).await.len()), (11, 1));
}
