//! Tests of the manual's recipes. They check each job's result after concurrent requests on two replicas.

#[allow(dead_code, reason = "the tests of the console use the rest")]
#[path = "../../../../tests/system/browser/browser.rs"]
mod browser;

#[path = "../../../recipes"]
mod recipes {
    pub mod meilisearch;
    pub mod order_totals;
    pub mod other_row;
    pub mod pick_lists;
    pub mod scheduled;
}

/// Secret, large and enum columns in the audit log.
mod audit;
/// The numbers of changes, and replicas or browsers that fall behind.
mod cache;
/// Bulk requests to the index, and documents that it rejects.
mod documents;
/// The pages of the recipes show this code.
mod manual;
/// The errors of Meilisearch.
mod meilisearch;
/// An event that needs another row.
mod other_row;
/// The page in a browser.
mod page;
/// An order with its items.
mod parents;
/// The rebuild of the index, and searches.
mod rebuild;
/// Processes of the catalogue.
mod replica;
/// The index, the caches and the audit log after random requests.
mod results;
/// A function that a scheduler calls.
mod scheduled;

use outbox_seaorm::{RelayHandle, StartOptions};
use outbox_tests::{database::TestDatabase, wait::until};
use sea_orm::DatabaseConnection;

/// Waits until the backfill has ended, and its events are handled.
async fn until_rebuilt(database: &TestDatabase) {
    let run = async || catalogue::search::backfill().latest_run(&database.db).await.unwrap().unwrap();
    until("the backfill has ended", async || !run().await.is_running()).await;
    until_drained(database).await;
}

/// Waits until all events and deliveries are finished, and asserts that none is a dead letter.
async fn until_drained(database: &TestDatabase) {
    until("all events are handled", async || unfinished(database).await == 0).await;
    for table in ["outbox", "outbox_deliveries"] {
        assert_eq!(database.count(&format!("{table} WHERE status = 'dead'")).await, 0, "{table}");
    }
}

/// Counts with one statement, because a handler moves work from one table to the other. A dead letter ends the wait.
async fn unfinished(database: &TestDatabase) -> i64 {
    let both = "(SELECT status FROM outbox UNION ALL SELECT status FROM outbox_deliveries)";
    let none_is_dead = format!("NOT EXISTS (SELECT 1 FROM {both} AS d WHERE status = 'dead')");
    database.count(&format!("{both} AS r WHERE status <> 'dispatched' AND {none_is_dead}")).await
}

/// Two pools in this process, each with a relay for one handler. SQLite allows only one relay.
struct TwoRelays {
    pools: [DatabaseConnection; 2],
    relays: Vec<RelayHandle>,
}

impl TwoRelays {
    async fn start(database: &TestDatabase, handler: &str, options: impl Fn() -> StartOptions) -> Self {
        let connect = async || catalogue::database::connect(&database.url).await.unwrap();
        let pools = [connect().await, connect().await];
        let mut relays = Vec::new();
        for db in &pools[..if database.backend.has_concurrent_writers() { 2 } else { 1 }] {
            relays.push(options().router(|router| router.discover_only([handler])).start(db).await.unwrap());
        }
        Self { pools, relays }
    }

    async fn stop(self) {
        for relay in self.relays {
            relay.shutdown().await.unwrap();
        }
        for db in self.pools {
            db.close().await.unwrap();
        }
    }
}
