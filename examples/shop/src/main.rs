//! The finished program of `docs/tutorial.md`.

use outbox_seaorm::{StartOptions, State, otel::Prometheus, prelude::*, stop_signal};
use sea_orm::{ConnectionTrait, Database, DatabaseConnection, DbErr, EntityTrait, Schema, Set};
use std::{error::Error, path::PathBuf};

mod order {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "orders")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        pub item: String,
        pub is_paid: bool,
        #[sea_orm(default_value = 1)]
        pub version: i64,
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "orders.order-placed", version = 1)]
struct OrderPlaced {
    order_id: i32,
    item: String,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "orders.order-deleted", version = 1)]
struct OrderDeleted {
    order_id: i32,
}

#[on_save(entity = order, name = "order", version = version)]
fn order_events(change: Change<'_, order::Model>, events: &mut EventBuffer<order::Model>) {
    if let Change::Inserted(order) = change {
        events.raise(OrderPlaced { order_id: order.id, item: order.item.clone() });
    } else if let Change::Deleted(order) = change {
        events.raise(OrderDeleted { order_id: order.id });
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "orders.order-paid", version = 1)]
struct OrderPaid {
    order_id: i32,
    item: String,
}

#[derive(Debug, Aggregate)]
#[aggregate(name = "order", version = version)] // the same as in `#[on_save]`
struct Order {
    #[aggregate(root)]
    root: order::ActiveModel,
    #[aggregate(events)]
    events: EventBuffer<order::Model>,
}

impl Order {
    fn pay(&mut self) -> Result<(), &'static str> {
        if *self.is_paid.as_ref() {
            return Err("the order is paid already");
        }
        self.is_paid = Set(true);
        self.raise_with(|saved| OrderPaid { order_id: saved.id, item: saved.item.clone() });
        Ok(())
    }
}

async fn place(db: &DatabaseConnection, item: &str) -> Result<i32, DbErr> {
    let order = order::ActiveModel { item: Set(item.into()), is_paid: Set(false), ..Default::default() };
    Ok(order.insert(db).await?.id)
}

async fn pay(db: &DatabaseConnection, id: i32) -> Result<i32, Box<dyn Error>> {
    let row = order::Entity::find_by_id(id).one(db).await?;
    let mut order = Order::from(row.ok_or("there is no such order")?);
    order.pay()?;
    Ok(order.save(db).await?.id) // one transaction: UPDATE orders, INSERT INTO outbox
}

#[derive(EventSet)]
enum OrderEvent {
    Placed(OrderPlaced),
    Paid(OrderPaid),
    Deleted(OrderDeleted),
}

#[derive(Clone)]
struct Mailbox(PathBuf);

#[handler(id = "mail.inform-customer", independent)]
async fn send_mail(
    event: OrderEvent,
    State(Mailbox(folder)): State<Mailbox>,
    cx: &MessageContext,
) -> Result<(), HandlerError> {
    let mail = match event {
        OrderEvent::Placed(order) => format!("Thank you for order {}: {}", order.order_id, order.item),
        OrderEvent::Paid(order) => format!("Your {} is on its way", order.item),
        OrderEvent::Deleted(order) => format!("Order {} is cancelled", order.order_id),
    };
    std::fs::write(folder.join(format!("{}.txt", cx.message_id())), &mail)?; // a failure is retried
    println!("mail sent: {mail}");
    Ok(())
}

mod sales {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "sales")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub item: String,
        pub sold: i32,
    }

    impl ActiveModelBehavior for ActiveModel {}
}

#[handler(id = "sales.count")]
async fn count_sale(event: OrderPaid, tx: &Tx) -> Result<(), HandlerError> {
    use sea_orm::{ColumnTrait, ExprTrait, sea_query::OnConflict};

    let tx = tx.begin().await?; // the relay commits it after `Ok`
    let first_sale = sales::ActiveModel { item: Set(event.item), sold: Set(1) };
    let mut one_more = OnConflict::column(sales::Column::Item);
    one_more.value(sales::Column::Sold, sales::Column::Sold.into_expr().add(1));
    sales::Entity::insert(first_sale).on_conflict(one_more).exec_without_returning(tx).await?;
    println!("counted order {}", event.order_id);
    Ok(())
}

fn options(mailbox: PathBuf) -> StartOptions {
    StartOptions::new().state(Mailbox(mailbox))
}

async fn work(db: &DatabaseConnection, options: StartOptions, address: &str) -> Result<(), Box<dyn Error>> {
    let prometheus = Prometheus::new()?;
    let listener = tokio::net::TcpListener::bind(address).await?;
    println!("metrics: http://{}/metrics", listener.local_addr()?);
    let relay = options.metrics(prometheus.metrics()).start(db).await?;
    let metrics = axum::routing::get(move || async move { prometheus.render() });
    tokio::spawn(axum::serve(listener, axum::Router::new().route("/metrics", metrics)).into_future());
    Ok(relay.shutdown_on(stop_signal()).await?) // Ctrl-C or SIGTERM
}

async fn connect(url: &str) -> Result<DatabaseConnection, DbErr> {
    let db = Database::connect(url).await?;
    db.execute_unprepared("PRAGMA journal_mode = WAL").await?; // SQLite: saves don't wait for the relay
    let schema = Schema::new(db.get_database_backend());
    db.execute(schema.create_table_from_entity(order::Entity).if_not_exists()).await?;
    db.execute(schema.create_table_from_entity(sales::Entity).if_not_exists()).await?;
    Ok(db)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    const USAGE: &str = "usage: shop place ITEM | shop pay ID | shop work ADDRESS";
    tracing_subscriber::fmt().with_max_level(tracing_subscriber::filter::LevelFilter::WARN).init();
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [command, value] = &arguments[..] else { return Err(USAGE.into()) };
    let (db, options) = (connect("sqlite://shop.sqlite?mode=rwc").await?, options("mailbox".into()));
    if command == "work" {
        return work(&db, options, value).await;
    }
    let outbox = options.without_relay().start(&db).await?; // only saves, like a web process
    match command.as_str() {
        "place" => println!("placed order {}", place(&db, value).await?),
        "pay" => println!("paid order {}", pay(&db, value.parse()?).await?),
        _ => return Err(USAGE.into()),
    }
    Ok(outbox.shutdown().await?)
}

#[tokio::test]
async fn a_crash_repeats_no_sale() -> Result<(), Box<dyn Error>> {
    let mailbox = std::env::temp_dir().join(format!("mailbox-{}", std::process::id()));
    std::fs::create_dir(&mailbox)?;
    let db = connect("sqlite::memory:").await?;
    let mut relay = options(mailbox.clone()).test_relay(&db).await?;
    let id = place(&db, "book").await?;
    relay.drain().await.assert_all_dispatched();

    pay(&db, id).await?;
    relay.crash_at(outbox_seaorm::testing::FaultPoint::AfterHandler);
    relay.drain().await.assert_all_dispatched();

    assert_eq!(sales::Entity::find().all(&db).await?, [sales::Model { item: "book".into(), sold: 1 }]);
    assert_eq!(std::fs::read_dir(&mailbox)?.count(), 2);
    Ok(std::fs::remove_dir_all(mailbox)?)
}
