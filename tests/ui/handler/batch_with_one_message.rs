use outbox_seaorm::{Batch, HandlerError, MessageContext, OutboxEvent, Router};

#[derive(serde::Serialize, serde::Deserialize, schemars::JsonSchema, OutboxEvent)]
#[outbox(name = "orders.order-placed", version = 1)]
struct OrderPlaced {}

async fn export(_: Batch<OrderPlaced>, _: MessageContext) -> Result<(), HandlerError> {
    Ok(())
}

fn main() {
    let _ = Router::builder().on_batch("statistics.export", 100, export);
}
