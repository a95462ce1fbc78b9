//! Backfills: runs and direct calls, their locks and their pacing, and the operators' tools.

/// Accounts, their events, and a mirror that sees only the events. `tests/brokers` uses it too.
mod bank;
/// `store_page`.
mod direct;
/// Kinds of primary keys, and what a page reads.
mod keys;
/// Rows and ordering keys that requests have locked.
mod locks;
/// The command and the doctor.
mod operators;
/// What a run waits for, and what it doesn't.
mod pacing;
/// Random keys of each type and collation.
mod random_keys;
/// Locked tables, and rows that are slow, large or can't be decoded.
mod reading;
/// Who gets the events, and which builds work on a run.
mod receivers;
/// Seeded requests while replicas are killed and frozen. `tests/brokers` uses it too.
mod replicas;
/// The start, the end and the obstacles of a run.
mod runs;
/// Entities and runs for the tests of reading.
mod walks;

use outbox_tests::{database::TestDatabase, for_each_database, seeds::chosen_by};

for_each_database!(a_mirror_equals_the_table_despite_requests_kills_and_a_freeze);

async fn a_mirror_equals_the_table_despite_requests_kills_and_a_freeze(database: &TestDatabase) {
    bank::create(&database.db, 0).await;
    for seed in chosen_by("OUTBOX_TEST_BACKFILL_SEEDS", 0..1) {
        let others = receivers::Others::default();
        let counted = others.clone();
        replicas::run_seed(database, seed, bank::MIRROR, move || counted.add_to(bank::with_mirror())).await;
        assert!(others.live() > 0, "seed {seed}");
        assert_eq!(others.of_backfill(), 0, "seed {seed}");
    }
}
