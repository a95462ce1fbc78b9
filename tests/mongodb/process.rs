//! A service that saves and handles events until it is killed: `mongodb_process URL DATABASE`.

mod ledger;

use outbox_mongodb::{MongoStore, Relay, RelayConfig, Router, mongodb::Client};
use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<_> = std::env::args().collect();
    let store = MongoStore::new(Client::with_uri_str(&arguments[1]).await?.database(&arguments[2]));
    let router = Router::builder().state(store.clone()).on("books.book", ledger::book).build()?;
    let config = RelayConfig { lease: Duration::from_secs(3), max_crashes: 100, ..RelayConfig::default() };
    let _relay = Relay::new(store.clone(), router).with_config(config).spawn().await?;
    for account in (0..8).cycle() {
        ledger::count(&store, &account.to_string()).await?;
    }
    Ok(())
}
