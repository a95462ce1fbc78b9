//! Receiving events from message brokers.

mod consumer;
mod format;
mod limits;
mod local;
mod shared_tables;
