//! Publishing to message brokers.

mod aws;
mod brokers;
mod checks;
mod conformance;
mod debezium;
mod kafka;
mod logins;
mod nats;
mod nats_streams;
mod publication;
mod rabbitmq;
mod restart;
mod runs;
mod webhooks;
