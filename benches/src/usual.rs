//! This library as a subject of the usual workload.

use crate::peers::{BACKLOG, Calls, Command, KILOBYTE, Sink, Usual, effects, ready};
use outbox_seaorm::{
    Envelope, HandlerError, HandlerPool, Outbox, OutboxEvent, Relay, Router, RouterBuilder, SeaOrmStore, Tx,
};
use schemars::JsonSchema;
use sea_orm::{
    ConnectionTrait, DatabaseConnection, DbBackend, DbErr, EntityTrait, PaginatorTrait, Schema, Statement,
    TransactionTrait,
};
use serde::{Deserialize, Serialize};
use std::{sync::Arc, time::Duration};

mod effect {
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
pub(crate) struct OrderChanged {
    pub(crate) order_id: i64,
    note: String,
}

/// Stores a backlog, and measures how long one relay needs for it. The relay and its handlers share the pool.
pub async fn run(db: &DatabaseConnection, usual: Usual) {
    store_backlog(db, usual).await;
    let command = Command::Usual(usual);
    let writer = Writer { sink: Arc::new(Sink::new(command)), calls: usual.calls };
    let sink = writer.sink.clone();
    let router = if usual.calls == Calls::Single { single(writer) } else { batched(writer) };
    let router = router.state(HandlerPool::new(db.clone())).build().expect("a router");
    let started = ready();
    tokio::spawn(Relay::new(SeaOrmStore::new(db.clone()), router).run(std::future::pending()));
    while !sink.is_done(usual.events) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    sink.report(command, started, 0);
    // The last calls have yet to commit.
    while effect::Entity::find().count(db).await.expect("a number") != usual.events {
        assert!(started.elapsed() < Duration::from_mins(5), "each event must have one row");
    }
}

pub(crate) async fn store_backlog(db: &DatabaseConnection, usual: Usual) {
    let backend = db.get_database_backend();
    db.execute(&Schema::new(backend).create_table_from_entity(effect::Entity)).await.expect("a table");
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

/// Sends the same statements as the handlers of the other libraries.
#[derive(Clone)]
pub(crate) struct Writer {
    pub(crate) sink: Arc<Sink>,
    pub(crate) calls: Calls,
}

impl Writer {
    async fn write(self, tx: Tx, orders: Vec<i64>) -> Result<(), HandlerError> {
        Ok(self.insert(tx.begin().await?, &orders).await?)
    }

    pub(crate) async fn insert(&self, tx: &impl ConnectionTrait, orders: &[i64]) -> Result<(), DbErr> {
        let backend = tx.get_database_backend();
        for part in orders.chunks(self.calls.of_an_insert()) {
            let sql = match backend {
                DbBackend::Postgres => effects(part.len()),
                _ => format!(
                    "INSERT INTO bench_effects (order_id) VALUES (?){}",
                    ", (?)".repeat(part.len() - 1)
                ),
            };
            tx.execute_raw(Statement::from_sql_and_values(backend, sql, part.iter().map(|id| (*id).into())))
                .await?;
            for order in part {
                self.sink.handled(order.cast_unsigned());
            }
        }
        Ok(())
    }
}

fn single(writer: Writer) -> RouterBuilder {
    let write = move |event: OrderChanged, tx: Tx| writer.clone().write(tx, vec![event.order_id]);
    Router::builder().on("bench.write", write)
}

fn batched(writer: Writer) -> RouterBuilder {
    let size = writer.calls.of_a_commit() as usize;
    let write = move |batch: outbox_seaorm::Batch<OrderChanged>, tx: Tx| {
        writer.clone().write(tx, batch.events().map(|event| event.order_id).collect())
    };
    Router::builder().on_batch("bench.write", size, write)
}
