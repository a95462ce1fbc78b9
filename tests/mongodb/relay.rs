//! Relays on MongoDB.

use crate::{
    harness::{Mongo, save},
    ledger,
};
use outbox_conformance::{
    events::{OrderNumbered, OrderPlaced, placed},
    repeating,
    subject::Subject,
    wait::until,
};
use outbox_mongodb::{
    ErrorClass, OutboxOperator, RelayConfig, RetryPolicy, Router, State, Status, prelude::*,
};
use outbox_tests::{command::outbox_on_mongodb, running::fast};
use std::{
    cell::Cell,
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    time::Duration,
};

type Seen = Arc<Mutex<BTreeMap<String, Vec<u32>>>>;

fn quick_retries() -> RelayConfig {
    let soon = Duration::from_millis(5);
    RelayConfig {
        retry: RetryPolicy { base: soon, cap: soon, ..RetryPolicy::default() },
        batch_size: 7,
        ..fast()
    }
}

async fn note(
    event: OrderNumbered,
    cx: MessageContext,
    State(seen): State<Seen>,
) -> Result<(), HandlerError> {
    if fastrand::u8(..10) == 0 {
        return Err(HandlerError::transient("not now"));
    }
    seen.lock().unwrap().entry(cx.aggregate_id().unwrap().to_owned()).or_default().push(event.number);
    Ok(())
}

fn numbered(keys: u32, each: u32) -> Vec<outbox_mongodb::Envelope> {
    let event = |n: u32| {
        outbox_mongodb::Envelope::new(&OrderNumbered { number: n / keys })
            .unwrap()
            .with_aggregate("order", &(n % keys).to_string())
    };
    (0..keys * each).map(event).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_relays_with_failures_deliver_each_key_once_and_in_order() {
    let (mongo, seen) = (Mongo::new().await, Seen::default());
    mongo.append(&numbered(4, 60)).await;
    let relays = [(); 3].map(|()| {
        mongo.relay_with(Router::builder().state(seen.clone()).on("tests.note", note), quick_retries())
    });
    mongo.until_drained().await;
    for relay in relays {
        relay.stop().await;
    }
    assert_eq!(
        seen.lock().unwrap().values().cloned().collect::<Vec<_>>(),
        vec![(0..60).collect::<Vec<_>>(); 4]
    );
    mongo.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handler_ends_on_the_newest_event_although_it_catches_up_while_events_arrive() {
    let (mongo, seen) = (Mongo::new().await, Seen::default());
    let relay =
        mongo.relay_with(Router::builder().state(seen.clone()).on("tests.note", note), quick_retries());
    let mut saves = 0;
    let mut save = async || {
        ledger::count(&mongo.store, &(saves % 3).to_string()).await.unwrap();
        saves += 1;
    };
    for _ in 0..3 {
        for _ in 0..9 {
            save().await;
        }
        mongo.until_drained().await;
        // One of the keys is always being saved.
        let (request, has_ended) = (repeating("tests.note", chrono::DateTime::UNIX_EPOCH), Cell::new(false));
        let catch_up = async {
            assert!(mongo.store.catch_up(&request, "bob", None).await.unwrap().is_complete());
            has_ended.set(true);
        };
        let saves = async {
            while !has_ended.get() {
                save().await;
            }
        };
        tokio::join!(catch_up, saves);
        mongo.until_drained().await;
        for account in mongo.all("accounts", doc! {}).await {
            let last = *seen.lock().unwrap()[account.get_str("_id").unwrap()].last().unwrap();
            assert_eq!(last, account.get_i32("number").unwrap().cast_unsigned());
        }
    }
    relay.stop().await;
    mongo.drop().await;
}

/// Another process stores the event, so only the change stream can wake the relay before its next poll. The backlog closes the
/// stream for a while.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_stream_wakes_the_relay() {
    let mongo = Mongo::new().await;
    let hour = Duration::from_hours(1);
    let config = RelayConfig { poll_min: hour, poll_max: hour, batch_size: 500, ..RelayConfig::default() };
    save(&mongo.store, &(1..=500).map(placed).collect::<Vec<_>>()).await.unwrap();
    let relay = mongo.relay_with(
        Router::builder().on("tests.none", async |_: OrderPlaced| Ok::<_, HandlerError>(())),
        config,
    );
    for rows in 501..504 {
        mongo.until_drained().await;
        outbox_on_mongodb(&crate::tools::url(&mongo), &["process-again", "1", "--reason", "test", "--yes"])
            .await
            .success();
        until("the new event is dispatched", async || {
            mongo.count("outbox", doc! { "status": "dispatched" }).await == rows
        })
        .await;
    }
    relay.stop().await;
    mongo.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_without_a_result_is_repeated_only_after_a_replay() {
    let (mongo, calls) = (Mongo::new().await, Arc::new(AtomicU32::new(0)));
    let charge = async |_: OrderPlaced, step: Step, State(calls): State<Arc<AtomicU32>>| {
        let call = async |_| {
            assert!(calls.fetch_add(1, SeqCst) > 0, "the first call is cut short");
            Ok::<_, HandlerError>(())
        };
        step.once(call).await
    };
    let id = mongo.append(&[placed(1)]).await[0];
    let router = Router::builder().state(calls.clone()).on("bank.charge", charge);
    let relay = mongo.relay_with(router, quick_retries());
    mongo.until_drained().await;
    let dead = mongo.row_by_id(id).await;
    assert_eq!(
        (dead.status, dead.last_error.unwrap().0, calls.load(SeqCst)),
        (Status::Dead, ErrorClass::Uncertain, 1)
    );
    let new = mongo.store.replay(id, "ann", None).await.unwrap();
    mongo.until_drained().await;
    relay.stop().await;
    let effects = mongo.store.show(new, false).await.unwrap().effects;
    assert_eq!((effects[0].label(), calls.load(SeqCst)), ("done", 2));
    mongo.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_row_with_an_unknown_value_fails_alone_and_keeps_it() {
    let mongo = Mongo::new().await;
    mongo.append(&[placed(1), placed(2)]).await;
    let newer = doc! { "progress": [{ "handler": "a.b", "state": "newer" }] };
    mongo.collection("outbox").update_one(doc! { "_id": 1 }, doc! { "$set": &newer }).await.unwrap();
    let config = RelayConfig { retry: RetryPolicy { max_attempts: 1, ..RetryPolicy::default() }, ..fast() };
    let relay = mongo.relay_with(
        Router::builder().on("tests.none", async |_: OrderPlaced| Ok::<_, HandlerError>(())),
        config,
    );
    mongo.until_drained().await;
    relay.stop().await;
    assert_eq!(
        mongo
            .count("outbox", doc! { "$and": [newer, { "error.class": "unreadable", "status": "dead" }] })
            .await,
        1
    );
    assert_eq!(mongo.count("outbox", doc! { "status": "dispatched" }).await, 1);
    mongo.drop().await;
}

#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_consumers_keep_the_order_of_unreadable_messages() {
    let mongo = Mongo::new().await;
    Box::pin(outbox_tests::conformance::unreadable::two_consumers_keep_the_order(mongo.store.clone())).await;
    mongo.drop().await;
}
