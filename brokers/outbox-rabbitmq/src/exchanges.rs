//! Checks and declares exchanges.

use crate::{
    connection::{Connection, soft_error},
    short_string,
};
use lapin::{
    Channel, ExchangeKind,
    options::ExchangeDeclareOptions,
    protocol::AMQPSoftError,
    types::{FieldTable, ShortString},
};
use outbox_core::{SetupRisk, publish::PublishError};

/// Checks an exchange and returns its risk, if any. Creates a missing exchange if `declares` is set.
pub(crate) async fn risk(
    connection: &Connection,
    exchange: &str,
    declares: bool,
) -> Result<Option<SetupRisk>, PublishError> {
    // The default exchange always exists, and can't be declared.
    if exchange.is_empty() {
        return Ok(None);
    }
    let name = short_string("exchange", exchange)?;
    let channel = connection.new_channel().await?;
    let result = if declares { create(&channel, name).await } else { check_exists(&channel, name).await };
    let Err(error) = result else { return Ok(None) };
    let fatal =
        |code, problem: &str, fix: &str| Ok(Some(SetupRisk::new(code, exchange, problem, fix).fatal()));
    match soft_error(&error) {
        Some(AMQPSoftError::NOTFOUND) => {
            fatal("destination-missing", "the exchange doesn't exist", "create it, or call `.declare()`")
        }
        Some(AMQPSoftError::PRECONDITIONFAILED) => {
            let problem =
                format!("the exchange exists with other arguments than `.declare()` uses ({error})");
            fatal("destination-unusable", &problem, "remove `.declare()`, or delete the existing one")
        }
        // Newer servers require a permission even for a passive declaration.
        Some(AMQPSoftError::ACCESSREFUSED) if !declares => Err(PublishError::rejected(error)),
        Some(AMQPSoftError::ACCESSREFUSED) => {
            let fix = "give the user the permission, or remove `.declare()` and create the exchange yourself";
            fatal("destination-unusable", &error.to_string(), fix)
        }
        _ => Err(PublishError::unavailable(error)),
    }
}

async fn check_exists(channel: &Channel, exchange: ShortString) -> Result<(), lapin::Error> {
    let options = ExchangeDeclareOptions { passive: true, ..ExchangeDeclareOptions::default() };
    channel.exchange_declare(exchange, ExchangeKind::Topic, options, FieldTable::default()).await
}

async fn create(channel: &Channel, exchange: ShortString) -> Result<(), lapin::Error> {
    let durable = ExchangeDeclareOptions { durable: true, ..ExchangeDeclareOptions::default() };
    channel.exchange_declare(exchange, ExchangeKind::Topic, durable, FieldTable::default()).await
}
