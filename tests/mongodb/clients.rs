//! What a relay costs the application's client.

use crate::harness::{Mongo, Traffic, shared_url};
use outbox_conformance::{
    events::{OrderPlaced, placed},
    subject::Subject,
    wait::{TIMEOUT, until},
};
use outbox_mongodb::{
    OutboxOperator, OutboxStore, Relay, RelayConfig, Router, StartError, StartOptions, State,
    mongodb::{Client, Database, event::command::CommandEvent},
    operate::Pause,
    prelude::*,
};
use std::{collections::BTreeSet, future::pending, time::Duration};
use tokio::time::timeout;

fn relay(store: &MongoStore, handler: &str) -> Relay<MongoStore> {
    let router = Router::builder().on(handler, async |_: OrderPlaced| Ok::<_, HandlerError>(()));
    Relay::new(store.clone(), router.build().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_shuts_down_however_its_relay_has_ended() {
    let mongo = Mongo::new().await;
    for end in ["stop", "drop", "pass"] {
        let (traffic, options) = Traffic::record(&shared_url()).await;
        let client = Client::with_options(options).unwrap();
        let store = MongoStore::new(client.database(mongo.db.name()));
        let relay = relay(&store, "mail.send");
        let is_watching = until("the stream is open", async || !traffic.sent("getMore").is_empty());
        match end {
            "stop" => relay.run(is_watching).await.unwrap(),
            "drop" => {
                tokio::select! {
                    ended = relay.run(pending()) => panic!("{ended:?}"),
                    () = is_watching => drop(relay),
                }
            }
            _ => drop(relay.pass().await.unwrap()),
        }
        traffic.clear();
        timeout(TIMEOUT, client.shutdown()).await.unwrap();
        assert!(traffic.sent("getMore").len() <= 1, "{end}");
    }
    mongo.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn change_streams_take_turns_on_two_connections_of_the_application() {
    let mongo = Mongo::new().await;
    let (traffic, options) = Traffic::record(&shared_url()).await;
    let database = Client::with_options(options).unwrap().database(mongo.db.name());
    let mut relays = Vec::new();
    for _ in 0..5 {
        relays.push(relay(&MongoStore::new(database.clone()), "mail.send").spawn().await.unwrap());
    }
    let cursors = || {
        traffic.sent("getMore").iter().map(|sent| sent.get_i64("getMore").unwrap()).collect::<BTreeSet<_>>()
    };
    until("each stream has had a turn", async || cursors().len() >= 5).await;
    let mut waiting = 0;
    for event in traffic.events() {
        match event {
            CommandEvent::Started(started) if started.command_name == "getMore" => waiting += 1,
            CommandEvent::Succeeded(ended) if ended.command_name == "getMore" => waiting -= 1,
            _ => {}
        }
        assert!(waiting <= 2);
    }
    for relay in relays {
        relay.shutdown().await.unwrap();
    }
    mongo.drop().await;
}

#[derive(Clone)]
struct AppState(Database);

async fn use_all_states(
    _: OrderPlaced,
    tx: Tx,
    State(database): State<Database>,
    State(app): State<AppState>,
) -> Result<(), HandlerError> {
    for database in [database, app.0] {
        let invoices = database.collection("invoices");
        tx.begin()
            .await?
            .with_session(async |session| invoices.insert_one(doc! {}).session(session).await)
            .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_gives_the_relay_and_its_handlers_clients_of_their_own() {
    let mongo = Mongo::new().await;
    let store = MongoStore::connect(&shared_url(), mongo.db.name()).await.unwrap().prefixed("events_");
    let options = || {
        StartOptions::new().router(|router| router.state(store.clone()).on("billing.bill", use_all_states))
    };
    assert!(matches!(options().start(&store).await, Err(StartError::Router(_))));
    let mistyped = options().accept_risk("cascades").start(&store).await.unwrap_err().to_string();
    assert!(mistyped.contains("the code and the subject"), "{mistyped}");
    assert!(!store.is_migrated().await.unwrap());

    let options = options().handler_connections(1).state_with(|store| AppState(store.database().clone()));
    let relay = options.start(&store).await.unwrap();
    // Each request of the application's client fails from now on.
    timeout(TIMEOUT, store.database().client().clone().shutdown()).await.unwrap();
    mongo.store.prefixed("events_").save(async |tx| tx.append_envelope(placed(1))).await.unwrap();
    until("the handler has committed", async || mongo.count("invoices", doc! {}).await == 2).await;
    relay.shutdown().await.unwrap();
    mongo.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_also_works_on_the_client_of_the_application() {
    let mongo = Mongo::new().await;
    mongo.append(&[placed(1)]).await;
    let app = AppState(mongo.db.clone());
    let relay = outbox_mongodb::start_with(&mongo.store, |router| {
        router.state(app).on("billing.bill", use_all_states)
    });
    let relay = relay.await.unwrap();
    until("the handler has committed", async || mongo.count("invoices", doc! {}).await == 2).await;
    relay.shutdown().await.unwrap();
    mongo.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_poll_transfers_handlers_only_after_they_have_changed() {
    let mongo = Mongo::new().await;
    let (traffic, options) = Traffic::record(&shared_url()).await;
    let store = MongoStore::with_options(options, mongo.db.name()).unwrap();
    let config = RelayConfig {
        program: "shop".to_owned(),
        poll_max: Duration::from_secs(10),
        ..RelayConfig::default()
    };
    let running = relay(&store, "mail.send").with_config(config.clone()).spawn().await.unwrap();
    traffic.clear();
    let is_heartbeat = |sent: &outbox_mongodb::mongodb::bson::Document| sent.to_string().contains("relay:");
    until("a heartbeat is sent", async || traffic.sent("update").iter().any(is_heartbeat)).await;
    mongo.store.pause(&Pause::All, "ann", None).await.unwrap();
    let control = store.control().await.unwrap();
    assert_eq!((control.pauses.len(), control.relays[0].handlers.len()), (1, 1));
    assert!(!format!("{:?}", traffic.events()).contains("mail.send"));

    // A pass changes the registry without an announcement.
    relay(&mongo.store, "sms.send").with_config(config).pass().await.unwrap();
    assert!(format!("{:?}", store.control().await.unwrap().registry).contains("sms.send"));
    assert!(format!("{:?}", traffic.events()).contains("mail.send"));
    running.shutdown().await.unwrap();
    mongo.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_runs_consumers_whose_handlers_get_no_own_events() {
    let mongo = Mongo::new().await;
    let store = MongoStore::connect(&shared_url(), mongo.db.name()).await.unwrap();
    let broker = outbox_mongodb::testing::MemoryBroker::default();
    let options = || {
        let orders = outbox_mongodb::Publication::new("broker.orders", broker.clone()).events("orders.*");
        StartOptions::new()
            .state_with(|store| AppState(store.database().clone()))
            .router(|router| router.publish(orders.to("orders")).on("billing.bill", use_all_states))
            .consume(broker.subscribe("billing", "orders"), ["billing.bill"])
    };
    let web = options().without_relay().start(&store).await.unwrap();
    store.save(async |tx| tx.append_envelope(placed(1))).await.unwrap();
    web.shutdown().await.unwrap();
    assert!(store.received().is_migrated().await.unwrap(), "workers may lack the right to migrate");

    options().test_relay(&store).await.unwrap().drain().await.assert_all_dispatched();
    assert_eq!((broker.messages().len(), mongo.count("invoices", doc! {}).await), (1, 0));

    let worker = options().start(&store).await.unwrap();
    until("the handler has committed", async || mongo.count("invoices", doc! {}).await == 2).await;
    worker.shutdown().await.unwrap();
    let mut consumer = options().test_consumer(&store).await.unwrap();
    consumer.receive(OrderPlaced { order_id: 2, total_cents: 1 }).await;
    consumer.drain().await.assert_all_dispatched();
    assert_eq!(mongo.count("invoices", doc! {}).await, 4);
    mongo.drop().await;
}
