//! Hand-overs that copy more bytes than one transaction should have.

use crate::{
    harness::{Mongo, Traffic, own_server},
    locks::lock,
};
use outbox_conformance::{BESIDE, When, events::NoteTaken, request, subject::Subject};
use outbox_core::spi::{ClaimRequest, LeaseToken, Mark, MarksHeldUp, Transition};
use outbox_mongodb::{Envelope, OutboxStore, Relay, Router, RowId, Status, prelude::*};
use std::{collections::BTreeSet, error::Error};

const HANDLERS: [&str; 3] = ["mail.send", "sms.send", "search.index"];

fn note(bytes: usize) -> Envelope {
    Envelope::new(&NoteTaken { text: "x".repeat(bytes) }).unwrap()
}

fn relay(store: MongoStore) -> Relay<MongoStore> {
    let handler = async |_: NoteTaken| Ok::<_, HandlerError>(());
    let router = HANDLERS.iter().fold(Router::builder(), |router, id| router.on(id, handler).independent(id));
    Relay::new(store, router.build().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_events_are_handed_over_in_small_transactions() {
    let server = own_server("");
    let mongo = Mongo::at(&server.url).await;
    let events: Vec<_> = (0..12).map(|_| note(500_000)).collect();
    mongo.append(&events).await;
    let (traffic, options) = Traffic::record(&server.url).await;
    // A pass makes no direct calls.
    relay(MongoStore::with_options(options, mongo.db.name()).unwrap()).pass().await.unwrap();
    let copies: Vec<_> =
        traffic.sent("insert").iter().map(|sent| sent.get_array("documents").unwrap().len()).collect();
    assert!(copies.iter().sum::<usize>() >= 36 && copies.iter().all(|copies| *copies <= 8), "{copies:?}");
    assert_eq!(mongo.count("outbox", doc! { "status": "dispatched" }).await, 12);
}

/// Returns hand-overs of rows with the keys a, a and b, each of which needs a transaction of its own.
async fn hand_overs(mongo: &Mongo) -> Vec<Mark> {
    relay(mongo.store.clone()).pass().await.unwrap();
    mongo.append(&["a", "a", "b"].map(|key| note(800_000).with_ordering_key(key))).await;
    let routes = [NoteTaken::NAME];
    let request = ClaimRequest { routes: &routes, ..request(9) };
    let rows = mongo.store.claim_ordered(&request, BESIDE).at(0).await.unwrap().rows;
    let transition = Transition::HandOver {
        handlers: HANDLERS.map(str::to_owned).into(),
        then: Box::new(Transition::Dispatched),
    };
    rows.iter()
        .map(|row| Mark {
            id: row.id,
            token: request.token,
            transition: transition.clone(),
            is_replay: false,
        })
        .collect()
}

async fn states(mongo: &Mongo) -> Vec<Status> {
    mongo.rows().await.iter().map(|row| row.status).collect()
}

#[tokio::test]
async fn a_later_transaction_marks_no_row_behind_a_locked_one() {
    let mongo = Mongo::new().await;
    let marks = hand_overs(&mongo).await;
    let mut session = lock(&mongo, "outbox", 1).await;
    let error = mongo.store.mark(&marks).at(1).await.unwrap_err();
    session.abort_transaction().await.unwrap();
    let held_up = error.source().unwrap().downcast_ref::<MarksHeldUp>().unwrap();
    assert_eq!(held_up.rows, BTreeSet::from([RowId(1), RowId(2)]));
    assert_eq!(states(&mongo).await, [Status::Claimed, Status::Claimed, Status::Dispatched]);
    mongo.drop().await;
}

#[tokio::test]
async fn a_later_transaction_releases_the_rows_behind_a_lost_result() {
    let mongo = Mongo::new().await;
    let mut marks = hand_overs(&mongo).await;
    marks[0].token = LeaseToken::new();
    let report = mongo.store.mark(&marks).at(1).await.unwrap();
    assert_eq!((report.marked, report.lost), (1, 2));
    assert_eq!(states(&mongo).await, [Status::Claimed, Status::Pending, Status::Dispatched]);
    mongo.drop().await;
}
