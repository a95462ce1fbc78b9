//! Steps whose results are stored.

use crate::{harness::Mongo, tools::url};
use outbox_conformance::{
    events::{OrderPlaced, placed_many},
    subject::Subject,
};
use outbox_mongodb::{Router, RouterBuilder, State, mongodb::bson::Document, prelude::*};
use outbox_tests::{
    command::outbox_on_mongodb,
    payments::{self, CHARGE, Provider},
    unfinished_calls as checks,
};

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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_result_that_goes_unused_is_visible() {
    let mongo = Mongo::new().await;
    let charge =
        |_: OrderPlaced, step: Step, State(provider): State<Provider>, _: Tx| provider.pay_and_settle(step);
    let router = |provider: &Provider| {
        Router::builder().state(mongo.store.clone()).state(provider.clone()).on(CHARGE, charge)
    };
    checks::check_unused_result(&mongo, router).await;
    mongo.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_result_is_masked_outlasts_an_outage_and_never_changes() {
    let mongo = Mongo::new().await;
    checks::check_sealed_result(&mongo).await;
    checks::check_outage_after_call(&mongo).await;
    checks::check_changed_results(&mongo).await;
    mongo.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_steps_for_one_provider_fail_the_start() {
    let mongo = Mongo::new().await;
    checks::check_shared_reference(&mongo).await;
    mongo.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_attempt_hides_no_call() {
    let mongo = Mongo::new().await;
    checks::check_last_attempt(&mongo).await;
    checks::check_shutdown(&mongo).await;
    mongo.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expiry_in_a_build_without_the_handler_hides_no_call() {
    let mongo = Mongo::new().await;
    checks::check_expiry_elsewhere(&mongo).await;
    mongo.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_catch_up_keeps_the_history_and_repeats_no_uncertain_call() {
    let mongo = Mongo::new().await;
    checks::check_catch_up(&mongo).await;
    mongo.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_list_the_calls_and_need_a_flag_to_repeat_them() {
    let mongo = Mongo::new().await;
    checks::check_commands(&mongo, async |arguments| outbox_on_mongodb(&url(&mongo), arguments).await).await;
    mongo.drop().await;
}
