//! Saves an order, or sends the mails: see `docs/tutorial.md`.

use outbox_seaorm::prelude::*;
use sea_orm::{ConnectionTrait, Database, Schema};
use shop::{Order, OrderPlaced, orders};
use tracing_subscriber::filter::LevelFilter;

#[handler(id = "mail.confirm-order")]
async fn confirm(event: OrderPlaced) -> Result<(), HandlerError> {
    let mail = format!("Thank you for order {}: {}\n", event.order_id, event.item);
    std::fs::write(format!("mailbox/{}.txt", event.order_id), mail)?; // a failure is retried
    println!("mail sent for order {}", event.order_id);
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().with_max_level(LevelFilter::WARN).init();
    let db = Database::connect("sqlite://shop.sqlite?mode=rwc").await?;
    db.execute_unprepared("PRAGMA journal_mode = WAL").await?; // SQLite: saves don't wait for the relay
    let mut table = Schema::new(db.get_database_backend()).create_table_from_entity(orders::Entity);
    db.execute(table.if_not_exists()).await?;

    if let Some(item) = std::env::args().nth(1) {
        outbox_seaorm::migrate(&db).await?; // only the tables of the outbox
        let order = Order::place(&item).save(&db).await?;
        println!("saved order {} and its event", order.id);
    } else {
        let relay = outbox_seaorm::start(&db).await?; // the tables, and a relay with all handlers
        outbox_seaorm::stop_signal().await;
        relay.shutdown().await?;
    }
    Ok(())
}
