//! A product catalogue with a search index, a cache in each replica and an audit log. README.md shows how to run it.

pub mod api;
pub mod audit;
pub mod database;
pub mod index;
pub mod live;
pub mod products;
pub mod rules;
pub mod search;

use outbox_seaorm::StartOptions;

/// The options of every replica, and of the tests.
pub fn options(index: index::Index) -> StartOptions {
    StartOptions::new()
        .state(index)
        .backfill(search::backfill())
        .router(audit::inherit_user)
        .wake_across_processes()
}
