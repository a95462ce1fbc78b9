//! An event is stored in a transaction and published over AMQP 1.0. Then a consumer receives it, as another service would.
//!
//! ```text
//! OUTBOX_TEST_SERVERS=artemis ./scripts/servers.sh run -- cargo run -p outbox-amqp --example publish_to_amqp
//! ```
//!
//! The script starts Apache Artemis with the queue `orders`. For Azure Service Bus, create that queue with sessions, set
//! `SERVICE_BUS` to your connection string, and run only `cargo run …`.

#![allow(clippy::print_stdout, clippy::unused_async)]

use outbox_amqp::Amqp;
use outbox_seaorm::{
    HandlerError, OutboxEvent, Publication, StartOptions, State, append, handler, migrate, start_with,
};
use schemars::JsonSchema;
use sea_orm::{Database, TransactionTrait};
use serde::{Deserialize, Serialize};
use std::{env, sync::Arc};
use tokio::sync::Semaphore;

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "orders.order-placed", version = 1, ordering = key(order_id))]
struct OrderPlaced {
    order_id: i32,
}

#[handler(id = "mailer.send-mail")]
async fn send_mail(event: OrderPlaced, State(done): State<Arc<Semaphore>>) -> Result<(), HandlerError> {
    println!("the mailer has received order {}", event.order_id);
    done.close(); // ends this example
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let amqp = match env::var("SERVICE_BUS") {
        Ok(connection_string) => Amqp::service_bus(&connection_string)?.queue("orders"),
        Err(_) => {
            Amqp::artemis(&env::var("OUTBOX_TEST_ARTEMIS_URL").unwrap_or("amqp://127.0.0.1:5672".into()))?
        }
    };

    // The shop saves an event. Its relay publishes it.
    let shop = Database::connect("sqlite::memory:").await?;
    migrate(&shop).await?;
    let tx = shop.begin().await?;
    append(&tx, OrderPlaced { order_id: 42 }).await?; // next to the changes of your service
    tx.commit().await?;
    let publication = Publication::new("broker.orders", amqp.clone()).events("orders.*").to("orders");
    // Both services are in this program, so the shop leaves out the mailer's handler.
    let relay = start_with(&shop, |router| router.discover_only([]).publish(publication)).await?;

    // The mailer has its own database, in which it stores what it receives.
    let (mailer, done) = (Database::connect("sqlite::memory:").await?, Arc::new(Semaphore::new(0)));
    // It ignores the events that it doesn't need. Any other event without a handler raises an alert.
    let options =
        StartOptions::new().consume_with(amqp.subscribe("orders"), ["mailer.send-mail"], |consumer| {
            consumer.ignore_events(["orders.order-shipped"])
        });
    let consumer = options.state(done.clone()).start(&mailer).await?;

    drop(done.acquire().await); // a service waits for `stop_signal()`
    tokio::try_join!(relay.shutdown(), consumer.shutdown())?;
    Ok(())
}
