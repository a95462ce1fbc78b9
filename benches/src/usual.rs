//! This library as a subject of the usual workload.
//!
//! `peers/release` builds this file with a release too. So it uses only the API of `1ce79b0`, except with the feature
//! `deliveries`.

use crate::peers::{BACKLOG, KILOBYTE, POOL, Usual, answer_rate, ready};
use outbox_seaorm::{
    Envelope, HandlerError, HandlerPool, Outbox, OutboxEvent, Relay, Router, RouterBuilder, SeaOrmStore, Tx,
    migrate,
};
use schemars::JsonSchema;
use sea_orm::{
    ConnectOptions, ConnectionTrait, Database, DatabaseConnection, DbBackend, EntityTrait, PaginatorTrait,
    Schema, Set, TransactionTrait,
};
use serde::{Deserialize, Serialize};
use std::{sync::Arc, time::Duration};
use tokio::sync::Semaphore;

mod effects {
    #![allow(unreachable_pub)]
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "bench_effects")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i64,
        pub order_id: i64,
    }

    #[derive(Clone, Copy, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "bench.order-changed", version = 1, ordering = none)]
struct OrderChanged {
    order_id: i64,
    note: String,
}

/// Stores a backlog, and measures how long one relay needs for it. The relay and its handlers share a pool, or have half of the
/// connections each.
pub async fn run(url: &str, usual: Usual, is_shared: bool) {
    let mut options = ConnectOptions::new(url);
    options.max_connections(if is_shared { POOL } else { POOL / 2 }).sqlx_logging(false);
    let db = Database::connect(options.clone()).await.expect("a database");
    let handlers = if is_shared { db.clone() } else { Database::connect(options).await.expect("a database") };
    store_backlog(&db, usual).await;
    let written = Arc::new(Semaphore::new(0));
    let router = if usual.is_batched { batched(written.clone()) } else { single(written.clone()) };
    let router = router.state(HandlerPool::new(handlers)).build().expect("a router");
    let started = ready();
    tokio::spawn(Relay::new(SeaOrmStore::new(db.clone()), router).run(std::future::pending()));
    drop(written.acquire_many(usual.events.try_into().expect("a number of events")).await);
    answer_rate(usual.events, started);
    // The last calls have yet to commit.
    while effects::Entity::find().count(&db).await.expect("a number") != usual.events {
        assert!(started.elapsed() < Duration::from_mins(5), "each event must have one row");
    }
}

async fn store_backlog(db: &DatabaseConnection, usual: Usual) {
    let backend = db.get_database_backend();
    if backend == DbBackend::Sqlite {
        db.execute_unprepared("PRAGMA journal_mode = WAL").await.expect("a write-ahead log");
    }
    migrate(db).await.expect("the tables");
    db.execute(&Schema::new(backend).create_table_from_entity(effects::Entity)).await.expect("a table");
    let envelope = |number: u64| {
        let event = OrderChanged { order_id: number.cast_signed(), note: "x".repeat(KILOBYTE) };
        Envelope::new(&event).expect("an event").with_ordering_key(&(number % usual.keys).to_string())
    };
    for first in (0..usual.events).filter(|number| number.is_multiple_of(BACKLOG)) {
        let envelopes: Vec<_> = (first..usual.events.min(first + BACKLOG)).map(envelope).collect();
        let tx = db.begin().await.expect("a transaction");
        Outbox::new().append_envelopes(&tx, &envelopes).await.expect("events");
        tx.commit().await.expect("a commit");
    }
}

async fn write(tx: &Tx, orders: Vec<i64>, written: &Semaphore) -> Result<(), HandlerError> {
    let rows = orders.iter().map(|id| effects::ActiveModel { order_id: Set(*id), ..Default::default() });
    effects::Entity::insert_many(rows).exec_without_returning(tx.begin().await?).await?;
    written.add_permits(orders.len());
    Ok(())
}

fn single(written: Arc<Semaphore>) -> RouterBuilder {
    Router::builder().on("bench.write", move |event: OrderChanged, tx: Tx| {
        let written = written.clone();
        async move { write(&tx, vec![event.order_id], &written).await }
    })
}

#[cfg(feature = "deliveries")]
fn batched(written: Arc<Semaphore>) -> RouterBuilder {
    let size = crate::peers::BATCH as usize;
    Router::builder().on_batch(
        "bench.write",
        size,
        move |batch: outbox_seaorm::Batch<OrderChanged>, tx: Tx| {
            let written = written.clone();
            async move { write(&tx, batch.events().map(|event| event.order_id).collect(), &written).await }
        },
    )
}

#[cfg(not(feature = "deliveries"))]
fn batched(_: Arc<Semaphore>) -> RouterBuilder {
    crate::peers::cannot("it has no batches");
    std::process::exit(0)
}
