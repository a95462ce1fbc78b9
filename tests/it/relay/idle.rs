use outbox_core::{
    HandlerError, OutboxEvent, OutboxOperator, OutboxStore, OutboxTools, Relay, RelayConfig, Router, Status,
    operate::Pause, testing::MemoryStore, wake_relays,
};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    database::TestDatabase,
    events::{OrderPlaced, placed},
    for_each_database,
    interposed::{Asked, Interposed},
    running::Running,
    subject::{Sql, Subject},
};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::sleep;

for_each_database! {
    the_registry_is_read_again_only_after_a_change,
}

const POLL: Duration = Duration::from_secs(10);

fn router(id: &str) -> Router {
    let accept = |_: OrderPlaced| async { Ok::<(), HandlerError>(()) };
    Router::builder().on(id, accept).independent(id).build().unwrap()
}

fn config() -> RelayConfig {
    RelayConfig { program: "shop".to_owned(), poll_max: POLL, ..RelayConfig::default() }
}

/// Starts a relay, waits until its polls have slowed down, and then counts its calls of the store.
async fn idle_relay(store: &MemoryStore) -> (Running, Arc<Mutex<BTreeMap<&'static str, u64>>>) {
    let calls = Arc::new(Mutex::new(BTreeMap::new()));
    let counted = calls.clone();
    let store = Interposed::new(store.clone(), move |asked: Asked<'_>| {
        *counted.lock().unwrap().entry(asked.name()).or_default() += 1;
        None
    });
    let running = Running::start(Relay::new(store, router("idle.accept")).with_config(config()));
    sleep(6 * POLL).await;
    calls.lock().unwrap().clear();
    (running, calls)
}

#[outbox_tests::test(start_paused = true)]
async fn an_idle_hour_follows_poll_max_and_writes_the_registry_once_a_minute() {
    let (running, calls) = idle_relay(&MemoryStore::default()).await;
    sleep(Duration::from_hours(1)).await;
    let calls = calls.lock().unwrap().clone();
    // Claims and recoveries ask for events and for deliveries, and each can read the pauses first.
    for (call, most) in [("claim", 900), ("recover", 730), ("control", 1_200), ("update-registry", 61)] {
        assert!((45..=most).contains(&calls[call]), "{call}: {calls:?}");
    }
    running.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn commits_to_other_outboxes_cause_few_claims() {
    let (running, calls) = idle_relay(&MemoryStore::default()).await;
    for _ in 0..1_000 {
        wake_relays();
        sleep(POLL / 100).await;
    }
    let claims = calls.lock().unwrap()["claim"];
    assert!(claims < 50, "{claims} claims for 1,000 commits");
    running.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn a_pause_of_an_idle_relay_takes_effect_before_the_next_event() {
    for pause in [Pause::All, Pause::Event(OrderPlaced::NAME.name.to_string())] {
        let store = MemoryStore::default();
        let (running, _) = idle_relay(&store).await;
        for round in 0..10 {
            store.pause(&pause, "ops", None).await.unwrap();
            sleep(Duration::from_millis(1_300)).await;
            store.append_envelopes(&[placed(round)]).unwrap();
            wake_relays();
            sleep(2 * POLL).await;
            assert_eq!(store.rows().last().unwrap().claims, 0);
            store.resume(&pause).await.unwrap();
            sleep(6 * POLL + Duration::from_millis(700)).await;
            assert_eq!(store.rows().last().unwrap().status, Status::Dispatched);
        }
        running.stop().await;
    }
}

async fn the_registry_is_read_again_only_after_a_change(database: &TestDatabase) {
    let (subject, statements) = Sql::heard(database).await;
    let other = SeaOrmStore::new(database.db.clone());
    // Returns whether the large values were read. The result always equals that of a store without a cache.
    let is_full_read = async || {
        let mut fresh = SeaOrmStore::new(database.db.clone()).control().await.unwrap();
        let cached = subject.store().control().await.unwrap();
        fresh.at = cached.at;
        assert_eq!(cached, fresh);
        statements.take().iter().any(|sql| sql.contains("'queue'"))
    };
    let relay = |id| Relay::new(other.clone(), router(id)).with_config(config()).spawn();
    let first = relay("idle.first").await.unwrap();
    assert!(is_full_read().await);
    assert!(!is_full_read().await);
    other.pause(&Pause::All, "ops", None).await.unwrap();
    assert!(!is_full_read().await, "pauses are always read");
    let second = relay("idle.second").await.unwrap();
    assert!(is_full_read().await);
    second.shutdown().await.unwrap();
    assert!(is_full_read().await, "a stop records when the handlers last ran");
    first.shutdown().await.unwrap();
    assert!(is_full_read().await);
    for id in other.control().await.unwrap().handlers_only_in("shop") {
        other.retire(id, None, "ann").await.unwrap();
    }
    assert!(other.forget_program("shop").await.unwrap());
    assert!(is_full_read().await);
    assert!(!is_full_read().await);
}
