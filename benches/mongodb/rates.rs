//! Compares saves and drains on one member with the same requests from the driver alone, and with a sharded cluster.

use crate::{KEYS, Ordered, Result, Unordered, bare, servers::Servers, text};
use outbox_mongodb::{
    Relay, Router, Transaction,
    mongodb::{Client, Database},
    prelude::*,
};
use std::{process::Command, sync::Arc, time::Instant};
use tokio::{sync::Semaphore, task::JoinSet};

const WRITERS: u32 = 8;

#[derive(Clone, Copy)]
enum Work {
    Save,
    Drain { is_ordered: bool },
}

pub(crate) async fn run(rounds: u32, events: u32) -> Result {
    let set = Servers::start(1, false).await?;
    let cluster = Servers::start(1, true).await?;
    println!(
        "| work | this library, events/s | bare requests | ratio | ratios of the rounds | sharded, events/s |\n| --- | ---: | ---: | ---: | --- | ---: |"
    );
    let all = [
        ("save a document and an ordered event, 8 writers", Work::Save, events / 5),
        ("drain unordered events", Work::Drain { is_ordered: false }, events),
        ("drain ordered events of 1,000 aggregates", Work::Drain { is_ordered: true }, events),
    ];
    for (name, work, events) in all {
        let mut rates = Vec::new();
        let mut sharded = Vec::new();
        for round in 0..rounds {
            // Each side goes first in turn.
            let first = measure(&set, work, events, round % 2 == 1).await?;
            let second = measure(&set, work, events, round % 2 == 0).await?;
            rates.push(if round % 2 == 0 { (first, second) } else { (second, first) });
            sharded.push(measure(&cluster, work, events, false).await?);
        }
        sharded.sort_by(f64::total_cmp);
        rates.sort_by(|a, b| (a.0 / a.1).total_cmp(&(b.0 / b.1)));
        let ((own, bare), ratios) =
            (rates[rates.len() / 2], rates.iter().map(|(own, bare)| format!("{:.2}", own / bare)));
        println!(
            "| {name} | {own:.0} | {bare:.0} | {:.2} | {} | {:.0} |",
            own / bare,
            ratios.collect::<Vec<_>>().join(", "),
            sharded[sharded.len() / 2]
        );
    }
    println!(
        "\n| backlog of ordered events | events/s | peak memory of the relay's process |\n| ---: | ---: | ---: |"
    );
    drop(cluster);
    for backlog in [events, events * 10] {
        fill(&empty(&set).await?, backlog, true).await?;
        Command::new(std::env::current_exe()?).args(["memory", &set.url, &backlog.to_string()]).status()?;
    }
    Ok(())
}

/// In a process of its own, so that its peak is that of this drain.
pub(crate) async fn drain_for_memory(url: &str, events: u32) -> Result {
    let started = Instant::now();
    drain(MongoStore::new(Client::with_uri_str(url).await?.database("bench")), events).await?;
    let status = std::fs::read_to_string("/proc/self/status")?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).ok_or("no peak")?.trim();
    println!("| {events} | {:.0} | {peak} |", f64::from(events) / started.elapsed().as_secs_f64());
    Ok(())
}

async fn empty(servers: &Servers) -> Result<MongoStore> {
    let db = Client::with_uri_str(&servers.url).await?.database("bench");
    db.drop().await?;
    servers.create(&db, "orders").await?;
    let store = MongoStore::new(db);
    store.migrate().await?;
    Ok(store)
}

async fn measure(servers: &Servers, work: Work, events: u32, is_bare: bool) -> Result<f64> {
    let store = empty(servers).await?;
    let db = &store.database().clone();
    if let Work::Drain { is_ordered } = work {
        fill(&store, events, is_ordered).await?;
    }
    db.client().database("admin").run_command(doc! { "fsync": 1 }).await?;
    let started = Instant::now();
    match work {
        Work::Save => save_all(db, &store, events, is_bare).await?,
        Work::Drain { is_ordered } if is_bare => bare::drain(db, is_ordered).await?,
        Work::Drain { .. } => drain(store, events).await?,
    }
    let rate = f64::from(events) / started.elapsed().as_secs_f64();
    let done = if let Work::Save = work {
        doc! {}
    } else {
        doc! { "status": "dispatched" }
    };
    let rows = db.collection::<()>("outbox").count_documents(done).await?;
    if rows == u64::from(events) {
        Ok(rate)
    } else {
        Err(format!("{rows} of {events} events are done").into())
    }
}

async fn save_all(db: &Database, store: &MongoStore, events: u32, is_bare: bool) -> Result {
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let (db, store) = (db.clone(), store.clone());
        writers.spawn(async move {
            for number in (writer..events).step_by(WRITERS as usize) {
                let save = async |tx: Transaction| {
                    tx.collection("orders").insert_one(&doc! { "_id": number }).await?;
                    tx.append_for("order", number % KEYS, Ordered { number, text: text() })
                };
                if is_bare {
                    bare::save(&db, number).await?;
                } else {
                    store.transaction(save).await?;
                }
            }
            Result::Ok(())
        });
    }
    writers.join_all().await.into_iter().collect()
}

async fn fill(store: &MongoStore, events: u32, is_ordered: bool) -> Result {
    for first in (0..events).step_by(KEYS as usize) {
        let append = |tx: &Transaction, number| {
            if is_ordered {
                tx.append_for("order", number % KEYS, Ordered { number, text: text() })
            } else {
                tx.append(Unordered { text: text() })
            }
        };
        store
            .transaction(async |tx| {
                (first..events.min(first + KEYS)).try_for_each(|number| append(&tx, number).map(drop))
            })
            .await?;
    }
    Ok(())
}

/// Runs a relay with default settings and a handler that does nothing, from its start until its last mark.
async fn drain(store: MongoStore, events: u32) -> Result {
    let calls = Arc::new(Semaphore::new(0));
    let counter = calls.clone();
    let handler = move |_| {
        counter.add_permits(1);
        std::future::ready(Ok::<_, HandlerError>(()))
    };
    let relay = Relay::new(store, Router::builder().on_any("bench.nothing", "bench.*", handler).build()?);
    Ok(relay.run(async move { drop(calls.acquire_many(events).await) }).await?)
}
