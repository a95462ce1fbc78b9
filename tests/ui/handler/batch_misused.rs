#![allow(unused)]

use outbox_seaorm::{Batch, prelude::*};

#[derive(Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "orders.order-placed", version = 1, ordering = none)]
struct OrderPlaced;

#[handler(id = "mail.no-size")]
async fn no_size(events: Batch<OrderPlaced>) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(id = "mail.too-large", batch = 1001)]
async fn too_large(events: Batch<OrderPlaced>) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(id = "mail.with-rate", batch = 100, rate = "10/s")]
async fn with_rate(events: Batch<OrderPlaced>) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(id = "mail.one-event", batch = 100)]
async fn one_event(event: OrderPlaced) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(id = "mail.one-message", batch = 100)]
async fn one_message(events: Batch<OrderPlaced>, cx: &MessageContext) -> Result<(), HandlerError> {
    Ok(())
}

fn main() {}
