use outbox_seaorm::prelude::*;

#[derive(Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "orders.order-placed", version = 1)]
struct OrderPlaced;

macro_rules! confirm {
    ($event:ty, $output:ty) => {
        #[handler(id = "mail.confirm-order")]
        async fn confirm(_: $event) -> $output {}
    };
}
confirm!(&OrderPlaced, ());

#[handler(id = "mail.greet")]
async fn greet(#[cfg(false)] _: OrderPlaced) -> Result<(), HandlerError> {
    Ok(())
}

fn main() {}
