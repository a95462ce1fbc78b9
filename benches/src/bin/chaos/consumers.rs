//! Another service, which receives the events from both brokers and writes a row for each.

use crate::{
    ledger::{FROM_KAFKA, FROM_NATS},
    relays::{Addresses, TOPIC, config, input_ends},
};
use outbox_benches::{OrderPlaced, connect};
use outbox_core::{
    HandlerError, MessageContext, Router,
    consume::{Consumer, Source},
};
use outbox_kafka::Kafka;
use outbox_nats::Nats;
use outbox_seaorm::{HandlerPool, SeaOrmStore, TableNames, Tx, migrate_for};
use sea_orm::{ConnectionTrait, DatabaseConnection};

/// The prefixes of the tables for each broker.
pub(crate) const PREFIXES: [&str; 2] = ["nats_", "kafka_"];

/// Runs both consumers until the input ends.
pub(crate) async fn run(addresses: &Addresses) {
    let db = connect(&addresses.database).await;
    let nats = Nats::new(&addresses.nats).expect("an address").declare().subscribe("chaos", TOPIC);
    let kafka = Kafka::new(&addresses.kafka).expect("an address").declare().subscribe("chaos", [TOPIC]);
    println!("started");
    tokio::select! {
        () = consume(&db, nats, PREFIXES[0], FROM_NATS) => {}
        () = consume(&db, kafka, PREFIXES[1], FROM_KAFKA) => {}
        () = input_ends() => {}
    }
}

async fn consume(db: &DatabaseConnection, source: impl Source, prefix: &'static str, handler: u32) {
    let tables = TableNames::new().prefix(prefix);
    migrate_for(db, tables).await.expect("tables");
    let handle = move |order: OrderPlaced, cx: MessageContext, tx: Tx| async move {
        let insert = format!("INSERT INTO chaos_effects VALUES ({handler}, {})", order.order_id);
        tx.begin().await?.execute_unprepared(&insert).await?;
        println!("{handler} {} {}", order.order_id, cx.message_id());
        Ok::<_, HandlerError>(())
    };
    let router =
        Router::builder().state(HandlerPool::with_tables(db.clone(), tables)).on("chaos.consume", handle);
    let store = SeaOrmStore::with_tables(db.clone(), tables);
    let consumer = Consumer::new(source, store, router.build().expect("a router"))
        .relay(|relay| relay.with_config(config()));
    consumer.run(std::future::pending()).await.expect("a consumer");
}
