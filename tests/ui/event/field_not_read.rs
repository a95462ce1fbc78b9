#![deny(deprecated)]

use outbox_seaorm::prelude::*;

#[derive(Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "orders.order-placed", version = 1)]
struct OrderPlaced {
    #[serde(skip_deserializing)]
    total: u32,
    #[serde(skip)]
    cached: u32,
    #[allow(deprecated)]
    #[serde(skip_deserializing)]
    for_other_services: u32,
}

fn main() {}
