//! A consumer whose database goes back.

use crate::harness::Mongo;
use futures_util::TryStreamExt;
use outbox_conformance::wait::until;
use outbox_core::testing::MemoryBroker;
use outbox_mongodb::mongodb::bson::{Document, doc};
use outbox_tests::receiving::{Service, numbered, publication, publish};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_consumer_receives_what_its_database_has_lost() {
    let (mongo, broker) = (Mongo::new().await, MemoryBroker::default());
    let service = Service::on(mongo.store.clone());
    let consumer = service.start(broker.subscribe("mail", "orders"));
    let (rows, control) =
        (mongo.db.collection::<Document>("outbox"), mongo.db.collection::<Document>("outbox_control"));
    publish(publication(broker.clone(), "orders"), &[numbered(0)]).await;
    service.until(0).await;
    let ids = rows.distinct("_id", doc! {}).await.unwrap();
    let positions: Vec<_> =
        control.find(doc! { "subscription": "mail" }).await.unwrap().try_collect().await.unwrap();
    publish(publication(broker.clone(), "orders"), &[numbered(1), numbered(2)]).await;
    service.until(2).await;

    rows.delete_many(doc! { "_id": { "$nin": ids } }).await.unwrap();
    for position in positions {
        control.replace_one(doc! { "_id": position.get("_id") }, position).await.unwrap();
    }
    until("the lost events are handled", async || service.numbers().len() == 5).await;
    consumer.stop().await;
    assert_eq!(service.numbers(), [0, 1, 2, 1, 2]);
    mongo.drop().await;
}
