//! This library as a subject of the comparison.

use crate::{
    OrderPlaced,
    peers::{KEYS, Load, Sink},
};
use outbox_core::{Envelope, HandlerError, Relay, RelayConfig, Router, wake_relays};
use outbox_seaorm::{Aggregate, EventBuffer, Outbox, SeaOrmStore, notify};
use sea_orm::{ActiveModelTrait, ConnectionTrait, DatabaseConnection, Schema, Set, TransactionTrait};
use std::sync::Arc;
use tokio::{
    task::JoinHandle,
    time::{MissedTickBehavior, interval},
};

/// Sample entity.
pub mod orders {
    #![allow(missing_docs)]
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "bench_orders")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i64,
        pub cents: i64,
    }

    impl ActiveModelBehavior for ActiveModel {}
}

/// Creates the table of the sample entity, if it doesn't exist.
pub async fn create_orders(db: &DatabaseConnection) {
    let mut table = Schema::new(db.get_database_backend()).create_table_from_entity(orders::Entity);
    db.execute(table.if_not_exists()).await.expect("a table");
}

/// An aggregate.
#[derive(Debug, Aggregate)]
#[aggregate(name = "bench-order")]
pub struct Order {
    #[aggregate(root)]
    root: orders::ActiveModel,
    #[aggregate(events)]
    events: EventBuffer<orders::Model>,
}

/// What a producer saves.
#[derive(Clone, Copy, Debug)]
pub enum Saved {
    /// An aggregate with a number of events.
    Events(u64),
    /// A row and an event with one of a hundred ordering keys.
    Keyed,
    /// A row without an event, with SeaORM only.
    RowAlone,
    /// The same without a transaction.
    RowOnPool,
}

/// Saves one aggregate or row.
pub async fn save(db: &DatabaseConnection, number: u64, saved: Saved) {
    let row = orders::ActiveModel { cents: Set(100), ..Default::default() };
    match saved {
        Saved::Events(events) => {
            let mut order = Order::new(row);
            for _ in 0..events {
                order.raise(OrderPlaced::numbered(number));
            }
            order.save(db).await.expect("a save");
        }
        Saved::Keyed => {
            let tx = db.begin().await.expect("a transaction");
            row.insert(&tx).await.expect("a row");
            let envelope = Envelope::new(&OrderPlaced::numbered(number)).expect("a small event");
            let envelope = envelope.with_ordering_key(&format!("key-{}", number % KEYS));
            Outbox::default().append_envelopes(&tx, &[envelope]).await.expect("an event");
            tx.commit().await.expect("a commit");
            wake_relays();
        }
        Saved::RowOnPool => drop(row.insert(db).await.expect("a row")),
        Saved::RowAlone => {
            let tx = db.begin().await.expect("a transaction");
            row.insert(&tx).await.expect("a row");
            tx.commit().await.expect("a commit");
        }
    }
}

/// Returns a relay that passes all events to a sink.
pub fn relay(db: &DatabaseConnection, sink: Arc<Sink>, config: RelayConfig) -> Relay<SeaOrmStore> {
    let note = move |event: OrderPlaced| {
        let sink = sink.clone();
        async move {
            let pause = sink.pause(event.order_id);
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
            if sink.handled(event.order_id) {
                Ok(())
            } else {
                Err(HandlerError::transient("it always fails"))
            }
        }
    };
    let router = Router::builder().on("bench.note", note).build().expect("a router");
    Relay::new(SeaOrmStore::new(db.clone()), router).with_config(config)
}

/// Saves at a constant rate and calls `committed` after each commit.
pub async fn produce(db: &DatabaseConnection, load: Load, saved: Saved, committed: impl Fn(u64)) {
    let mut tick = interval(load.pause());
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for number in 0..load.events() {
        tick.tick().await;
        save(db, number, saved).await;
        committed(number);
    }
}

/// Notifies other processes of commits, in the background.
pub fn notify_others(db: &DatabaseConnection) -> JoinHandle<()> {
    let db = db.clone();
    tokio::spawn(async move {
        notify::forward_wakeups(db).await.expect("PostgreSQL");
    })
}

/// Listens for notifications of other processes, in the background.
pub fn listen(db: &DatabaseConnection) {
    tokio::spawn(notify::receive_wakeups(db.clone()));
}
