//! The integration tests that need only databases, but would make a first `cargo test` slow.

mod backfill;
mod consume;
#[cfg(target_os = "linux")] // It uses namespaces.
mod containers;
mod costs;
mod database;
mod handler;
mod operate;
mod order;
mod passwords;
mod pools;
mod publish;
mod repo;
mod save;
mod shards;
mod surface;
mod workers;
