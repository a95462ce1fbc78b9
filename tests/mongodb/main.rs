//! Tests of `outbox-mongodb`, on the replica set in `OUTBOX_TEST_MONGODB_URL` and on servers of their own.

mod backup;
mod clients;
mod conformance;
mod events;
mod faults;
mod harness;
mod kill;
mod large;
mod ledger;
mod locks;
mod masks;
mod plans;
mod races;
mod relay;
mod releases;
mod renames;
mod save;
mod schedules;
mod setups;
mod sharded;
mod simulation;
mod steps;
mod test_clock;
mod tools;
mod tx;
mod workers;
