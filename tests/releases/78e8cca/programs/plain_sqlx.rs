//! A service with only sqlx: a query and its event share a transaction, and a handler receives the event.
//!
//! ```text
//! cargo run --example plain_sqlx -p outbox-examples
//! ```

use outbox_seaorm::{State, prelude::*, sqlx_tx, start_with};
use sqlx::SqlitePool;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "orders.order-placed", version = 1, ordering = key(order_id))]
struct OrderPlaced {
    order_id: i64,
}

async fn place_order(pool: &SqlitePool, item: &str) -> Result<(), Box<dyn std::error::Error>> {
    let mut tx = pool.begin().await?;
    let inserted = sqlx::query("INSERT INTO orders (item) VALUES (?)").bind(item).execute(&mut *tx).await?;
    sqlx_tx::append(&mut tx, OrderPlaced { order_id: inserted.last_insert_rowid() }).await?;
    tx.commit().await?;
    Ok(())
}

#[handler(id = "mail.inform-customer")]
async fn send_mail(
    event: OrderPlaced,
    State(mailer): State<UnboundedSender<String>>,
) -> Result<(), HandlerError> {
    Ok(mailer.send(format!("thank you for order {}", event.order_id))?)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let pool = sqlx::sqlite::SqlitePoolOptions::new().max_connections(1).connect("sqlite::memory:").await?;
    sqlx::query("CREATE TABLE orders (id INTEGER PRIMARY KEY, item TEXT NOT NULL)").execute(&pool).await?;
    let (mailer, mut mails) = unbounded_channel::<String>();
    let relay = start_with(&pool.clone().into(), |router| router.state(mailer)).await?;

    place_order(&pool, "book").await?;

    println!("mail: {}", mails.recv().await.ok_or("the relay has stopped")?);
    Ok(relay.shutdown().await?)
}
