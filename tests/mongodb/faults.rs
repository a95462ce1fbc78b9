//! Lost answers and silent networks, on servers of their own.

use crate::harness::{Mongo, address, own_server, save};
use outbox_conformance::{
    When,
    events::{OrderPlaced, placed},
    request,
    subject::Subject,
    wait::until,
};
use outbox_mongodb::{
    HandlerError, MongoStore, OutboxStore, Relay, Router, SaveError, Status, StoreErrorKind, Tx,
    mongodb::{
        Client,
        bson::{Document, doc},
    },
};
use outbox_tests::{
    command::outbox_on_mongodb,
    own_server::OwnServer,
    proxy::Proxy,
    running::{Running, fast},
};
use std::{
    sync::atomic::{AtomicU32, Ordering::SeqCst},
    time::{Duration, Instant},
};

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
        doc! { "failCommands": ["commitTransaction"], "errorCode": 365 },
        doc! { "failCommands": ["insert"], "errorCode": 365 },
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
    let error = unlucky(&server, &mongo).await.claim(&request(1)).at(0).await.unwrap_err();
    assert_eq!(error.kind(), StoreErrorKind::Unavailable);
    let row = mongo.rows().await.remove(0);
    assert_eq!((row.status, row.attempts, row.claims), (Status::Pending, 0, 1));
}

/// How a server sheds a request. With the label `RetryableError`, the driver would first repeat it by itself.
fn overloaded(command: &str, is_transient: bool) -> Document {
    let mut labels = vec!["SystemOverloadedError"];
    labels.extend(is_transient.then_some("TransientTransactionError"));
    doc! { "failCommands": [command], "errorCode": 462, "errorLabels": labels }
}

#[tokio::test]
async fn an_overloaded_server_is_unavailable_and_a_save_waits_for_it() {
    let (server, mongo) = start().await;
    let store = unlucky(&server, &mongo).await;
    for is_transient in [false, true] {
        fail(&mongo, doc! { "times": 2 }, overloaded("insert", is_transient)).await;
        let began = Instant::now();
        save(&store, &[placed(1)]).await.unwrap();
        assert!(began.elapsed() >= Duration::from_secs(1), "it pauses before each retry");
    }
    assert_eq!(mongo.count("outbox", doc! {}).await, 2);
    fail(&mongo, doc! { "times": 1 }, overloaded("update", false)).await;
    let error = store.claim(&request(1)).at(0).await.unwrap_err();
    assert!(
        error.kind() == StoreErrorKind::Unavailable && error.to_string().contains("overloaded"),
        "{error}"
    );
}

/// The driver may have sent the commit before, so a second transaction could store everything twice.
#[tokio::test]
async fn a_commit_that_an_overloaded_server_sheds_is_repeated_instead_of_its_transaction() {
    let (server, mongo) = start().await;
    let (store, calls) = (unlucky(&server, &mongo).await, AtomicU32::new(0));
    for (saves, is_transient) in [(1, false), (2, true)] {
        fail(&mongo, doc! { "times": 2 }, overloaded("commitTransaction", is_transient)).await;
        let saved = store.transaction(async |tx| {
            calls.fetch_add(1, SeqCst);
            tx.append_envelope(placed(1))
        });
        saved.await.unwrap();
        assert_eq!((calls.load(SeqCst), mongo.count("outbox", doc! {}).await), (saves, saves.into()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_overloaded_server_uses_no_attempt_of_a_handler() {
    let (server, mongo) = start().await;
    mongo.db.create_collection("invoices").await.unwrap();
    mongo.append(&[placed(1)]).await;
    let mut fault = overloaded("insert", false);
    fault.insert("namespace", mongo.namespace("invoices"));
    fail(&mongo, doc! { "times": 1 }, fault).await;
    let bill = async |order: OrderPlaced, tx: Tx| {
        tx.begin().await?.collection("invoices").insert_one(&doc! { "order": order.order_id }).await?;
        Ok::<_, HandlerError>(())
    };
    let store = unlucky(&server, &mongo).await;
    let router = Router::builder().state(store.clone()).on("billing.bill", bill).build().unwrap();
    let relay = Running::start(Relay::new(store, router).with_config(fast()));
    mongo.until_drained().await;
    relay.stop().await;
    let row = mongo.rows().await.remove(0);
    assert!(row.claims > 1, "the first call has failed");
    assert_eq!((row.attempts, mongo.count("invoices", doc! {}).await), (1, 1));
}

#[tokio::test]
async fn a_silent_network_is_an_outage_that_ends() {
    let (server, mongo) = start().await;
    let proxy = Proxy::before(&server.url).await;
    let store = MongoStore::new(Client::with_uri_str(&proxy.url).await.unwrap().database(mongo.db.name()));
    store.check().await.unwrap();
    proxy.lose_answers();
    assert_eq!(store.claim(&request(1)).await.unwrap_err().kind(), StoreErrorKind::Unavailable);
    proxy.fix();
    until("a save succeeds", async || save(&store, &[placed(1)]).await.is_ok()).await;
}

#[tokio::test]
async fn a_commit_that_is_too_large_for_the_cache_has_stored_nothing() {
    let (server, mongo) = start().await;
    fail(&mongo, doc! { "times": 1 }, doc! { "failCommands": ["commitTransaction"], "errorCode": 388 }).await;
    let error = save(&unlucky(&server, &mongo).await, &[placed(1)]).await.unwrap_err();
    assert!(!error.is_unknown() && error.to_string().contains("too large for MongoDB's cache"), "{error}");
    assert_eq!(mongo.count("outbox", doc! {}).await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_tools_report_a_missing_majority_instead_of_a_missing_relay() {
    let [primary, mut secondary, mut arbiter] = [""; 3].map(own_server);
    let members = vec![
        doc! { "_id": 0, "host": address(&primary.url) },
        doc! { "_id": 1, "host": address(&secondary.url), "priority": 0 },
        doc! { "_id": 2, "host": address(&arbiter.url), "arbiterOnly": true },
    ];
    let admin = Client::with_uri_str(&primary.url).await.unwrap().database("admin");
    admin.run_command(doc! { "replSetInitiate": { "_id": "outbox", "members": members } }).await.unwrap();
    let mongo = Mongo::at(&primary.url).await;
    mongo.append(&[placed(1)]).await;
    let url = format!("mongodb://{}/{}?directConnection=true", address(&primary.url), mongo.db.name());
    let doctor = async || outbox_on_mongodb(&url, &["doctor"]).await;
    doctor().await.failed(1, "error[no-relay]");

    secondary.stop();
    until("the doctor notices", async || !doctor().await.out.contains("no-relay")).await;
    doctor().await.failed(1, "error[no-majority]: writes don't reach").failed(1, "not checked: relays");
    outbox_on_mongodb(&url, &["status"]).await.failed(3, "rs.status()");
    arbiter.stop();
    until("the primary steps down", async || doctor().await.out.contains("has no primary")).await;
}
