//! Lost answers and silent networks, on servers of their own.

use crate::harness::{Mongo, own_server, save};
use outbox_conformance::{at, events::placed, request, subject::Subject, wait::until};
use outbox_mongodb::{
    MongoStore, OutboxStore, SaveError, Status, StoreErrorKind,
    mongodb::{
        Client,
        bson::{Document, doc},
    },
};
use outbox_tests::{own_server::OwnServer, proxy::Proxy};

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

async fn fail(mongo: &Mongo, mode: Document, mut data: Document) {
    data.insert("appName", "unlucky");
    mongo.admin(doc! { "configureFailPoint": "failCommand", "mode": mode, "data": data }).await;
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
        doc! { "failCommands": ["findAndModify"], "errorCode": 10_107 },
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
    let row = mongo.rows().await.remove(0);
    assert_eq!((row.status, row.attempts, row.claims), (Status::Pending, 0, 1));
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
