//! Compares webhooks with the HTTP client alone and with an empty handler. The endpoints run in this process.

use crate::{Size, medians};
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

pub(crate) async fn run(url: &str, size: Size) {
    // Each sender of the client alone gets the same number.
    let (db, events) = (connect(url).await, size.of(20_000).next_multiple_of(CONCURRENCY));
    println!("| events | empty handler | client alone | webhooks | relative to the handler |");
    println!("| --- | ---: | ---: | ---: | ---: |");
    for backlog in [Backlog::Unordered, Backlog::Keys(1_000)] {
        let mut rounds = Vec::new();
        for _ in 0..size.rounds {
            rounds.push(round(&db, backlog, events).await);
        }
        let [empty, client, webhooks, ratio] = medians(&rounds);
        println!("| {} | {empty:.0} | {client:.0} | {webhooks:.0} | {ratio:.2} |", backlog.name());
    }
}

async fn round(db: &DatabaseConnection, backlog: Backlog, events: usize) -> [f64; 4] {
    let (calls, listener) =
        (Arc::new(AtomicUsize::new(0)), TcpListener::bind("127.0.0.1:0").await.expect("a port"));
    let (url, counted) = (format!("http://{}", listener.local_addr().expect("an address")), calls.clone());
    let answer = async move |_: String| {
        counted.fetch_add(1, Relaxed);
    };
    let server = tokio::spawn(axum::serve(listener, axum::Router::new().fallback(answer)).into_future());
    let client = client_alone(&url, &calls, events).await;
    let counted = calls.clone();
    let empty = Router::builder().on("bench.empty", move |_: OrderPlaced| {
        counted.fetch_add(1, Relaxed);
        async { Ok::<_, HandlerError>(()) }
    });
    let empty = drain(db, (backlog, events), empty, &calls).await;
    let endpoint = Endpoint::new(&url, &Secret::generate().expect("a secret").expose()).expect("an endpoint");
    let webhooks = Webhooks::new(SeaOrmStore::new(db.clone()), Customers(endpoint)).events("*");
    let webhooks =
        webhooks.allow(|address| address.is_loopback()).add_to(Router::builder()).expect("settings");
    let webhooks = drain(db, (backlog, events), webhooks, &calls).await;
    server.abort();
    [empty, client, webhooks, webhooks / empty]
}

/// Returns the calls for each second, when all events have had theirs.
async fn rate(calls: &AtomicUsize, events: usize) -> f64 {
    let started = Instant::now();
    while calls.load(Relaxed) < events {
        sleep(Duration::from_millis(2)).await;
    }
    outbox_benches::raw::rate(events, started.elapsed())
}

async fn client_alone(url: &str, calls: &AtomicUsize, events: usize) -> f64 {
    let (client, mut senders) =
        (reqwest::Client::builder().no_proxy().build().expect("a client"), JoinSet::new());
    for _ in 0..CONCURRENCY {
        let (client, url) = (client.clone(), url.to_owned());
        senders.spawn(async move {
            for _ in 0..events / CONCURRENCY {
                client.post(&url).body("x".repeat(200)).send().await.expect("an answer");
            }
        });
    }
    rate(calls, events).await
}

async fn drain(
    db: &DatabaseConnection,
    (backlog, events): (Backlog, usize),
    router: RouterBuilder,
    calls: &AtomicUsize,
) -> f64 {
    fill(db, backlog, events).await;
    calls.store(0, Relaxed);
    let relay = Relay::new(SeaOrmStore::new(db.clone()), router.build().expect("a router"))
        .spawn()
        .await
        .expect("a relay");
    let rate = rate(calls, events).await;
    relay.shutdown().await.expect("a stop");
    rate
}
