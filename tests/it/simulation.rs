//! Seeds of the simulation on real databases; see `tests/simulation/README.md`. `OUTBOX_TEST_SIMULATION_SEEDS` chooses them.

use chrono::{DateTime, TimeDelta, Utc};
use outbox_core::Envelope;
use outbox_seaorm::{SeaOrmStore, TableNames};
use outbox_simulation::{Database, Detail, Scenario, Side, run_on};
use outbox_tests::{database::TestDatabase, for_each_database, seeds, subject::append};
use sea_orm::DatabaseConnection;
use tokio::{runtime::Handle, task::spawn_blocking};

for_each_database!(seeds_keep_the_promises);

const INBOUND: TableNames = TableNames::new().prefix("in_");

struct RealTables {
    db: DatabaseConnection,
    stores: [SeaOrmStore; 2],
    /// The test's runtime, which has a real clock and the connections.
    runtime: Handle,
    epoch: DateTime<Utc>,
}

impl Database for RealTables {
    type Store = SeaOrmStore;

    fn store(&self, side: Side) -> &SeaOrmStore {
        &self.stores[side as usize]
    }

    async fn save(&self, events: &[Envelope]) {
        append(&self.db, events).await;
    }

    /// Blocks the simulation, so that no virtual time passes during a call.
    async fn complete<T: Send>(&self, call: impl Future<Output = T> + Send) -> T {
        std::thread::scope(|scope| scope.spawn(|| self.runtime.block_on(call)).join().unwrap())
    }

    fn epoch(&self) -> Option<DateTime<Utc>> {
        Some(self.epoch)
    }
}

async fn seeds_keep_the_promises(database: &TestDatabase) {
    for seed in seeds::chosen_by("OUTBOX_TEST_SIMULATION_SEEDS", 0..1) {
        let own = TestDatabase::ready(database.backend, &format!("simulation_{seed}")).await;
        INBOUND.migrate(&own.db).await.unwrap();
        let tables = RealTables {
            stores: [SeaOrmStore::new(own.db.clone()), INBOUND.store(own.db.clone())],
            db: own.db.clone(),
            runtime: Handle::current(),
            // Saves use the database's clock. Their rows are due at once while virtual time is ahead of it.
            epoch: Utc::now() + TimeDelta::hours(1),
        };
        let report = spawn_blocking(move || run_on(&Scenario::of(seed), Detail::Full, tables)).await.unwrap();
        assert_eq!(report.violation, None, "seed {seed}:\n{}\n{report}", Scenario::of(seed));
        own.drop().await;
    }
}
