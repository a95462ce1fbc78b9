//! Commits one event and rolls back another with each driver, and checks what is stored.

use diesel::Connection;
use outbox_seaorm::{extend::Appendable, SeaOrmStore, prelude::*, testing::Stored};
use std::error::Error;

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "orders.order-noted", version = 1, ordering = key(order_id))]
struct OrderNoted {
    order_id: i64,
    note: String,
}

fn noted(note: &str) -> OrderNoted {
    OrderNoted { order_id: 7, note: note.to_owned() }
}

mod with_diesel {
    use super::*;
    include!("page_1.rs");

    pub fn store(url: &str) -> Result<(), Box<dyn Error>> {
        let mut connection = diesel::PgConnection::establish(url)?;
        connection.test_transaction(|tx| append(tx, &noted("undone")));
        connection.transaction(|tx| append(tx, &noted("Diesel's")))
    }
}

mod with_tokio_postgres {
    use super::*;
    include!("page_2.rs");

    pub async fn store(url: &str) -> Result<(), Box<dyn Error>> {
        let (mut client, connection) = tokio_postgres::connect(url, tokio_postgres::NoTls).await?;
        tokio::spawn(connection);
        append(&client.transaction().await?, &noted("undone")).await?;
        let tx = client.transaction().await?;
        append(&tx, &noted("tokio-postgres")).await?;
        Ok(tx.commit().await?)
    }
}

mod with_seaorm_1 {
    use super::*;
    use sea_orm::TransactionTrait;
    use std::time::Duration;
    use tokio::{sync::Notify, time::timeout};
    include!("page_3.rs");

    static HANDLED: Notify = Notify::const_new();

    #[handler(id = "orders.read-note")]
    async fn read_note(event: OrderNoted, tx: &Tx) -> Result<(), HandlerError> {
        sea_orm_2::ConnectionTrait::execute_unprepared(tx.begin().await?, "SELECT 1").await?;
        if event.note == "SeaORM 1" {
            HANDLED.notify_one();
        }
        Ok(())
    }

    pub async fn store_and_handle(url: &str) -> Result<(), Box<dyn Error>> {
        let relay = start(url).await?;
        let db = sea_orm::Database::connect(url).await?;
        append(&db.begin().await?, &noted("undone")).await?;
        let tx = db.begin().await?;
        append(&tx, &noted("SeaORM 1")).await?;
        tx.commit().await?;
        outbox_seaorm::wake_relays();
        timeout(Duration::from_secs(60), HANDLED.notified()).await?;
        Ok(relay.shutdown().await?)
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = std::env::var("OUTBOX_TEST_POSTGRES_URL")?;
    let db = sqlx::PgPool::connect(&url).await?.into();
    outbox_seaorm::migrate(&db).await?;
    with_diesel::store(&url)?;
    with_tokio_postgres::store(&url).await?;
    with_seaorm_1::store_and_handle(&url).await?;
    let stored = Stored::of(&SeaOrmStore::new(db)).await.all::<OrderNoted>();
    assert_eq!(stored.iter().map(|stored| &stored.event.note).collect::<Vec<_>>(), ["Diesel's", "tokio-postgres", "SeaORM 1"]);
    assert!(stored.iter().all(|stored| stored.row.envelope.ordering_key.as_deref() == Some("order_id=7")));
    println!("all drivers have stored their committed events, and no others");
    Ok(())
}
