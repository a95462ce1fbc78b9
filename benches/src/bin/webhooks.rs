//! Compares webhooks with the HTTP client alone and with an empty handler.
//!
//! Usage: `webhooks URL [ROUNDS]`. It empties the outbox of that database. The endpoints run in this process.

#![allow(clippy::print_stdout)] // It prints its results.

use outbox_benches::{Backlog, OrderPlaced, connect, fill};
use outbox_core::{HandlerError, Relay, Router, RouterBuilder, publish::Outgoing};
use outbox_seaorm::SeaOrmStore;
use outbox_webhooks::{Endpoint, Endpoints, Secret, Webhooks};
use sea_orm::DatabaseConnection;
use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use tokio::{net::TcpListener, task::JoinSet, time::sleep};

const EVENTS: usize = 20_000;
/// The requests at once of the client alone: the default `concurrency` of a relay.
const CONCURRENCY: usize = 32;

/// A hundred customers. Each event belongs to one.
struct Customers(Endpoint);

impl Endpoints for Customers {
    async fn of_event(&self, event: &Outgoing) -> Result<Vec<String>, HandlerError> {
        Ok(vec![(serde_json::from_slice::<OrderPlaced>(&event.payload)?.order_id % 100).to_string()])
    }

    async fn find(&self, _: &str) -> Result<Option<Endpoint>, HandlerError> {
        Ok(Some(self.0.clone()))
    }

    async fn gone(&self, _: &str) -> Result<(), HandlerError> {
        Ok(())
    }
}

#[tokio::main]
async fn main() {
    let db = connect(&std::env::args().nth(1).expect("usage: webhooks URL [ROUNDS]")).await;
    let rounds = std::env::args().nth(2).map_or(3, |rounds| rounds.parse().expect("a number of rounds"));
    println!(
        "| events | an endpoint takes | client alone | empty handler | webhooks | ratio to the lower |\n|{}",
        " --- |".repeat(6)
    );
    for backlog in [Backlog::Unordered, Backlog::Keys(1_000)] {
        for delay in [0, 10].map(Duration::from_millis) {
            let mut results = Vec::new();
            for _ in 0..rounds {
                results.push(round(&db, backlog, delay).await);
            }
            results.sort_by(|a, b| a[3].total_cmp(&b[3]));
            let [client, empty, webhooks, ratio] = results[results.len() / 2];
            println!(
                "| {} | {delay:?} | {client:.0}/s | {empty:.0}/s | {webhooks:.0}/s | {ratio:.2} |",
                backlog.name()
            );
        }
    }
}

async fn round(db: &DatabaseConnection, backlog: Backlog, delay: Duration) -> [f64; 4] {
    let (calls, listener) =
        (Arc::new(AtomicUsize::new(0)), TcpListener::bind("127.0.0.1:0").await.expect("a port"));
    let (url, counted) = (format!("http://{}", listener.local_addr().expect("an address")), calls.clone());
    let answer = async move |_: String| {
        if !delay.is_zero() {
            sleep(delay).await;
        }
        counted.fetch_add(1, Relaxed);
    };
    let server = tokio::spawn(axum::serve(listener, axum::Router::new().fallback(answer)).into_future());
    let client = client_alone(&url, &calls).await;
    let counted = calls.clone();
    let empty = Router::builder().on("bench.empty", move |_: OrderPlaced| {
        counted.fetch_add(1, Relaxed);
        async { Ok::<_, HandlerError>(()) }
    });
    let empty = drain(db, backlog, empty, &calls).await;
    let endpoint = Endpoint::new(&url, &Secret::generate().expect("a secret").expose()).expect("an endpoint");
    let webhooks = Webhooks::new(SeaOrmStore::new(db.clone()), Customers(endpoint)).events("*");
    let webhooks =
        webhooks.allow(|address| address.is_loopback()).add_to(Router::builder()).expect("settings");
    let webhooks = drain(db, backlog, webhooks, &calls).await;
    server.abort();
    [client, empty, webhooks, webhooks / client.min(empty)]
}

/// Returns the calls for each second, when all events have had theirs.
async fn rate(calls: &AtomicUsize) -> f64 {
    let started = Instant::now();
    while calls.load(Relaxed) < EVENTS {
        sleep(Duration::from_millis(2)).await;
    }
    outbox_benches::raw::rate(EVENTS, started.elapsed())
}

async fn client_alone(url: &str, calls: &AtomicUsize) -> f64 {
    let (client, mut senders) =
        (reqwest::Client::builder().no_proxy().build().expect("a client"), JoinSet::new());
    for _ in 0..CONCURRENCY {
        let (client, url) = (client.clone(), url.to_owned());
        senders.spawn(async move {
            for _ in 0..EVENTS / CONCURRENCY {
                client.post(&url).body("x".repeat(200)).send().await.expect("an answer");
            }
        });
    }
    rate(calls).await
}

async fn drain(db: &DatabaseConnection, backlog: Backlog, router: RouterBuilder, calls: &AtomicUsize) -> f64 {
    fill(db, backlog, EVENTS).await;
    calls.store(0, Relaxed);
    let relay = Relay::new(SeaOrmStore::new(db.clone()), router.build().expect("a router"))
        .spawn()
        .await
        .expect("a relay");
    let rate = rate(calls).await;
    relay.shutdown().await.expect("a stop");
    rate
}
