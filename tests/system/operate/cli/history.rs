//! `outbox show` reports the state of an event for each handler.

use outbox_core::{HandlerError, Relay, RelayConfig, RetryPolicy, Router, RouterBuilder, State};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    command::outbox,
    database::TestDatabase,
    events::{OrderPlaced, placed},
    for_each_database,
    running::{Running, fast},
    subject::{Sql, Subject},
    wait::until,
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    time::Duration,
};

for_each_database! {
    each_handler_has_the_state_and_the_failures_of_its_calls,
    a_purged_delivery_is_no_success,
}

async fn succeed(_: OrderPlaced) -> Result<(), HandlerError> {
    Ok(())
}

async fn start(database: &TestDatabase, router: RouterBuilder) -> Running {
    let soon = Duration::from_millis(5);
    let mut config = RelayConfig { program: "shop".to_owned(), ..fast() };
    config.retry = RetryPolicy { base: soon, cap: soon, ..RetryPolicy::default() };
    config.circuit.base = soon;
    let running = Running::start(
        Relay::new(SeaOrmStore::new(database.db.clone()), router.build().unwrap()).with_config(config),
    );
    until("the relay has started", async || database.count("outbox_control WHERE kind = 'relay'").await == 1)
        .await;
    running
}

async fn each_handler_has_the_state_and_the_failures_of_its_calls(database: &TestDatabase) {
    let mail = async |_: OrderPlaced, State(calls): State<Arc<[AtomicU32; 2]>>| match calls[0]
        .fetch_add(1, SeqCst)
    {
        0 => Err(HandlerError::transient("busy")),
        call @ (1 | 2) => Err(HandlerError::unavailable(format!("no route, call {call}"))),
        _ => Ok(()),
    };
    let search = async |_: OrderPlaced, State(calls): State<Arc<[AtomicU32; 2]>>| match calls[1]
        .fetch_add(1, SeqCst)
    {
        0 => Err(HandlerError::transient("slow")),
        _ => Ok(()),
    };
    let router = || {
        let router = Router::builder()
            .state(Arc::<[AtomicU32; 2]>::default())
            .on("mail.send", mail)
            .on("search.add", search);
        router
            .on("ledger.book", succeed)
            .on("sms.send", succeed)
            .independent("mail.send")
            .independent("sms.send")
    };
    let relay = start(database, router()).await;
    Sql::new(database).append(&[placed(1)]).await;
    until("all handlers have succeeded", async || {
        database.count("outbox WHERE status = 'dispatched'").await == 1
            && database.count("outbox_deliveries WHERE finished_at IS NULL").await == 0
    })
    .await;
    relay.stop().await;
    start(database, router().on("audit.record", succeed)).await.stop().await;

    let shown = outbox(database, &["show", "1", "--json"]).await.success().json();
    let handlers = shown["handlers"].as_array().unwrap();
    let describe = |own: &serde_json::Value| {
        format!("{} {} {} {}", own["handler"], own["state"], own["failures"], own["succeeded_at"].is_string())
            .replace('"', "")
    };
    let expected = [
        "audit.record not-recorded 0 false",
        "ledger.book succeeded 0 false",
        "mail.send succeeded 3 true",
        "search.add succeeded 1 true",
        "sms.send finished 0 false",
    ];
    assert_eq!(handlers.iter().map(describe).collect::<Vec<_>>(), expected);
    assert_eq!(handlers[2]["attempts"].as_array().unwrap().len(), 2, "an outage has one entry");
    assert_eq!(shown["deliveries"], serde_json::json!([]));
    let text = outbox(database, &["show", "1"]).await.success().out;
    assert!(
        ["it may not have run", "busy", "no route, call 1", "slow"].iter().all(|part| text.contains(part)),
        "{text}"
    );
    let delivery = outbox(database, &["show", handlers[2]["row"].as_str().unwrap()]).await.success().out;
    assert!(
        delivery.contains("succeeded") && !delivery.contains("resolved") && !delivery.contains("slow"),
        "{delivery}"
    );
    outbox(database, &["show", "-99"]).await.failed(1, "a catch-up replaces it");
}

async fn a_purged_delivery_is_no_success(database: &TestDatabase) {
    let fail = async |_: OrderPlaced| {
        Err::<(), _>(HandlerError::transient("busy").retry_after(Duration::from_hours(1)))
    };
    let relay = start(database, Router::builder().on("mail.send", fail)).await;
    Sql::new(database).append(&[placed(1)]).await;
    until("it has failed", async || database.count("outbox_attempts").await == 1).await;
    relay.stop().await;
    let relay = start(database, Router::builder().on("mail.send", fail).independent("mail.send")).await;
    outbox(database, &["retry-now", "1"]).await.success();
    until("its delivery has failed", async || database.count("outbox_delivery_attempts").await == 1).await;
    relay.stop().await;
    outbox(database, &["skip", "--handler", "mail.send", "--live", "--yes"]).await.success();
    let state = async || {
        outbox(database, &["show", "1", "--json"]).await.success().json()["handlers"][0]["state"].take()
    };
    assert_eq!(state().await, "skipped");
    outbox(database, &["purge", "--resolved", "--older-than", "0s", "--yes"]).await.success();
    assert_eq!(state().await, "finished");
}
