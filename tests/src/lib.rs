//! Harness for the integration tests: databases, sample events and aggregates, and the conformance suite for brokers.
//!
//! Every test gets its own database, on the servers named by `OUTBOX_TEST_POSTGRES_URL` and `OUTBOX_TEST_MYSQL_URL`.
//! `cargo test` ignores the tests that need a server. `scripts/test.sh` sets both variables, and runs those tests too.

// Test code may panic.
#![allow(clippy::missing_panics_doc)]

pub mod broker;
pub mod command;
pub mod conformance;
pub mod copies;
pub mod database;
pub mod entities;
pub mod foreign;
pub mod handed_over;
pub mod interposed;
pub mod log;
pub mod logins;
mod macros;
pub mod own_server;
pub mod passwords;
pub mod payments;
pub mod process;
pub mod proxy;
pub mod receiving;
pub mod runner;
pub mod running;
pub mod schedules;
pub mod seeds;
pub mod statements;
pub mod subject;
pub mod test_clock;
pub mod troubles;
pub mod unfinished_calls;
pub mod wire;

pub use outbox_conformance::{events, wait};
pub use outbox_test_attribute::test;
