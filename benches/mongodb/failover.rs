//! Producers and two relays with `Tx` work on three members, while the primary steps down and is killed.
//! In a sharded cluster, chunks also migrate and routers are killed.

use crate::{
    Ordered, Result,
    members::{self, Member},
    servers::{SHARDS, Servers},
    text,
};
use futures_util::TryStreamExt;
use outbox_mongodb::{
    Relay, RelayConfig, Router, Transaction,
    mongodb::{
        Client, Database,
        bson::{Bson, Document},
    },
    prelude::*,
};
use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};
use tokio::{task::JoinSet, time::sleep};

const ACCOUNTS: u32 = 100;
const WRITERS: u32 = 4;

/// The events of one save.
const EACH: u32 = 5;

const TROUBLES: u32 = 6;

async fn book(event: Ordered, tx: Tx, cx: MessageContext) -> std::result::Result<(), HandlerError> {
    let books = tx.begin().await?.collection::<Document>("books");
    books
        .upsert_one(doc! { "_id": cx.aggregate_id() }, doc! { "$push": { "numbers": event.number } })
        .await?;
    Ok(())
}

pub(crate) async fn run(events: u32, is_sharded: bool) -> Result {
    let mut servers = Servers::start(3, is_sharded).await?;
    let (url, started) = (servers.url.clone(), Instant::now());
    // A careless URL, which the store overrides.
    let connect = async || {
        Result::Ok(Client::with_uri_str(format!("{url}&w=1&readPreference=nearest")).await?.database("bench"))
    };
    let db = Client::with_uri_str(&url).await?.database("bench");
    for name in ["accounts", "books"] {
        servers.create(&db, name).await?;
    }
    MongoStore::new(connect().await?).migrate().await?;
    let (mut relays, mut writers, acknowledged) = (Vec::new(), JoinSet::new(), Arc::new(AtomicU32::new(0)));
    for name in ["one", "two"] {
        let store = MongoStore::new(connect().await?);
        let router = Router::builder().state(store.clone()).on("books.book", book).build()?;
        relays.push(
            Relay::new(store, router)
                .with_config(RelayConfig { name: name.to_owned(), ..RelayConfig::default() })
                .spawn()
                .await?,
        );
    }
    for writer in 0..WRITERS {
        writers.spawn(produce(
            MongoStore::new(connect().await?),
            writer,
            events / EACH,
            acknowledged.clone(),
        ));
    }
    for trouble in 1..=TROUBLES {
        until_dispatched(&db, (events * trouble / (TROUBLES + 1)).into()).await;
        if is_sharded {
            disturb_cluster(&mut servers.routers, trouble as usize).await?;
        }
        make_trouble(&mut servers.members, trouble % 2 == 0).await?;
        println!("{:.0?}: {} events are acknowledged", started.elapsed(), acknowledged.load(SeqCst));
    }
    let unknown: u32 = writers.join_all().await.into_iter().sum();
    let saved = db.collection::<Document>("outbox").count_documents(doc! {}).await?;
    until_dispatched(&db, saved).await;
    for relay in relays {
        relay.shutdown().await?;
    }
    println!("{:.0?}: {saved} events are stored; saves with an unknown result: {unknown}", started.elapsed());
    check(&db, acknowledged.load(SeqCst), unknown).await
}

/// Returns the number of saves whose result was unknown.
async fn produce(store: MongoStore, writer: u32, saves: u32, acknowledged: Arc<AtomicU32>) -> u32 {
    let mut unknown = 0;
    // Neighbouring writers save the same account.
    for account in (writer..saves).step_by(WRITERS as usize).map(|save| (save / 2 % ACCOUNTS).to_string()) {
        let save = async |tx: Transaction| {
            let (accounts, own) = (tx.collection::<Document>("accounts"), doc! { "_id": &account });
            accounts.upsert_one(own.clone(), doc! { "$inc": { "number": EACH } }).await?;
            let last = accounts
                .find_one(own)
                .await?
                .and_then(|account| account.get_i32("number").ok())
                .unwrap_or_default()
                .unsigned_abs();
            (last + 1 - EACH..=last).try_for_each(|number| {
                tx.append_for("account", &account, Ordered { number, text: text() }).map(drop)
            })
        };
        while let Err(error) = store.transaction(save).await {
            println!("a save has failed: {error}");
            unknown += u32::from(error.is_unknown());
        }
        acknowledged.fetch_add(EACH, SeqCst);
        // So that saves go on through all troubles.
        sleep(Duration::from_millis(100)).await;
    }
    unknown
}

async fn make_trouble(members: &mut [Member], kills: bool) -> Result {
    let primary = members::primary(members).await?;
    if kills {
        println!("member {primary} is killed");
        members[primary].kill()?;
        // Longer than the others need to elect one of them.
        sleep(Duration::from_secs(15)).await;
        return members[primary].restart();
    }
    println!("member {primary} steps down");
    members[primary]
        .command(doc! { "replSetStepDown": 10, "secondaryCatchUpPeriodSecs": 0, "force": true })
        .await
        .map(drop)
}

/// Moves a chunk of each collection to the other shard, and in every third round kills a router.
async fn disturb_cluster(routers: &mut [Member], round: usize) -> Result {
    let to = SHARDS[round % 2];
    for name in ["bench.accounts", "bench.books"] {
        let command = doc! { "moveChunk": name, "find": { "_id": "0" }, "to": to };
        // An open transaction can make it time out.
        match routers[0].command(command).await {
            Ok(_) => println!("a chunk of {name} is on {to}"),
            Err(error) => println!("a chunk of {name} hasn't moved: {error}"),
        }
    }
    if round % 3 == 1 {
        println!("router {} is killed", round % 2);
        routers[round % 2].kill()?;
        routers[round % 2].restart()?;
    }
    Ok(())
}

async fn until_dispatched(db: &Database, rows: u64) {
    let dispatched = doc! { "finished_at": { "$exists": true } };
    while db.collection::<Document>("outbox").count_documents(dispatched.clone()).await.unwrap_or_default()
        < rows
    {
        sleep(Duration::from_secs(1)).await;
    }
}

/// The book of each account must have each of its numbers once, in order.
async fn check(db: &Database, acknowledged: u32, unknown: u32) -> Result {
    let accounts: Vec<Document> = db.collection("accounts").find(doc! {}).await?.try_collect().await?;
    let (mut committed, mut lost, mut repeated, mut reordered) = (0, 0, 0, 0);
    for account in accounts {
        let book = db
            .collection::<Document>("books")
            .find_one(doc! { "_id": account.get("_id") })
            .await?
            .ok_or("no book")?;
        let numbers: Vec<_> = book.get_array("numbers")?.iter().filter_map(Bson::as_i32).collect();
        let (newest, distinct) = (account.get_i32("number")?, numbers.iter().collect::<BTreeSet<_>>());
        committed += newest.unsigned_abs();
        lost += (1..=newest).filter(|number| !distinct.contains(number)).count();
        repeated += numbers.len() - distinct.len();
        reordered += numbers.windows(2).filter(|pair| pair[0] > pair[1]).count();
    }
    println!(
        "acknowledged {acknowledged}, committed {committed}, lost {lost}, repeated {repeated}, reordered {reordered}"
    );
    let is_right = (acknowledged..=acknowledged + unknown * EACH).contains(&committed)
        && lost + repeated + reordered == 0;
    if is_right { Ok(()) } else { Err("a promise is broken".into()) }
}
