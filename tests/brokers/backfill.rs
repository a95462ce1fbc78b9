//! A backfill for a consumer in another service.

#[path = "../system/backfill/bank.rs"]
pub(crate) mod bank;
#[path = "../system/backfill/replicas.rs"]
mod replicas;

use async_nats::jetstream::stream::Config;
use outbox_nats::Nats;
use outbox_seaorm::Publication;
use outbox_tests::{
    database::{TestDatabase, unique_name},
    for_each_database,
};

for_each_database!(a_mirror_behind_nats_equals_the_table_despite_requests_kills_and_a_freeze on [postgres]);

async fn a_mirror_behind_nats_equals_the_table_despite_requests_kills_and_a_freeze(database: &TestDatabase) {
    let stream = unique_name("backfill::nats");
    crate::nats::stream(&stream, Config::default()).await;
    bank::create(&database.db, 0).await;
    let nats = || Nats::new(&crate::nats::url()).unwrap();

    // The consumer shares only the database server with the publishers. It has its own tables for received events.
    let consumer = bank::with_mirror().consume(nats().subscribe("mirror", &stream), [bank::MIRROR]);
    let consumer =
        consumer.only_handlers("mirror", [bank::MIRROR]).start(&database.connect().await).await.unwrap();
    let publisher = move || {
        let publication = Publication::new("broker.bank", nats()).events("bank.*").to(&stream);
        bank::options().router(|router| router.publish(publication))
    };
    replicas::run_seed(database, 0, "broker.bank", publisher).await;
    consumer.shutdown().await.unwrap();
}
