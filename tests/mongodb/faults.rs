//! Lost answers, slow requests and silent networks, on a server of their own.

use crate::harness::{Mongo, own_server, save};
use outbox_conformance::{
    BESIDE, at, events::placed, ids, mark, request, run_program, subject::Subject, wait::until,
};
use outbox_core::spi::{AttemptOutcome, ClaimRequest, Transition};
use outbox_mongodb::{
    MongoStore, OutboxOperator, OutboxStore, RowId, SaveError, Status, StoreErrorKind,
    mongodb::{
        Client,
        bson::{Document, doc},
    },
    operate::CatchUp,
};
use outbox_tests::{own_server::OwnServer, proxy::Proxy};
use std::time::Duration;

async fn start() -> (OwnServer, Mongo) {
    let server = own_server("--setParameter enableTestCommands=1");
    let mongo = Mongo::at(&server.url).await;
    (server, mongo)
}

/// The same outbox, through a client that fail points can tell from others.
async fn unlucky(server: &OwnServer, mongo: &Mongo) -> MongoStore {
    MongoStore::new(
        Client::with_uri_str(format!("{}&appName=unlucky&heartbeatFrequencyMS=500", server.url))
            .await
            .unwrap()
            .database(mongo.db.name()),
    )
}

/// Returns how often the fail point was reached before.
async fn fail(mongo: &Mongo, mode: Document, mut data: Document) -> i64 {
    data.insert("appName", "unlucky");
    let answer = mongo.admin(doc! { "configureFailPoint": "failCommand", "mode": mode, "data": data }).await;
    answer.get_i64("count").or_else(|_| answer.get_i32("count").map(i64::from)).unwrap()
}

/// Stops the next such request of the unlucky client for three seconds, and runs something else meanwhile.
async fn while_stopped<T>(
    mongo: &Mongo,
    (skip, command): (i32, &str),
    stopped: impl Future<Output = T>,
    meanwhile: impl Future<Output = ()>,
) -> T {
    let data = doc! { "failCommands": [command], "blockConnection": true, "blockTimeMS": 3_000 };
    let reached = fail(mongo, doc! { "skip": skip }, data).await;
    let other = async {
        mongo
            .admin(
                doc! { "waitForFailPoint": "failCommand", "timesEntered": reached + 1, "maxTimeMS": 120_000 },
            )
            .await;
        meanwhile.await;
    };
    tokio::join!(stopped, other).0
}

#[tokio::test]
async fn a_commit_without_an_answer_is_repeated_and_one_that_stays_unknown_is_reported() {
    let (server, mongo) = start().await;
    let store = unlucky(&server, &mongo).await;
    let without_majority = |code| doc! { "failCommands": ["commitTransaction"], "writeConcernError": { "code": code, "errmsg": "test" } };
    // The first two are committed, and the others aren't.
    let faults = [
        without_majority(64),
        without_majority(189),
        doc! { "failCommands": ["commitTransaction"], "closeConnection": true },
        doc! { "failCommands": ["insert"], "closeConnection": true },
        doc! { "failCommands": ["commitTransaction"], "errorCode": 251, "errorLabels": ["TransientTransactionError"] },
    ];
    for (saves, fault) in (1..).zip(faults) {
        fail(&mongo, doc! { "times": 3 }, fault).await;
        save(&store, &[placed(1)]).await.unwrap();
        assert_eq!(mongo.count("outbox", doc! {}).await, saves);
    }
    fail(&mongo, doc! { "times": 9 }, without_majority(100)).await;
    let event = placed(2);
    let error = save(&store, std::slice::from_ref(&event)).await.unwrap_err();
    assert!(
        matches!(&error, SaveError::CommitUnknown { events, .. } if *events == [event.message_id]),
        "{error}"
    );
    until("it was committed", async || mongo.store.find(event.message_id).await.unwrap().is_some()).await;
}

#[tokio::test]
async fn a_claim_that_lacks_a_majority_returns_no_row() {
    let (server, mongo) = start().await;
    mongo.append(&[placed(1)]).await;
    fail(
        &mongo,
        doc! { "times": 1 },
        doc! { "failCommands": ["update"], "writeConcernError": { "code": 64, "errmsg": "test" } },
    )
    .await;
    let error = unlucky(&server, &mongo).await.claim(&request(1, at(0))).await.unwrap_err();
    assert_eq!(error.kind(), StoreErrorKind::Unavailable);
}

#[tokio::test]
async fn a_claim_that_stalls_between_the_first_row_and_the_others_keeps_none() {
    let (server, mongo) = start().await;
    mongo.append(&["a"; 3].map(|key| placed(1).with_ordering_key(key))).await;
    let (slow, own) = (unlucky(&server, &mongo).await, request(9, at(0)));
    let recover = async {
        assert_eq!(
            ids(&mongo.store.claim_ordered(&request(9, at(100)), BESIDE).await.unwrap().rows),
            [RowId(1)]
        );
    };
    assert_eq!(
        while_stopped(&mongo, (1, "update"), slow.claim_ordered(&own, BESIDE), recover).await.unwrap().rows,
        []
    );
    let states: Vec<_> = mongo.rows().await.iter().map(|row| (row.status, row.attempts)).collect();
    assert_eq!(states, [(Status::Claimed, 2), (Status::Pending, 0), (Status::Pending, 0)]);
}

#[tokio::test]
async fn a_row_that_becomes_the_first_while_it_loses_its_turn_gets_it_back() {
    let (server, mongo) = start().await;
    mongo.append(&["a"; 2].map(|key| placed(1).with_ordering_key(key))).await;
    let claim = async |store: &MongoStore, request: ClaimRequest<'_>| {
        (request.token, store.claim_ordered(&request, BESIDE).await.unwrap().rows)
    };
    let (token, first) = claim(&mongo.store, request(1, at(0))).await;
    mark(
        &mongo,
        token,
        &first,
        &Transition::Retry { delay: Duration::from_secs(10), outcome: AttemptOutcome::default() },
        at(0),
    )
    .await;
    let finish_the_first = async {
        let (token, first) = claim(&mongo.store, request(1, at(10))).await;
        assert_eq!(mark(&mongo, token, &first, &Transition::Dispatched, at(10)).await.marked, 1);
    };
    let slow = unlucky(&server, &mongo).await;
    while_stopped(&mongo, (0, "update"), claim(&slow, request(1, at(9))), finish_the_first).await;
    assert_eq!(ids(&claim(&mongo.store, request(1, at(11))).await.1), [RowId(2)]);
}

#[tokio::test]
async fn no_relay_gets_a_row_of_a_key_before_the_deliveries_of_a_catch_up_are_committed() {
    let (server, mongo) = start().await;
    mongo.append(&["a"; 2].map(|key| placed(1).with_ordering_key(key))).await;
    let own = request(1, at(0));
    mark(
        &mongo,
        own.token,
        &mongo.store.claim_ordered(&own, BESIDE).await.unwrap().rows,
        &Transition::Dispatched,
        at(0),
    )
    .await;
    run_program(&mongo.store, "shop", "search.index").await;
    let claim = async {
        let claimed = mongo.store.claim_ordered(&request(1, at(1)), BESIDE).await.unwrap();
        assert_eq!(
            (ids(&claimed.rows), mongo.count("outbox_deliveries", doc! {}).await),
            (vec![RowId(2)], 1)
        );
    };
    let (slow, request) =
        (unlucky(&server, &mongo).await, CatchUp::new("search.index", chrono::DateTime::UNIX_EPOCH));
    while_stopped(&mongo, (0, "insert"), slow.catch_up(&request, "ann", None), claim).await.unwrap();
}

#[tokio::test]
async fn a_silent_network_is_an_outage_that_ends() {
    let (server, mongo) = start().await;
    let proxy = Proxy::before(&server.url).await;
    let store = MongoStore::new(Client::with_uri_str(&proxy.url).await.unwrap().database(mongo.db.name()));
    store.check().await.unwrap();
    proxy.lose_answers();
    assert_eq!(store.claim(&request(1, None)).await.unwrap_err().kind(), StoreErrorKind::Unavailable);
    proxy.fix();
    until("a save succeeds", async || save(&store, &[placed(1)]).await.is_ok()).await;
}
