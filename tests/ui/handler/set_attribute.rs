use outbox_seaorm::prelude::*;

#[derive(Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "orders.order-placed", version = 1)]
struct OrderPlaced;

#[derive(EventSet)]
#[outbox(name = "orders.any")]
enum OrderEvent {
    #[outbox(ordering = none)]
    Placed(OrderPlaced),
}

fn main() {}
