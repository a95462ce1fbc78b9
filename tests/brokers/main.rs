//! Publishing to real message brokers and webhooks, and receiving from the brokers.

mod amqp;
mod aws;
mod aws_checks;
mod backfill;
mod brokers;
mod conformance;
mod debezium;
mod destinations;
mod dial;
mod groups;
mod kafka;
mod kafka_client;
mod kill;
mod logins;
mod nats;
mod nats_streams;
mod order;
mod passwords;
mod producers;
mod rabbitmq;
mod reconnects;
mod redeliveries;
mod restart;
mod runs;
mod service_bus;
mod webhooks;
