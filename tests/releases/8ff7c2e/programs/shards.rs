//! Routes tenants to two databases, each with an outbox of its own: `cargo run --example shards -p outbox-examples`.

use outbox_seaorm::{RelayHandle, StartOptions, State, prelude::*};
use sea_orm::{Database, DatabaseConnection, Set};
use std::error::Error;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

mod order {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "orders")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        pub tenant: String,
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "orders.order-placed", version = 1)]
struct OrderPlaced {
    order_id: i32,
    tenant: String,
}

#[on_save(entity = order, name = "order")]
fn order_events(change: Change<'_, order::Model>, events: &mut EventBuffer<order::Model>) {
    if let Change::Inserted(order) = change {
        events.raise(OrderPlaced { order_id: order.id, tenant: order.tenant.clone() });
    }
}

/// Each shard has its own states. A `Tx` or a `State<DatabaseConnection>` is that of the event's shard too.
#[derive(Clone)]
struct Mailer {
    shard: &'static str,
    sent: UnboundedSender<String>,
}

#[handler(id = "mail.confirm-order", independent)]
async fn confirm(order: OrderPlaced, State(mailer): State<Mailer>) -> Result<(), HandlerError> {
    Ok(mailer.sent.send(format!("{}: order {} of {}", mailer.shard, order.order_id, order.tenant))?)
}

struct Shard {
    db: DatabaseConnection,
    relay: RelayHandle,
}

async fn open(name: &'static str, sent: UnboundedSender<String>) -> Result<Shard, Box<dyn Error>> {
    let db = Database::connect("sqlite::memory:").await?;
    db.get_schema_builder().register(order::Entity).apply(&db).await?;
    let relay = StartOptions::new().shard(name).state(Mailer { shard: name, sent }).start(&db).await?;
    Ok(Shard { db, relay })
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let (sent, mut mails) = unbounded_channel();
    let (eu, us) = (open("eu", sent.clone()).await?, open("us", sent).await?);
    // The routing is yours. A tenant stays on one shard, which keeps the order of its events.
    let shard_of = |tenant: &str| if tenant == "globex" { &us } else { &eu };

    for tenant in ["acme", "globex", "acme"] {
        let order = order::ActiveModel { tenant: Set(tenant.into()), ..Default::default() };
        order.insert(&shard_of(tenant).db).await?;
        println!("{}", mails.recv().await.ok_or("the relays have stopped")?);
    }
    for shard in [eu, us] {
        println!("{}", serde_json::to_string(&shard.relay.health())?);
        shard.relay.shutdown().await?;
    }
    Ok(())
}

#[test]
fn each_order_gets_its_mail() {
    main().unwrap();
}
