//! Services and the server are killed while they save and handle events.

use crate::{
    harness::{Mongo, own_server},
    ledger,
};
use outbox_conformance::wait::until;
use outbox_mongodb::{RelayConfig, Router, mongodb::bson::doc};
use outbox_tests::running::fast;
use tokio::process::Command;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_saved_event_has_its_effect_once_and_in_order_through_kills() {
    // The transactions of killed processes then end sooner than after a minute.
    let mut server = own_server("--setParameter transactionLifetimeLimitSeconds=3");
    let mongo = Mongo::at(&server.url).await;
    let url = server.url.clone();
    let start = || {
        Command::new(env!("CARGO_BIN_EXE_mongodb_process"))
            .args([&url, mongo.db.name()])
            .kill_on_drop(true)
            .spawn()
            .unwrap()
    };
    let dispatched = async || mongo.count("outbox", doc! { "status": "dispatched" }).await;
    for round in 0..4 {
        let (mut services, before) = ([start(), start()], dispatched().await);
        until("more events are dispatched", async || dispatched().await > before + 15).await;
        if round == 2 {
            server.stop();
        }
        for service in &mut services {
            service.kill().await.unwrap();
        }
        if round == 2 {
            server.restart();
            crate::harness::connect(&url).await;
        }
    }
    let relay = mongo.relay_with(
        Router::builder().on("books.book", ledger::book),
        RelayConfig { max_crashes: 100, ..fast() },
    );
    mongo.until_drained().await;
    relay.stop().await;
    assert!(mongo.check_books().await > 60);
}
