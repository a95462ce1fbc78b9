//! Documents and their events are stored together, or not at all.

use crate::{
    harness::{Mongo, save},
    ledger,
};
use outbox_conformance::{
    events::{NoteTaken, OrderNumbered, placed},
    subject::Subject,
    wait::{polls, until},
};
use outbox_core::{StoreError, StoreErrorKind};
use outbox_mongodb::{
    Envelope, StartError, Transaction,
    mongodb::{self, bson::Document},
    prelude::*,
};
use std::{
    assert_matches,
    error::Error,
    sync::{
        Mutex,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
};
use tokio::task::JoinSet;

async fn order(tx: &Transaction, id: i32) -> Result<(), SaveError> {
    tx.collection("orders").insert_one(&doc! { "_id": id }).await?;
    tx.append_envelope(placed(id)).map(drop)
}

async fn stored(mongo: &Mongo) -> (u64, u64) {
    (mongo.count("orders", doc! {}).await, mongo.count("outbox", doc! {}).await)
}

#[tokio::test]
async fn a_duplicate_key_is_the_source_of_its_error() {
    let mongo = Mongo::new().await;
    mongo.store.transaction(async |tx| order(&tx, 1).await).await.unwrap();
    let error = mongo.store.transaction(async |tx| order(&tx, 1).await).await.unwrap_err();
    let source = error.source().and_then(|source| source.downcast_ref::<mongodb::error::Error>());
    assert!(source.is_some_and(|source| source.to_string().contains("E11000")), "{error:?}");
    let failed = || StoreError::new(StoreErrorKind::Other, "the cause");
    assert!(SaveError::Store(failed()).source().is_some_and(<dyn Error>::is::<StoreError>));
    assert!(StartError::Migration(failed()).source().is_some_and(<dyn Error>::is::<StoreError>));
    mongo.drop().await;
}

#[tokio::test]
async fn a_failed_save_stores_nothing_and_runs_once() {
    let (mongo, runs) = (Mongo::new().await, AtomicU32::new(0));
    mongo.store.transaction(async |tx| order(&tx, 1).await).await.unwrap();
    let first = mongo.rows().await.remove(0).envelope;
    // On a cluster, this collection is on the outbox's shard. `sharded` has the case of another shard.
    mongo.collection("notes").insert_one(doc! { "_id": 1 }).await.unwrap();
    let fails = async |step: u8| {
        let work = async |tx: Transaction| {
            runs.fetch_add(1, SeqCst);
            order(&tx, 2).await?;
            match step {
                0 => Err(SaveError::Over),
                1 => order(&tx, 1).await,
                // The server has ended the transaction, and would now say that it can be repeated.
                2 => order(&tx, 1).await.or(Ok(())),
                3 => {
                    tx.collection("orders").insert_one(&doc! { "text": "x".repeat(17 << 20) }).await.map(drop)
                }
                4 => tx.append(NoteTaken { text: "x".repeat(2 << 20) }).map(drop).or(Ok(())),
                5 => tx.append(OrderNumbered { number: 1 }).map(drop),
                6 => {
                    let notes = tx.database().collection::<Document>("notes");
                    tx.with_session(async |session| {
                        Ok(notes.insert_one(doc! { "_id": 1 }).session(session).await.is_ok())
                    })
                    .await
                    .map(drop)
                }
                7 => tx.with_session(async |_| Ok(order(&tx, 3).await)).await?,
                _ => tx.append_envelope(first.clone()).map(drop),
            }
        };
        let error = mongo.store.transaction(work).await.unwrap_err();
        assert_eq!(
            (stored(&mongo).await, runs.swap(0, SeqCst), error.is_unknown()),
            ((1, 1), 1, false),
            "{error}"
        );
        error
    };
    assert_matches!(fails(0).await, SaveError::Over);
    assert_matches!(fails(1).await, SaveError::Database(_));
    assert_matches!(fails(2).await, SaveError::Ignored(text) if text.contains("duplicate key"));
    assert_matches!(fails(3).await, SaveError::Database(_));
    assert_matches!(fails(4).await, SaveError::Ignored(_));
    assert_matches!(fails(5).await, SaveError::Event(_));
    assert_matches!(fails(6).await, SaveError::Ignored(_));
    assert_matches!(fails(7).await, SaveError::SessionInUse);
    assert_matches!(fails(8).await, SaveError::AlreadyStored(id) if id == first.message_id);
    mongo.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn saves_of_one_aggregate_run_again_and_get_ids_in_the_order_of_their_commits() {
    let (mongo, mut writers) = (Mongo::new().await, JoinSet::new());
    for _ in 0..4 {
        let store = mongo.store.clone();
        writers.spawn(async move {
            for _ in 0..15 {
                ledger::count(&store, "ann").await.unwrap();
            }
        });
    }
    writers.join_all().await;
    let payloads: Vec<_> = mongo.rows().await.into_iter().map(|row| row.envelope.payload).collect();
    assert_eq!(payloads, (1..=60).map(|number| format!(r#"{{"number":{number}}}"#)).collect::<Vec<_>>());
    mongo.drop().await;
}

/// The two saves write no document in common, so only the lock of the key tells them apart.
#[tokio::test]
async fn a_save_runs_again_if_another_one_of_its_key_has_committed_since_it_began() {
    let (mongo, runs) = (Mongo::new().await, AtomicU32::new(0));
    let work = async |tx: Transaction| {
        order(&tx, 1).await?;
        if runs.fetch_add(1, SeqCst) == 0 {
            save(&mongo.store, &[placed(2).with_ordering_key("k")]).await?;
        }
        tx.append_envelope(placed(3).with_ordering_key("k"))
    };
    mongo.store.transaction(work).await.unwrap();
    assert_eq!((runs.into_inner(), stored(&mongo).await), (2, (1, 3)));
    mongo.drop().await;
}

#[tokio::test]
async fn a_cancelled_save_stores_both_or_neither_and_frees_its_documents() {
    let (mongo, leaked) = (Mongo::new().await, Mutex::new(Vec::new()));
    for times in 1..12 {
        let work = async |tx: Transaction| {
            leaked.lock().unwrap().push(tx.clone());
            order(&tx, times).await
        };
        drop(polls(times.try_into().unwrap(), mongo.store.transaction(work)).await);
        // This one conflicts until the first is aborted or committed.
        let again = mongo.store.transaction(async |tx| order(&tx, times).await).await;
        assert_matches!(again, Ok(()) | Err(SaveError::Database(_)));
    }
    until("each order has one event", async || stored(&mongo).await == (11, 11)).await;
    let leaked = leaked.into_inner().unwrap();
    assert_matches!(order(leaked.last().unwrap(), 99).await, Err(SaveError::Over));
    assert_eq!(stored(&mongo).await, (11, 11));
    mongo.drop().await;
}

#[tokio::test]
async fn a_session_that_the_application_has_committed_is_reported_and_gets_no_event() {
    let mongo = Mongo::new().await;
    let work = async |tx: Transaction| {
        let orders = tx.database().collection::<Document>("orders");
        tx.with_session(async |session| orders.insert_one(doc! {}).session(session).await).await?;
        drop(tx.with_session(async |session| session.commit_transaction().await).await);
        tx.append_envelope(placed(1))
    };
    let error = mongo.store.transaction(work).await.unwrap_err();
    assert!(matches!(error, SaveError::Ended) && error.is_unknown());
    assert_eq!(stored(&mongo).await, (1, 0));
    mongo.drop().await;
}

#[tokio::test]
async fn texts_with_dollars_and_dots_stay_as_they_were() {
    let mongo = Mongo::new().await;
    let payload = r#"{"$set":{"a.b":"$turn_at"},"$date":1e400, "n":18446744073709551616}"#;
    let event =
        Envelope::stored(placed(1).message_id, "orders.order-placed".to_owned(), 1, payload.to_owned())
            .with_aggregate("$type", "$$NOW")
            .with_ordering_key("$queue.x")
            .with_header("$where", "$payload")
            .with_header("a.b\0", "\0");
    save(&mongo.store, std::slice::from_ref(&event)).await.unwrap();
    let request = outbox_conformance::request(1);
    let request = outbox_core::spi::ClaimRequest { claimed_by: "$status", ..request };
    let claimed =
        outbox_mongodb::OutboxStore::claim_ordered(&mongo.store, &request, outbox_conformance::BESIDE)
            .await
            .unwrap();
    let back = &claimed.rows[0].envelope;
    assert_eq!(
        (&back.payload, &back.headers, &back.ordering_key, &back.aggregate_id),
        (&event.payload, &event.headers, &event.ordering_key, &event.aggregate_id)
    );
    assert_eq!(mongo.row(&event).await.lease.unwrap().claimed_by, "$status");
    mongo.drop().await;
}
