use outbox_core::{
    Envelope, HandlerError, OutboxOperator, OutboxStore, Relay, RelayConfig, RetryPolicy, Router, Status,
    StoreErrorKind,
    spi::{ClaimRequest, LeaseToken},
    testing::MemoryStore,
};
use outbox_tests::{
    conformance::request,
    events::{NoteTaken, OrderPlaced, placed, placed_many, route},
    interposed::{Asked, Interposed},
    running::Running,
    wait::until,
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

fn note() -> Envelope {
    Envelope::new(&NoteTaken { text: "x".into() }).unwrap()
}

/// The handler of orders is unavailable, that of notes works.
fn orders_are_down() -> Router {
    Router::builder()
        .on("tests.publish", |_: OrderPlaced| async { Err::<(), _>(HandlerError::unavailable("away")) })
        .on("tests.note", |_: NoteTaken| async { Ok::<(), HandlerError>(()) })
        .build()
        .unwrap()
}

/// Claims one order like a relay that crashes then.
async fn crash_with_an_order(store: &MemoryStore, lease: Duration) -> LeaseToken {
    let routes = [route::<OrderPlaced>()];
    let token = LeaseToken::new();
    let request = ClaimRequest { token, lease, routes: &routes, ..request(1) };
    assert_eq!(store.claim(&request).await.unwrap().rows.len(), 1);
    token
}

#[outbox_tests::test(start_paused = true)]
async fn an_open_circuit_without_rows_to_probe_with_does_not_starve_other_events() {
    let store = MemoryStore::default();
    let order = store.append_envelopes(&[placed(1)]).unwrap()[0];
    let running = Running::start(Relay::new(store.clone(), orders_are_down()));
    until("the circuit is open", || async { store.rows()[0].last_error.is_some() }).await;
    // No row is left for a probe: an operator skipped it, or another relay dispatched it.
    until("the row is skipped", || async { store.skip(order, "ann", None).await.is_ok() }).await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    store.append_envelopes(&[note()]).unwrap();
    until("the other event is dispatched", || async { store.rows()[1].status == Status::Dispatched }).await;
    running.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn a_row_with_an_expired_lease_behind_an_open_circuit_is_not_stranded() {
    let store = MemoryStore::default();
    store.append_envelopes(&placed_many(2)).unwrap();
    crash_with_an_order(&store, Duration::from_secs(20)).await;
    let up = Arc::new(AtomicUsize::new(0));
    let handler = {
        let up = up.clone();
        move |_: OrderPlaced| {
            let up = up.load(SeqCst);
            async move { if up == 0 { Err(HandlerError::unavailable("away")) } else { Ok(()) } }
        }
    };
    let router = Router::builder().on("tests.publish", handler).build().unwrap();
    let running = Running::start(Relay::new(store.clone(), router));
    until("the circuit is open", || async { store.rows()[1].last_error.is_some() }).await;
    let other = store.rows()[1].id;
    until("the other row is skipped", || async { store.skip(other, "ann", None).await.is_ok() }).await;
    up.store(1, SeqCst);
    tokio::time::sleep(Duration::from_hours(1)).await;
    let row = store.rows()[0].clone();
    assert_eq!(
        row.status,
        Status::Dispatched,
        "its lease expired an hour ago, and its handler is available again: {row:?}"
    );
    running.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn rows_that_wait_for_a_long_probe_are_not_claimed_again_and_again() {
    let store = MemoryStore::default();
    store.append_envelopes(&placed_many(5)).unwrap();
    let calls = Arc::new(AtomicUsize::new(0));
    let handler = {
        let calls = calls.clone();
        move |_: OrderPlaced| {
            let call = calls.fetch_add(1, SeqCst);
            async move {
                if call > 0 {
                    // Like a broker that accepts connections and doesn't respond.
                    std::future::pending::<()>().await;
                }
                Err::<(), _>(HandlerError::unavailable("away"))
            }
        }
    };
    let router = Router::builder()
        .on("tests.accept", |_: OrderPlaced| async { Ok::<(), HandlerError>(()) })
        .on("tests.publish", handler)
        .build()
        .unwrap();
    let running = Running::start(Relay::new(store.clone(), router));
    tokio::time::sleep(Duration::from_secs(25)).await;
    let claims: i64 = store.rows().iter().map(|row| row.claims).sum();
    assert!(claims < 200, "{claims} claims of 5 rows in 25 seconds");
    drop(running);
}

async fn share_of_health(refuse: fn(Asked<'_>) -> Option<StoreErrorKind>) -> u32 {
    let store = MemoryStore::default();
    store.append_envelopes(&placed_many(3)).unwrap();
    let relay = Relay::new(Interposed::new(store, refuse), orders_are_down());
    let health = relay.health();
    let running = Running::start(relay);
    tokio::time::sleep(Duration::from_mins(1)).await;
    let mut healthy = 0;
    for _ in 0..600 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        healthy += u32::from(health.is_healthy());
    }
    drop(running);
    healthy
}

#[outbox_tests::test(start_paused = true)]
async fn a_relay_whose_claims_fail_is_not_healthy() {
    let refused = |asked: Asked<'_>| {
        matches!(asked, Asked::Claim | Asked::ClaimOrdered | Asked::Recover).then_some(StoreErrorKind::Other)
    };
    let healthy = share_of_health(refused).await;
    assert_eq!(healthy, 0, "healthy in some of 600 checks, though all claims failed");
}

#[outbox_tests::test(start_paused = true)]
async fn a_relay_on_a_standby_that_only_reads_is_not_healthy() {
    let reads_only = |asked: Asked<'_>| {
        let writes =
            !matches!(asked, Asked::Check | Asked::Risks | Asked::Control | Asked::Announce | Asked::Due);
        writes.then_some(StoreErrorKind::Unavailable)
    };
    let healthy = share_of_health(reads_only).await;
    assert_eq!(healthy, 0, "healthy in some of 600 checks, though all writes failed");
}

#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handler_that_succeeds_while_it_is_aborted_leaves_no_dead_letter() {
    let store = MemoryStore::default();
    store.append_envelopes(&placed_many(1)).unwrap();
    let started = Arc::new(AtomicUsize::new(0));
    let handler = {
        let started = started.clone();
        move |_: OrderPlaced| {
            let started = started.clone();
            async move {
                started.fetch_add(1, SeqCst);
                // It blocks its thread, so it can't be aborted, and succeeds.
                std::thread::sleep(Duration::from_millis(200));
                Ok::<(), HandlerError>(())
            }
        }
    };
    let router = Router::builder().on("tests.block", handler).build().unwrap();
    let retry = RetryPolicy { max_attempts: 1, ..RetryPolicy::default() };
    let config = RelayConfig { shutdown_timeout: Duration::ZERO, retry, ..RelayConfig::default() };
    let running = Running::start(Relay::new(store.clone(), router).with_config(config));
    // The blocked thread can delay the runtime's timers.
    while started.load(SeqCst) == 0 {
        std::thread::sleep(Duration::from_millis(1));
    }
    running.stop().await;
    let row = store.rows()[0].clone();
    assert_eq!(row.status, Status::Dispatched, "its only handler succeeded: {row:?}");
}
