//! Steps whose results are stored.

use crate::harness::Mongo;
use outbox_conformance::{
    events::{OrderPlaced, placed_many},
    subject::Subject,
};
use outbox_mongodb::{Router, RouterBuilder, State, mongodb::bson::Document, prelude::*};
use outbox_tests::payments::{self, CHARGE, Provider};

async fn charge(
    _: OrderPlaced,
    step: Step,
    State(provider): State<Provider>,
    tx: Tx,
) -> Result<(), HandlerError> {
    provider.pay(step).await?;
    let totals = tx.begin().await?.collection::<Document>("totals");
    totals.upsert_one(doc! { "_id": "all" }, doc! { "$inc": { "orders": 1 } }).await?;
    Ok(())
}

fn router(mongo: &Mongo, provider: &Provider) -> RouterBuilder {
    Router::builder().state(mongo.store.clone()).state(provider.clone()).on(CHARGE, charge)
}

async fn settled(mongo: &Mongo) -> u64 {
    let totals = mongo.all("totals", doc! {}).await;
    totals.first().map_or(0, |all| all.get_i32("orders").unwrap().try_into().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_at_any_point_leaves_one_charge_and_one_commit() {
    let mongo = Mongo::new().await;
    payments::check_crashes(&mongo, |provider| router(&mongo, provider), async || settled(&mongo).await)
        .await;
    mongo.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_step_waits_for_its_provider_and_keeps_its_result() {
    let mongo = Mongo::new().await;
    payments::check_slow_provider(&mongo).await;
    payments::check_replays(&mongo).await;
    payments::check_expiry(&mongo).await;
    mongo.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_conflicts_after_a_step_repeat_no_call() {
    let (mongo, provider) = (Mongo::new().await, Provider::with(&[]));
    mongo.append(&placed_many(20)).await;
    let relay = mongo.relay(Router::builder().state(provider.clone()).on(CHARGE, charge));
    mongo.until_drained().await;
    relay.stop().await;
    assert_eq!((provider.counts()[0], settled(&mongo).await), (20, 20));
    mongo.drop().await;
}
