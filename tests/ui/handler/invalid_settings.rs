#![allow(unused)]

use outbox_seaorm::{Batch, prelude::*};

#[derive(Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "orders.order-placed", version = 1, ordering = none)]
struct OrderPlaced;

#[handler(id = "mail.malformed", independent = true, timeout = 5, max_running = "4", rate = "10")]
async fn malformed(event: OrderPlaced) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(id = "mail.out-of-range", timeout = "25h", max_running = 0, rate = "0/s")]
async fn out_of_range(event: OrderPlaced) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(id = "mail.twice", timeout = "5s", timeout = "6s")]
async fn twice(event: OrderPlaced) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(id = "mail.guessed", timout = "5s", concurrency = 4, without_slot)]
async fn guessed(event: OrderPlaced) -> Result<(), HandlerError> {
    Ok(())
}

fn main() {}
