//! Measures tenants that are down, and a rate over three relays.
//!
//! Usage: `limits URL [ROUNDS]`. It empties the outbox of that database.

#![allow(clippy::print_stdout)] // It prints its results.

use outbox_benches::{Backlog, OrderPlaced, connect, fill};
use outbox_core::{HandlerError, MessageContext, Relay, Router};
use outbox_seaorm::SeaOrmStore;
use sea_orm::{ConnectionTrait, DatabaseConnection};
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::time::sleep;

const TENANTS: u32 = 1_000;
const EVENTS: u32 = 50_000;
const SECOND: Duration = Duration::from_secs(1);

/// The successful calls, with the numbers of their events.
type Calls = Arc<Mutex<Vec<(Instant, u64)>>>;

#[tokio::main]
async fn main() {
    let url = std::env::args().nth(1).expect("usage: limits URL [ROUNDS]");
    let rounds = std::env::args().nth(2).map_or(5, |rounds| rounds.parse().expect("a number of rounds"));
    let db = connect(&url).await;
    for backlog in [Backlog::Unordered, Backlog::Keys(TENANTS as usize)] {
        let mut ratios = Vec::new();
        for _ in 0..rounds {
            let all_up = healthy_rate(&db, backlog, false).await;
            ratios.push(healthy_rate(&db, backlog, true).await / all_up);
        }
        ratios.sort_by(f64::total_cmp);
        println!("tenants, {}: {:.2}, of {ratios:.2?}", backlog.name(), ratios[ratios.len() / 2]);
    }
    for rate in [10, 100, 1_000] {
        shared_rate(&url, rate).await;
    }
}

/// Each tenth tenant can be down. Returns the events per second of the others. An endpoint answers in a millisecond.
async fn healthy_rate(db: &DatabaseConnection, backlog: Backlog, some_are_down: bool) -> f64 {
    fill(db, backlog, EVENTS as usize).await;
    let calls = Calls::default();
    let log = calls.clone();
    let call = move |OrderPlaced { order_id, .. }| {
        let log = log.clone();
        async move {
            sleep(Duration::from_millis(1)).await;
            if !order_id.is_multiple_of(10) {
                log.lock().expect("no panic").push((Instant::now(), order_id));
            } else if some_are_down {
                return Err(HandlerError::unavailable("503"));
            }
            Ok(())
        }
    };
    let tenant = |message: &MessageContext| {
        let event: OrderPlaced = serde_json::from_str(message.payload()).ok()?;
        Some((event.order_id % u64::from(TENANTS)).to_string())
    };
    let router = Router::builder().on("bench.webhook", call).circuit_by("bench.webhook", tenant);
    let healthy = EVENTS / 10 * 9;
    let calls = run(std::slice::from_ref(db), &router.build().expect("a router"), &calls, healthy).await;
    f64::from(healthy) / (calls[calls.len() - 1].0 - calls[0].0).as_secs_f64()
}

/// Three relays with their own pools handle the events of twelve seconds.
async fn shared_rate(url: &str, rate: u32) {
    let (pools, events) = ([connect(url).await, connect(url).await, connect(url).await], rate * 12);
    fill(&pools[0], Backlog::Keys(1_000), events as usize).await;
    let calls = Calls::default();
    let log = calls.clone();
    let call = move |event: OrderPlaced| {
        log.lock().expect("no panic").push((Instant::now(), event.order_id));
        async { Ok::<_, HandlerError>(()) }
    };
    let router = Router::builder().on("bench.crm", call).rate("bench.crm", rate, SECOND);
    let calls = run(&pools, &router.build().expect("a router"), &calls, events).await;
    let reached =
        f64::from(events - 1) / (calls[calls.len() - 1].0 - calls[0].0).as_secs_f64() / f64::from(rate);
    let in_a_second = |(place, first): (usize, &(Instant, _))| {
        calls.partition_point(|call| call.0 < first.0 + SECOND) - place
    };
    let most = calls.iter().enumerate().map(in_a_second).max().unwrap_or_default();
    let repeated = calls.len() - calls.iter().map(|call| call.1).collect::<BTreeSet<_>>().len();
    println!("rate {rate}/s: {reached:.3} of it, at most {most} in a second, {repeated} repeated calls");
}

/// Runs a relay on each pool until there are so many calls.
async fn run(
    pools: &[DatabaseConnection],
    router: &Router,
    calls: &Calls,
    count: u32,
) -> Vec<(Instant, u64)> {
    pools[0].execute_unprepared("DELETE FROM outbox_deliveries").await.expect("an empty table");
    let mut relays = Vec::new();
    for db in pools {
        relays.push(Relay::new(SeaOrmStore::new(db.clone()), router.clone()).spawn().await.expect("a start"));
    }
    while calls.lock().expect("no panic").len() < count as usize {
        sleep(Duration::from_millis(20)).await;
    }
    for relay in relays {
        relay.shutdown().await.expect("a stop");
    }
    calls.lock().expect("no panic").clone()
}
