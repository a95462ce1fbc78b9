//! Two services, each with its own database: a shop publishes its orders to NATS, and a mailer confirms each of them
//! with one mail.
//!
//! ```text
//! ./scripts/servers.sh run -- cargo run -p outbox-nats --example two_services
//! ```
//!
//! The script finds or starts a server. With your own on port 4222, `cargo run …` is enough. Stop a service with `kill -9`:
//! the other one goes on, and after a restart every order still gets exactly one mail.

#![allow(clippy::print_stdout, missing_docs, unreachable_pub)]

use outbox_nats::Nats;
use schemars::JsonSchema;
use sea_orm::{ConnectionTrait, Database, DatabaseConnection, EntityTrait, Schema};
use serde::{Deserialize, Serialize};
use std::{env, error::Error, path::Path, process::Command, time::Duration};

type AnyError = Box<dyn Error + Send + Sync>;

/// What both services know of each other. In practice it is a crate of its own, or written twice.
#[derive(Debug, Serialize, Deserialize, JsonSchema, outbox_seaorm::OutboxEvent)]
#[outbox(name = "orders.order-placed", version = 1)]
pub struct OrderPlaced {
    order_id: i32,
    item: String,
}

mod shop {
    use super::{AnyError, OrderPlaced, create_table, database, nats};
    use outbox_seaorm::{Change, EventBuffer, Publication, StartOptions, on_save};
    use sea_orm::Set;
    use std::time::Duration;

    mod order {
        use sea_orm::entity::prelude::*;

        #[sea_orm::model]
        #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
        #[sea_orm(table_name = "orders")]
        pub struct Model {
            #[sea_orm(primary_key)]
            pub id: i32,
            pub item: String,
        }
    }

    #[on_save(entity = order, name = "order")]
    fn order_events(change: Change<'_, order::Model>, events: &mut EventBuffer<order::Model>) {
        if let Change::Inserted(order) = change {
            events.raise(OrderPlaced { order_id: order.id, item: order.item.clone() });
        }
    }

    /// Places an order every few milliseconds.
    pub async fn run(directory: &str, stream: &str) -> Result<(), AnyError> {
        let db = database(directory, "shop").await?;
        create_table(&db, order::Entity).await?;
        let orders = Publication::new("broker.orders", nats()?.declare()).events("orders.*").to(stream);
        StartOptions::new()
            .router(|router| router.publish(orders))
            .only_handlers("shop", ["broker.*"]) // because this file also has the mailer's handler
            .start(&db)
            .await?;
        loop {
            let order = order::ActiveModel { item: Set("book".into()), ..Default::default() };
            println!("shop: order {} is placed", order.insert(&db).await?.id);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

mod mailer {
    use super::{AnyError, OrderPlaced, create_table, database, nats};
    use outbox_seaorm::{HandlerError, StartOptions, Tx, handler, stop_signal};
    use sea_orm::{Set, entity::prelude::*};

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "mails")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        pub order_id: i32,
        pub text: String,
    }
    impl ActiveModelBehavior for ActiveModel {}

    /// Writes the mail into the outgoing box. The relay commits it together with the handler's progress.
    #[handler(id = "mail.confirm-order")]
    async fn confirm(event: OrderPlaced, tx: Tx) -> Result<(), HandlerError> {
        let text = format!("Thank you for your {}", event.item);
        let mail = ActiveModel { order_id: Set(event.order_id), text: Set(text), ..Default::default() };
        mail.insert(tx.begin().await?).await?;
        println!("mailer: order {} is confirmed", event.order_id);
        Ok(())
    }

    pub async fn run(directory: &str, stream: &str) -> Result<(), AnyError> {
        let db = database(directory, "mailer").await?;
        create_table(&db, Entity).await?;
        let orders = nats()?.subscribe("mailer", stream);
        let options = StartOptions::new().consume_with(orders, ["mail.confirm-order"], |consumer| {
            // The other events of the stream. Any further event without a handler raises an alert.
            consumer.ignore_events(["orders.order-shipped"])
        });
        Ok(options.start(&db).await?.shutdown_on(stop_signal()).await?)
    }
}

async fn database(directory: &str, service: &str) -> Result<DatabaseConnection, AnyError> {
    let path = Path::new(directory).join(format!("{service}.db"));
    let db = Database::connect(format!("sqlite://{}?mode=rwc", path.display())).await?;
    db.execute_unprepared("PRAGMA journal_mode = WAL").await?; // readers don't block the writer
    Ok(db)
}

async fn create_table(db: &DatabaseConnection, entity: impl EntityTrait) -> Result<(), AnyError> {
    let schema = Schema::new(db.get_database_backend());
    db.execute(schema.create_table_from_entity(entity).if_not_exists()).await?;
    Ok(())
}

fn nats() -> Result<Nats, AnyError> {
    let url = env::var("OUTBOX_TEST_NATS_URL").unwrap_or("nats://127.0.0.1:4222".into());
    Ok(Nats::new(&url)?)
}

/// `two_services` runs both for some seconds. `two_services shop DIRECTORY STREAM` runs one of them.
#[tokio::main]
async fn main() -> Result<(), AnyError> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    match &arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["shop", directory, stream] => shop::run(directory, stream).await,
        ["mailer", directory, stream] => mailer::run(directory, stream).await,
        _ => both().await,
    }
}

async fn both() -> Result<(), AnyError> {
    let directory = env::temp_dir().join(format!("two-services-{}", std::process::id()));
    std::fs::create_dir_all(&directory)?;
    let stream = format!("shop-{}", std::process::id());
    let mut services = Vec::new();
    for service in ["shop", "mailer"] {
        let program = env::current_exe()?;
        services.push(Command::new(program).arg(service).arg(&directory).arg(&stream).spawn()?);
        // The shop creates the stream.
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    tokio::time::sleep(Duration::from_secs(3)).await;
    for mut service in services {
        service.kill()?;
        service.wait()?;
    }
    println!("the databases are in {}", directory.display());
    Ok(())
}
