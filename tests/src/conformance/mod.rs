//! Tests that every broker must pass, and those of `outbox-conformance` for stores.

pub mod consume;
pub mod foreign;
pub mod publish;
pub mod unreadable;

pub use outbox_conformance::*;
