//! The brokers of the tests.

pub(super) mod amqp;
pub(super) mod aws;
pub(super) mod kafka;
pub(super) mod nats;
pub(super) mod rabbitmq;
