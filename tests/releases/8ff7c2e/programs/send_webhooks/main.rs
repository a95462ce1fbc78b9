//! Two customers get webhooks. The endpoint of one fails, is disabled, is repaired, and gets what it missed. The other one gets
//! each event once.
//!
//! ```text
//! cargo run -p outbox-webhooks --example send_webhooks
//! ```

#![allow(clippy::print_stdout)]

mod customers;
mod server;

use customers::Customers;
use outbox_seaorm::{CircuitPolicy, OutboxEvent, RelayConfig, StartOptions, append};
use outbox_webhooks::{Requests, Webhooks};
use schemars::JsonSchema;
use sea_orm::{Database, DatabaseConnection, TransactionTrait};
use serde::{Deserialize, Serialize};
use serde_json::json;
use server::Server;
use std::{error::Error, time::Duration};
use tokio::time::sleep;

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "shop.parcel-moved", version = 1, ordering = key(parcel_id))]
struct ParcelMoved {
    parcel_id: i32,
    stop: u64,
}

async fn move_parcel(db: &DatabaseConnection, stop: u64) -> Result<(), Box<dyn Error>> {
    let tx = db.begin().await?;
    append(&tx, ParcelMoved { parcel_id: 42, stop }).await?; // next to the changes of your service
    Ok(tx.commit().await?)
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let db = Database::connect("sqlite::memory:").await?;
    // Short pauses, so that the example ends in seconds.
    let circuit = CircuitPolicy { cap: Duration::from_secs(1), ..CircuitPolicy::default() };
    let options = StartOptions::new().config(RelayConfig { circuit, ..RelayConfig::default() });
    let options = options.router(|router| router.discover_only([])); // this program has no handlers of its own
    let (store, customers) = (options.store(&db), Customers::create_tables(&db).await?);
    let endpoints = customers.clone();
    // Loopback addresses are allowed only because the customers run here.
    let webhooks = move |store| {
        Webhooks::new(store, endpoints.clone()).events("shop.*").allow(|address| address.is_loopback())
    };
    let portal = webhooks(store.clone()).portal()?;

    // Each customer enters a URL, and gets a secret.
    let (acme, globex) = (Server::start().await?, Server::start().await?);
    for (id, server) in [("acme", &acme), ("globex", &globex)] {
        portal.check_url(&server.url).await?;
        server.use_secret(customers.add(id, &server.url).await?);
    }

    let options = options.router_with(move |router, store| webhooks(store).add_to(router));
    let relay = options.start(&db).await?;

    move_parcel(&db, 1).await?;
    globex.wait_for(1).await;
    println!("globex goes down");
    globex.set_down(true);
    move_parcel(&db, 2).await?;
    while !customers.is_disabled("globex").await? {
        sleep(Duration::from_millis(50)).await;
    }
    move_parcel(&db, 3).await?;
    acme.wait_for(3).await;

    println!("globex repairs its server, and asks for a test");
    globex.set_down(false);
    let test = portal.send_test("globex", "shop.test", &json!({})).await?;
    println!("the test was answered with {:?}", test.status);
    // Requests that have waited for three days are dead letters. Younger ones follow by themselves.
    customers.enable("globex").await?;
    Requests::to(&store, "globex").replay("globex", Some("the endpoint is repaired")).await?;
    globex.wait_for(3).await;
    relay.shutdown().await?;

    println!("the recent attempts of globex:");
    for attempt in customers.recent_attempts("globex").await? {
        let result = attempt.error.as_deref().unwrap_or("ok");
        println!("  {}  {}  {} ms  {result}", attempt.at.format("%T"), attempt.event, attempt.millis);
    }
    println!("acme has {:?}, and globex has {:?}", acme.stops(), globex.stops());
    assert_eq!([acme.stops(), globex.stops()], [[1, 2, 3], [1, 2, 3]]);
    Ok(())
}
