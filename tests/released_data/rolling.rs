//! A rolling upgrade from real relays of `1ce79b0` to a build that needs deliveries, and back.

use super::service::{FORMAT_2, Site};
use outbox_core::{
    HandlerError, MessageContext, OutboxEvent, OutboxOperator, OutboxStore, Relay, RelayConfig, Router,
    operate::{CatchUp, OperateError},
};
use outbox_tests::{
    database::TestDatabase,
    for_each_empty_database,
    running::{Running, fast},
    wait::until,
};
use schemars::JsonSchema;
use sea_orm::ConnectionTrait;
use serde::{Deserialize, Serialize};
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::SeqCst},
};

for_each_empty_database! {
    #[ignore = "needs the relay of format 2, which scripts/checks.sh releases builds"]
    a_rolling_upgrade_to_independent_handlers_loses_nothing,
}

/// The part of the service's event that these handlers read.
#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "shop.step", version = 1)]
struct Step {
    label: String,
}

const KEYS: [&str; 3] = ["a", "b", "c"];

/// The service's handlers, of which `shop.mail` is independent, and a new one.
fn new_relay(site: Site<'_>, is_down: &Arc<AtomicBool>) -> Running {
    let router = ["book", "mail", "index"].into_iter().fold(Router::builder(), |router, name| {
        let (db, is_down) = (site.database.db.clone(), is_down.clone());
        router.on(&format!("shop.{name}"), move |step: Step, _: MessageContext| {
            let (db, is_down) = (db.clone(), name == "mail" && is_down.load(SeqCst));
            let sql = format!(
                "INSERT INTO calls (handler, label, relay) VALUES ('{name}', '{}', 'new')",
                step.label
            );
            async move {
                if is_down {
                    return Err(HandlerError::unavailable("it is down"));
                }
                Ok(db.execute_unprepared(&sql).await.map(drop)?)
            }
        })
    });
    let config = RelayConfig { program: "service".to_owned(), ..fast() };
    Running::start(
        Relay::new(site.store(), router.independent("shop.mail").build().unwrap()).with_config(config),
    )
}

async fn a_rolling_upgrade_to_independent_handlers_loses_nothing(database: &TestDatabase) {
    let (site, is_down) = (Site::new(database, "").await, Arc::new(AtomicBool::new(false)));
    site.run(FORMAT_2, "migrate").await.success();
    let (store, mut saved) = (site.store(), 0);
    let mut save = async |service: &mut super::service::Serving| {
        for (number, key) in (saved..saved + 20).flat_map(|number| KEYS.map(|key| (number, key))) {
            service.save(&format!("{key}/{number}")).await;
        }
        saved += 20;
    };
    let old_relays = async |count| {
        until("the old relays run", async || store.control(None).await.unwrap().old_relays.len() == count)
            .await;
    };
    let (mut first, mut second) = (site.serve(FORMAT_2), site.serve(FORMAT_2));
    tokio::join!(save(&mut first), site.migrate());
    old_relays(2).await;
    let new = new_relay(site, &is_down);
    until("it has started", async || store.control(None).await.unwrap().handler("shop.index").is_ok()).await;
    until("it is announced", async || {
        store.control(None).await.unwrap().relays.iter().filter(|relay| relay.program == "service").count()
            == 3
    })
    .await;
    tokio::join!(save(&mut second), first.stop());
    let early = store.catch_up(&CatchUp::new("shop.index", chrono::DateTime::UNIX_EPOCH), "ann", None).await;
    assert!(matches!(early, Err(OperateError::OldRelays { .. })), "{early:?}");
    is_down.store(true, SeqCst);
    save(&mut second).await;
    assert_eq!(database.count("outbox_deliveries").await, 0, "an old relay would overtake them");
    second.stop().await;
    until("the fence stands", async || !store.control(None).await.unwrap().fence.is_empty()).await;

    // The old command removes the fence, and an old relay comes back. Only it runs, so it would take these events.
    site.execute("DELETE FROM outbox_control WHERE name = 'newer-library'").await;
    until("it is restored", async || !store.control(None).await.unwrap().fence.is_empty()).await;
    until("the other handlers are done", async || {
        database.count("outbox WHERE finished_at IS NULL").await == 0
    })
    .await;
    new.stop().await;
    assert!(store.forget_program("newer-library").await.unwrap_err().to_string().contains("shop.mail"));
    let mut late = site.serve(FORMAT_2);
    old_relays(1).await;
    save(&mut late).await;
    assert_eq!(database.count("outbox WHERE claims = 0").await, 60);
    is_down.store(false, SeqCst);
    let new = new_relay(site, &is_down);
    let left = "(SELECT id FROM outbox WHERE finished_at IS NULL UNION ALL SELECT id FROM outbox_deliveries WHERE finished_at IS NULL) AS open_rows";
    until("all is delivered", async || database.count(left).await == 0).await;
    new.stop().await;

    assert!(store.forget_program("newer-library").await.unwrap());
    late.stop().await;
    let mut back = site.serve(FORMAT_2);
    save(&mut back).await;
    until("the old relay delivers again", async || database.count(left).await == 0).await;
    back.stop().await;
    for (handler, key) in
        ["book", "mail", "index"].into_iter().flat_map(|handler| KEYS.map(|key| (handler, key)))
    {
        let sql = format!(
            "SELECT label FROM calls WHERE handler = '{handler}' AND label LIKE '{key}/%' ORDER BY id"
        );
        let calls = site.texts(&sql).await;
        // The new handler begins with the events that were unfinished when it was registered.
        let numbers = if handler == "index" { 80 - calls.len().max(60)..80 } else { 0..100 };
        assert_eq!(calls, numbers.map(|number| format!("{key}/{number}")).collect::<Vec<_>>(), "{handler}");
    }
}
