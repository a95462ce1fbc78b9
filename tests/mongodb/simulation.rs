//! Seeds of the simulation; see `tests/simulation/README.md`. `OUTBOX_TEST_SIMULATION_SEEDS` chooses them.

use crate::harness::{Mongo, save};
use chrono::{DateTime, SubsecRound, TimeDelta, Utc};
use outbox_mongodb::{Envelope, MongoStore};
use outbox_simulation::{Database, Detail, Scenario, Side, run_on};
use outbox_tests::seeds;
use tokio::{runtime::Handle, task::spawn_blocking};

struct Collections {
    stores: [MongoStore; 2],
    /// The test's runtime, which has a real clock and the connections.
    runtime: Handle,
    epoch: DateTime<Utc>,
}

impl Database for Collections {
    type Store = MongoStore;

    fn store(&self, side: Side) -> &MongoStore {
        &self.stores[side as usize]
    }

    async fn save(&self, events: &[Envelope]) {
        save(&self.stores[0], events).await.unwrap();
    }

    /// Blocks the simulation, so that no virtual time passes during a call.
    async fn complete<T: Send>(&self, call: impl Future<Output = T> + Send) -> T {
        std::thread::scope(|scope| scope.spawn(|| self.runtime.block_on(call)).join().unwrap())
    }

    fn epoch(&self) -> Option<DateTime<Utc>> {
        Some(self.epoch)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seeds_keep_the_promises() {
    let mut mongo = Mongo::new().await;
    for seed in seeds::chosen_by("OUTBOX_TEST_SIMULATION_SEEDS", 0..1) {
        mongo = mongo.emptied().await;
        let stores = [mongo.store.clone(), mongo.store.received()];
        stores[1].migrate().await.unwrap();
        // Saves use the database's clock. Their rows are due at once while virtual time is ahead of it.
        let epoch = Utc::now().trunc_subsecs(0) + TimeDelta::hours(1);
        let collections = Collections { stores, runtime: Handle::current(), epoch };
        let report =
            spawn_blocking(move || run_on(&Scenario::of(seed), Detail::Full, collections)).await.unwrap();
        assert_eq!(report.violation, None, "seed {seed}:\n{}\n{report}", Scenario::of(seed));
    }
    mongo.drop().await;
}
