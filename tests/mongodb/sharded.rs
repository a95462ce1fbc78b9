//! A sharded cluster with two shards and two routers. It is slow to start, so each test has several cases.

use crate::{
    harness::{Mongo, address, connect, own_server, save},
    ledger,
};
use outbox_conformance::{
    events::{OrderPlaced, placed},
    request,
    wait::until,
};
use outbox_mongodb::{
    OutboxStore, OutboxTools, Relay, RelayConfig, Router, StartOptions, State, Transaction,
    doctor::DoctorOptions,
    mongodb::{
        Client, Database,
        bson::{DateTime, Document},
        options::ReadConcern,
    },
    prelude::*,
};
use outbox_tests::{own_server::OwnServer, running::fast};
use std::{
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    time::Duration,
};
use tokio::{process::Command, sync::mpsc};

const SHARDS: [&str; 2] = ["home", "other"];

struct Cluster {
    routers: [OwnServer; 2],
    shards: [OwnServer; 2],
    _config: OwnServer,
}

impl Cluster {
    /// `skew` is how far the clock of the second router is ahead, or empty.
    async fn start(skew: &str) -> Self {
        let start = |variables: [(&'static str, &str); 2]| {
            OwnServer::start_with("mongodb", variables.map(|(name, value)| (name, value.to_owned())).into())
        };
        let config = own_server("--configsvr");
        connect(&config.url).await;
        let settings = ("OWN_SETTINGS", "--shardsvr --setParameter enableTestCommands=1");
        let shards = SHARDS.map(|name| start([("OWN_SET", name), settings]));
        let routers =
            ["", skew].map(|clock| start([("OWN_SERVER", address(&config.url)), ("OWN_CLOCK", clock)]));
        for (name, shard) in SHARDS.iter().zip(&shards) {
            connect(&shard.url).await;
            admin(&routers[0], doc! { "addShard": format!("{name}/{}", address(&shard.url)) }).await;
        }
        Self { routers, shards, _config: config }
    }

    fn url(&self) -> String {
        format!(
            "mongodb://{},{}/?localThresholdMS=1000",
            address(&self.routers[0].url),
            address(&self.routers[1].url)
        )
    }

    /// Creates an outbox on the shard `home`, and `orders` on the other one.
    async fn shop(&self) -> Mongo {
        let mongo = shop_at(&self.routers[0].url).await;
        mongo.admin(doc! { "enableSharding": "shop", "primaryShard": "home" }).await;
        mongo.store.migrate().await.unwrap();
        for name in ["accounts", "books", "orders"] {
            mongo.shard(name, doc! { "_id": 1 }).await;
        }
        move_chunk(&mongo, "orders", doc! { "_id": 1 }, "other").await;
        mongo
    }
}

async fn admin(server: &OwnServer, command: Document) -> Document {
    shop_at(&server.url).await.admin(command).await
}

async fn shop_at(url: &str) -> Mongo {
    Mongo::on(Client::with_uri_str(url).await.unwrap().database("shop"))
}

/// An open transaction can make a migration time out.
async fn move_chunk(mongo: &Mongo, name: &str, with: Document, to: &str) {
    let admin = mongo.db.client().database("admin");
    let command = doc! { "moveChunk": mongo.namespace(name), "find": with, "to": to };
    until("the chunk has moved", async || admin.run_command(command.clone()).await.is_ok()).await;
}

async fn order(tx: Transaction, id: i32) -> Result<(), SaveError> {
    tx.collection("orders").insert_one(&doc! { "_id": id }).await?;
    tx.append_envelope(placed(id)).map(drop)
}

#[tokio::test]
async fn the_conformance_suite_and_the_saves_pass_through_two_routers() {
    let cluster = Cluster::start("").await;
    let mut tests = Command::new(std::env::current_exe().unwrap());
    tests.env("OUTBOX_TEST_MONGODB_URL", cluster.url()).args(["--test-threads=3", "conformance::", "save::"]);
    let output = tests.output().await.unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && report.contains("test conformance::") && report.contains("test save::"),
        "{report}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_promises_hold_through_the_faults_of_a_cluster() {
    // `scripts/checks.sh mongodb` sets it to nothing.
    let skew = std::env::var("OUTBOX_TEST_ROUTER_SKEW").unwrap_or_else(|_| "+600".to_owned());
    let mut cluster = Cluster::start(&skew).await;
    let mongo = cluster.shop().await;
    if !skew.is_empty() {
        the_time_is_that_of_the_shard(&cluster).await;
    }
    Box::pin(a_tx_through_another_router_sees_its_save(&cluster, &mongo)).await;
    Box::pin(a_handler_waits_for_a_late_commit(&cluster, &mongo)).await;
    Box::pin(given_states_have_linearizable_reads(&mongo)).await;
    Box::pin(an_ignored_error_of_another_shard_stores_nothing(&mongo)).await;
    Box::pin(a_new_collection_aborts_a_save(&mongo)).await;
    Box::pin(the_doctor_lists_a_transaction_once(&mongo)).await;
    Box::pin(effects_survive_moves_and_a_killed_router(&mut cluster, &mongo)).await;
    Box::pin(sharded_collections_of_the_outbox_are_refused(&mongo)).await;
}

async fn the_time_is_that_of_the_shard(cluster: &Cluster) {
    let skewed = shop_at(&cluster.routers[1].url).await;
    let router = *skewed.admin(doc! { "hello": 1 }).await.get_datetime("localTime").unwrap();
    let store = DateTime::from_millis(skewed.store.clock().await.unwrap().timestamp_millis());
    assert!((store..router).contains(&DateTime::now()), "{store}, {router}");
}

async fn a_tx_through_another_router_sees_its_save(cluster: &Cluster, mongo: &Mongo) {
    let (sender, mut calls) = mpsc::unbounded_channel();
    let read = async |event: OrderPlaced, tx: Tx, State(calls): State<mpsc::UnboundedSender<bool>>| {
        let orders = tx.begin().await?.collection::<Document>("orders");
        calls.send(orders.find_one(doc! { "_id": event.order_id }).await?.is_some()).unwrap();
        Ok::<_, HandlerError>(())
    };
    let handlers = shop_at(&cluster.routers[1].url).await.store;
    let router = Router::builder().state(handlers).state(sender).on("orders.read", read);
    let relay = Relay::new(mongo.store.clone(), router.build().unwrap());
    for id in 1..=5 {
        mongo.store.save(|tx| order(tx, id)).await.unwrap();
        assert_eq!((relay.pass().await.unwrap().dispatched, calls.try_recv()), (1, Ok(true)));
    }
}

async fn a_handler_waits_for_a_late_commit(cluster: &Cluster, mongo: &Mongo) {
    let (sender, mut calls) = mpsc::unbounded_channel();
    let read = async |_: OrderPlaced,
                      State(db): State<Database>,
                      State(calls): State<mpsc::UnboundedSender<bool>>| {
        calls.send(db.collection::<Document>("orders").find_one(doc! { "_id": 6 }).await?.is_some()).unwrap();
        Ok::<_, HandlerError>(())
    };
    let store =
        MongoStore::connect(&format!("{}&readConcernLevel=majority", cluster.url()), "shop").await.unwrap();
    let options =
        StartOptions::new().config(fast()).router(|router| router.state(sender).on("orders.read", read));
    let relay = options.start(&store).await.unwrap();
    let late = shop_at(&cluster.shards[1].url).await;
    let hang = |mode| late.admin(doc! { "configureFailPoint": "hangBeforeCommitingTxn", "mode": mode });
    hang("alwaysOn").await;
    let release = async {
        let waiting = doc! { "currentOp": 1, "ns": "shop.orders", "prepareReadConflicts": { "$gt": 0 } };
        let waits = async || !late.admin(waiting.clone()).await.get_array("inprog").unwrap().is_empty();
        until("the handler reads", async || !calls.is_empty() || waits().await).await;
        assert_eq!(mongo.count("orders", doc! { "_id": 6 }).await, 0, "a majority read misses it");
        hang("off").await;
    };
    tokio::join!(mongo.store.save(|tx| order(tx, 6)), release).0.unwrap();
    assert_eq!(calls.recv().await, Some(true));
    relay.shutdown().await.unwrap();
}

async fn given_states_have_linearizable_reads(mongo: &Mongo) {
    type Calls = mpsc::UnboundedSender<[Option<ReadConcern>; 2]>;
    let (sender, mut calls): (Calls, _) = mpsc::unbounded_channel();
    let read = async |_: OrderPlaced,
                      State(db): State<Database>,
                      State(store): State<MongoStore>,
                      State(calls): State<Calls>| {
        calls.send([&db, store.database()].map(|db| db.read_concern().cloned())).unwrap();
        Ok::<_, HandlerError>(())
    };
    let db = mongo.db.clone();
    let options = StartOptions::new().config(fast()).shared_pool().router(|router| {
        router.state(MongoStore::new(db.clone())).state(db).state(sender).on("orders.read", read)
    });
    let relay = options.start(&mongo.store).await.unwrap();
    mongo.store.save(|tx| order(tx, 7)).await.unwrap();
    for concern in calls.recv().await.unwrap() {
        assert_eq!(concern, Some(ReadConcern::linearizable()));
    }
    relay.shutdown().await.unwrap();
}

async fn an_ignored_error_of_another_shard_stores_nothing(mongo: &Mongo) {
    let has_run = AtomicBool::new(false);
    let work = async |tx: Transaction| {
        // The error can look like a conflict, which would be retried for half a minute.
        if has_run.swap(true, SeqCst) {
            return Err(SaveError::Over);
        }
        order(tx.clone(), 8).await?;
        let orders = tx.database().collection::<Document>("orders");
        tx.with_session(async |session| {
            Ok(orders.insert_one(doc! { "_id": 1 }).session(session).await.is_ok())
        })
        .await
    };
    let error = mongo.store.transaction(work).await.unwrap_err();
    assert!(!error.is_unknown(), "{error}");
    assert_eq!((mongo.count("orders", doc! {}).await, mongo.count("outbox", doc! {}).await), (7, 7));
}

async fn a_new_collection_aborts_a_save(mongo: &Mongo) {
    let work = async |tx: Transaction| {
        tx.collection("notes").insert_one(&doc! {}).await?;
        order(tx, 8).await
    };
    let error = mongo.store.save(work).await.unwrap_err();
    assert!(!error.is_unknown() && error.to_string().contains("create your collections"), "{error}");
    assert_eq!((mongo.count("orders", doc! {}).await, mongo.count("outbox", doc! {}).await), (7, 7));
}

async fn the_doctor_lists_a_transaction_once(mongo: &Mongo) {
    let mut session = mongo.db.client().start_session().await.unwrap();
    session.start_transaction().await.unwrap();
    for name in ["orders", "books"] {
        mongo.db.collection(name).insert_one(doc! {}).session(&mut session).await.unwrap();
    }
    let mut options = DoctorOptions::default();
    options.long_transaction = Duration::ZERO;
    let diagnosis = mongo.store.examine(&options).await.unwrap();
    assert_eq!(diagnosis.findings.iter().filter(|finding| finding.code == "long-transaction").count(), 1);
    assert_eq!(diagnosis.skipped.iter().map(|check| check.what).collect::<Vec<_>>(), ["replication"]);
    session.abort_transaction().await.unwrap();
}

async fn effects_survive_moves_and_a_killed_router(cluster: &mut Cluster, mongo: &Mongo) {
    // The transactions of the killed router keep their locks until then.
    for shard in &cluster.shards {
        admin(shard, doc! { "setParameter": 1, "transactionLifetimeLimitSeconds": 5 }).await;
    }
    let both = shop_at(&cluster.url()).await;
    let relays = ["one", "two"].map(|name| {
        let config = RelayConfig { name: name.to_owned(), ..RelayConfig::default() };
        both.relay_with(Router::builder().on("books.book", ledger::book), config)
    });
    let count = async || {
        for n in 0..20 {
            ledger::count(&mongo.store, &(n % 4).to_string()).await.unwrap();
        }
    };
    tokio::join!(count(), move_chunk(mongo, "books", doc! { "_id": 1 }, "other"));
    tokio::join!(count(), move_chunk(mongo, "accounts", doc! { "_id": 1 }, "other"));
    cluster.routers[1].stop();
    count().await;
    mongo.until_drained().await;
    mongo.admin(doc! { "movePrimary": "shop", "to": "other" }).await;
    count().await;
    mongo.until_drained().await;
    assert_eq!(mongo.check_books().await, 80);
    for relay in relays {
        relay.stop().await;
    }
}

async fn sharded_collections_of_the_outbox_are_refused(mongo: &Mongo) {
    let refusal = async |store: &MongoStore| store.claim(&request(1)).await.unwrap_err().to_string();
    let second = MongoStore::new(mongo.db.clone());
    mongo.store.check().await.unwrap();
    second.check().await.unwrap();
    mongo.shard("outbox", doc! { "message_id": 1 }).await;
    // A relay's periodic check finds it while all rows are still on one shard.
    second.check_setup().await.unwrap_err();
    assert!(refusal(&second).await.contains("outbox is sharded"));
    move_chunk(mongo, "outbox", doc! { "message_id": 1 }, "home").await;
    save(&mongo.store, &[placed(8)]).await.unwrap();
    assert!(refusal(&mongo.store).await.contains("outbox is sharded"));
    let diagnosis = mongo.store.examine(&DoctorOptions::default()).await.unwrap();
    assert!(diagnosis.findings[0].fix.contains("unshardCollection"), "{diagnosis:?}");
    assert!(outbox_mongodb::start(&mongo.store).await.unwrap_err().to_string().contains("outbox is sharded"));
}
