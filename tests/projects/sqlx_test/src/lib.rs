//! A service with 16 copies of the guide's test, and 16 tests that start a relay on their own pool.

#![cfg(test)]

use outbox_seaorm::{OutboxTransaction, StartOptions, State, append, prelude::*};
use sea_orm::{ConnectionTrait, DatabaseConnection};
use std::time::Duration;

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "orders.order-placed", version = 1, ordering = none)]
struct OrderPlaced {
    order_id: i32,
}

#[handler(id = "billing.invoice-order")]
async fn invoice(event: OrderPlaced, tx: &Tx) -> Result<(), HandlerError> {
    tx.begin()
        .await?
        .execute_unprepared(&format!("INSERT INTO invoices VALUES ({})", event.order_id))
        .await?;
    Ok(())
}

#[handler(id = "mail.confirm-order", independent)]
async fn confirm(_: OrderPlaced, State(db): State<DatabaseConnection>) -> Result<(), HandlerError> {
    db.execute_unprepared("SELECT 1").await?;
    Ok(())
}

fn options() -> StartOptions {
    StartOptions::new().wake_across_processes()
}

async fn place_order(db: &DatabaseConnection) {
    OutboxTransaction::run(db, async |tx| append(tx, OrderPlaced { order_id: 1 }).await).await.unwrap();
}

async fn count_invoices(db: &DatabaseConnection) -> i64 {
    let count = sqlx::query_scalar("SELECT count(*) FROM invoices");
    count.fetch_one(db.get_postgres_connection_pool()).await.unwrap()
}

async fn a_running_relay_invoices_an_order(pool: sqlx::PgPool) {
    let db = DatabaseConnection::from(pool);
    let relay = options().shared_pool().start(&db).await.unwrap();
    place_order(&db).await;
    let invoiced = async {
        while count_invoices(&db).await == 0 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_mins(1), invoiced).await.unwrap();
    relay.shutdown().await.unwrap();
}

macro_rules! copies {
    ($($name:ident)*) => {
        mod guide {
            $(mod $name {
                include!("page.rs");
            })*
        }

        mod running {
            $(
                #[sqlx::test]
                async fn $name(pool: sqlx::PgPool) {
                    crate::a_running_relay_invoices_an_order(pool).await;
                }
            )*
        }
    };
}

copies!(a b c d e f g h i j k l m n o p);
