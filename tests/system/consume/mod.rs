//! Receiving events from message brokers.

mod consumer;
mod format;
mod limits;
mod local;
mod renames;
mod shared_tables;
