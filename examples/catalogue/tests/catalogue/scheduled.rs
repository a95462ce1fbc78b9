use super::{recipes::scheduled::deliver_for, unfinished};
use futures_util::future::join_all;
use outbox_seaorm::{HandlerError, RelayConfig, Retention, StartOptions};
use outbox_tests::{
    database::TestDatabase,
    events::{OrderPlaced, placed},
    for_each_database,
    subject::append,
    wait::{TIMEOUT, until},
};
use sea_orm::ConnectionTrait;
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::timeout;

for_each_database! {
    each_run_ends_in_an_outage_and_later_runs_deliver_and_purge_everything,
}

const BUDGET: Duration = Duration::from_secs(4);

async fn each_run_ends_in_an_outage_and_later_runs_deliver_and_purge_everything(database: &TestDatabase) {
    let events: Vec<_> =
        (0..100).map(|order| placed(order).with_ordering_key(&(order % 50).to_string())).collect();
    append(&database.db, &events).await;
    let sent = Arc::new(Mutex::new(Vec::new()));
    let options = |is_down: bool| {
        let sent = sent.clone();
        let mail = move |order: OrderPlaced| {
            sent.lock().unwrap().extend((!is_down).then_some(order.order_id));
            // Some event is always due, so a loop over passes would never end.
            let failure =
                HandlerError::transient("the mail server is down").retry_after(Duration::from_millis(1));
            async move {
                tokio::time::sleep(Duration::from_millis(if is_down { 400 } else { 0 })).await;
                if is_down { Err(failure) } else { Ok(()) }
            }
        };
        let retention = Retention { dispatched: Some(Duration::from_secs(1)), ..Retention::default() };
        let options = StartOptions::new().config(RelayConfig { retention, ..RelayConfig::default() });
        options.router(|router| router.discover_only([]).on("mail.send", mail).independent("mail.send"))
    };
    // A scheduler can start a run before the last has ended. SQLite allows one relay.
    let run = async |is_down| {
        let overlapping = if database.backend.has_concurrent_writers() { 2 } else { 1 };
        let runs = join_all((0..overlapping).map(|_| deliver_for(BUDGET, options(is_down), &database.db)));
        timeout(TIMEOUT, runs).await.expect("the runs end").into_iter().for_each(Result::unwrap);
        assert_eq!(database.count("outbox_deliveries WHERE status = 'claimed'").await, 0);
    };
    run(true).await;
    assert_eq!(sent.lock().unwrap().len(), 0);

    let long_ago = "UPDATE outbox_keys SET locked_at = '2020-01-01 00:00:00'";
    database.db.execute_unprepared(long_ago).await.unwrap();
    until("everything is delivered and purged", async || {
        run(false).await;
        unfinished(database).await + database.count("outbox").await + database.count("outbox_keys").await == 0
    })
    .await;
    let sent = sent.lock().unwrap();
    let position = |order| sent.iter().position(|own| *own == order).unwrap();
    assert!(sent.len() == 100 && (0..50).all(|order| position(order) < position(order + 50)), "{sent:?}");
}
