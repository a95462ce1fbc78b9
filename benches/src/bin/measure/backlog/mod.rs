//! A relay behind a backlog: what it delays, and what it costs.

mod delays;
mod sizes;

use crate::Size;
use outbox_benches::{OrderPlaced, connect};
use outbox_core::{
    Envelope, EventError, Handler, HandlerError, OutboxEvent, OutboxStore, Relay, RelayConfig, Router,
};
use outbox_seaorm::{Outbox, SeaOrmStore};
use schemars::JsonSchema;
use sea_orm::{DatabaseConnection, TransactionTrait};
use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// A second event, beside [`OrderPlaced`].
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "bench.order-shipped", version = 1, ordering = none)]
struct OrderShipped {
    order_id: u64,
}

pub(crate) async fn run(url: &str, size: Size) {
    let db = connect(url).await;
    println!("* {}", delays::blocked_keys(&db, size).await);
    println!("* {}", delays::slow_events(&db, size).await);
    println!("* {}", delays::killed_relay(&db, size).await);
    println!("* {}", sizes::large_events(&db, size).await);
    println!("* {}", sizes::large_backlog(&db, size).await);
}

/// Stores rows in one transaction.
async fn store(db: &DatabaseConnection, rows: &[Result<Envelope, EventError>]) {
    let rows: Vec<_> = rows.iter().map(|row| row.clone().expect("a small event")).collect();
    let tx = db.begin().await.expect("a transaction");
    Outbox::default().append_envelopes(&tx, &rows).await.expect("rows");
    tx.commit().await.expect("a commit");
}

/// Starts a relay with a handler of each event.
fn start<A, B, P: Handler<A>, S: Handler<B>>(
    db: &DatabaseConnection,
    config: RelayConfig,
    placed: P,
    shipped: S,
) -> JoinHandle<()> {
    let router = Router::builder().on("bench.placed", placed).on("bench.shipped", shipped);
    let store = SeaOrmStore::new(db.clone());
    let relay = Relay::new(store, router.build().expect("a router")).with_config(config);
    tokio::spawn(async move { relay.run(std::future::pending()).await.expect("a relay") })
}

async fn nothing(_: OrderPlaced) -> Result<(), HandlerError> {
    Ok(())
}

/// Stores an event every now and then, and returns how long each one took until it was handled: median and maximum.
async fn delays(
    db: &DatabaseConnection,
    mut handled: tokio::sync::mpsc::UnboundedReceiver<u64>,
    events: u64,
) -> (Duration, Duration) {
    let mut delays = Vec::new();
    for order_id in 1..=events {
        let stored = Instant::now();
        store(db, &[Envelope::new(&OrderShipped { order_id })]).await;
        while handled.recv().await.expect("a relay") != order_id {}
        delays.push(stored.elapsed());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    delays.sort_unstable();
    (delays[delays.len() / 2], delays[delays.len() - 1])
}

/// The store of a relay that runs nothing.
async fn checked(db: &DatabaseConnection) -> SeaOrmStore {
    let store = SeaOrmStore::new(db.clone());
    store.check().await.expect("tables");
    store
}
