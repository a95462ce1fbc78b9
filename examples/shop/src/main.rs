//! Saves an order, or sends the mails and counts the sales: see `docs/tutorial.md`.

use outbox_seaorm::prelude::*;
use sea_orm::{ConnectionTrait, Database, Schema};
use shop::{Order, OrderPlaced, orders, sales};
use tracing_subscriber::filter::LevelFilter;

#[handler(id = "mail.confirm-order")]
async fn confirm(event: OrderPlaced) -> Result<(), HandlerError> {
    let mail = format!("Thank you for order {}: {}\n", event.order_id, event.item);
    std::fs::write(format!("mailbox/{}.txt", event.order_id), mail)?; // a failure is retried
    println!("mail sent for order {}", event.order_id);
    Ok(())
}

#[handler(id = "sales.count-order")]
async fn count(event: OrderPlaced, tx: &Tx) -> Result<(), HandlerError> {
    use sea_orm::{ColumnTrait, EntityTrait, ExprTrait, Set, sea_query::OnConflict};

    let tx = tx.begin().await?; // the relay commits it after `Ok`
    let first_sale = sales::ActiveModel { item: Set(event.item), sold: Set(1) };
    let mut one_more = OnConflict::column(sales::Column::Item);
    one_more.value(sales::Column::Sold, sales::Column::Sold.into_expr().add(1));
    sales::Entity::insert(first_sale).on_conflict(one_more).exec_without_returning(tx).await?;
    println!("counted order {}", event.order_id);
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().with_max_level(LevelFilter::WARN).init();
    let db = Database::connect("sqlite://shop.sqlite?mode=rwc").await?;
    db.execute_unprepared("PRAGMA journal_mode = WAL").await?; // SQLite: saves don't wait for the relay
    let schema = Schema::new(db.get_database_backend());
    db.execute(schema.create_table_from_entity(orders::Entity).if_not_exists()).await?;
    db.execute(schema.create_table_from_entity(sales::Entity).if_not_exists()).await?;

    if let Some(item) = std::env::args().nth(1) {
        outbox_seaorm::migrate(&db).await?; // only the tables of the outbox
        let order = Order::place(&item).save(&db).await?;
        println!("saved order {} and its event", order.id);
    } else {
        // Creates the tables of the outbox, and starts a relay with all functions that have `#[handler]`.
        let relay = outbox_seaorm::start_with(&db, |router| router.independent("mail.confirm-order")).await?;
        outbox_seaorm::stop_signal().await;
        relay.shutdown().await?;
    }
    Ok(())
}
