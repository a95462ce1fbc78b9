//! Another service, which receives the events from both brokers and writes a row for each.

use crate::{
    ledger::{FROM_KAFKA, FROM_NATS},
    relays::{Addresses, TOPIC, config, input_ends},
};
use outbox_benches::{OrderPlaced, connect};
use outbox_core::{HandlerError, MessageContext, consume::Source};
use outbox_kafka::Kafka;
use outbox_nats::Nats;
use outbox_seaorm::{RelayHandle, StartOptions, TableNames, Tx};
use sea_orm::{ConnectionTrait, DatabaseConnection};

/// The prefixes of the tables for each broker.
pub(crate) const PREFIXES: [&str; 2] = ["nats_", "kafka_"];

/// Runs both consumers until the input ends.
pub(crate) async fn run(addresses: &Addresses) {
    let db = connect(&addresses.database).await;
    let nats = Nats::new(&addresses.nats).expect("an address").declare().subscribe("chaos", TOPIC);
    let kafka = Kafka::new(&addresses.kafka).expect("an address").declare().subscribe("chaos", [TOPIC]);
    let nats = start(&db, nats, PREFIXES[0], FROM_NATS).await;
    let kafka = start(&db, kafka, PREFIXES[1], FROM_KAFKA).await;
    // The next fault can follow immediately, and `start` fails without a database.
    println!("started");
    tokio::select! {
        stopped = nats.stopped() => stopped.expect("no panic"),
        stopped = kafka.stopped() => stopped.expect("no panic"),
        () = input_ends() => {}
    }
}

async fn start(
    db: &DatabaseConnection,
    source: impl Source,
    prefix: &'static str,
    handler: u32,
) -> RelayHandle {
    let tables = TableNames::new().prefix(prefix);
    let handle = move |order: OrderPlaced, cx: MessageContext, tx: Tx| async move {
        let insert = format!("INSERT INTO chaos_effects VALUES ({handler}, {})", order.order_id);
        tx.begin().await?.execute_unprepared(&insert).await?;
        println!("{handler} {} {}", order.order_id, cx.message_id());
        Ok::<_, HandlerError>(())
    };
    let options = StartOptions::new().config(config()).router(|router| router.on("chaos.consume", handle));
    let consumer = options.received_tables(tables).consume(source, ["chaos.consume"]).start(db).await;
    consumer.expect("a consumer")
}
