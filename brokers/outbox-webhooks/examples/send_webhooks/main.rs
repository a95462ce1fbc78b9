//! An event goes to two endpoints. The reference library of Standard Webhooks verifies the requests.
//!
//! ```text
//! cargo run -p outbox-webhooks --example send_webhooks
//! ```

#![allow(clippy::print_stdout)]

use axum::{
    http::{HeaderMap, StatusCode},
    routing::post,
};
use outbox_seaorm::{OutboxEvent, Relay, Router, SeaOrmStore, append, migrate};
use outbox_webhooks::{Endpoint, Secret, Webhooks};
use schemars::JsonSchema;
use sea_orm::{Database, TransactionTrait};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, error::Error};
use tokio::{net::TcpListener, sync::mpsc};

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "orders.order-placed", version = 1, ordering = key(order_id))]
struct OrderPlaced {
    order_id: i32,
}

/// Starts the server of a customer, and returns its endpoint.
async fn customer(
    name: &'static str,
    received: mpsc::UnboundedSender<String>,
) -> Result<Endpoint, Box<dyn Error>> {
    let (secret, listener) = (Secret::generate()?.expose(), TcpListener::bind("127.0.0.1:0").await?);
    let endpoint = Endpoint::new(&format!("http://{}/", listener.local_addr()?), &secret)?;
    let receive = async move |headers: HeaderMap, body: String| {
        let verified =
            standardwebhooks::Webhook::new(&secret).and_then(|key| key.verify(body.as_bytes(), &headers));
        drop(received.send(format!("{name} got {body}, signature: {verified:?}")));
        if verified.is_ok() { StatusCode::NO_CONTENT } else { StatusCode::UNAUTHORIZED }
    };
    tokio::spawn(axum::serve(listener, axum::Router::new().route("/", post(receive))).into_future());
    Ok(endpoint)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let db = Database::connect("sqlite::memory:").await?;
    migrate(&db).await?;
    let tx = db.begin().await?;
    append(&tx, OrderPlaced { order_id: 42 }).await?; // next to the changes of your service
    tx.commit().await?;

    // A fixed list. For endpoints in your tables, implement `Endpoints`.
    let ((sender, mut received), mut endpoints) = (mpsc::unbounded_channel(), BTreeMap::new());
    for name in ["acme", "globex"] {
        endpoints.insert(name.to_owned(), customer(name, sender.clone()).await?);
    }
    let store = SeaOrmStore::new(db);
    let webhooks = Webhooks::new(store.clone(), endpoints).events("orders.*");
    let webhooks = webhooks.allow(|address| address.is_loopback()); // only because the customers run here
    let relay = Relay::new(store, webhooks.add_to(Router::builder())?.build()?).spawn().await?;
    for _ in 0..2 {
        println!("{}", received.recv().await.ok_or("no request")?);
    }
    Ok(relay.shutdown().await?)
}
