//! Receiving events from message brokers.

mod consumer;
mod format;
mod kill;
mod limits;
mod local;
mod shared_tables;
