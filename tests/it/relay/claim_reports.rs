//! The claims that a relay leaves out because of a claim's report, and the claims that it still has to send.

use super::builds::{Behaviour, Log, relay, run, steps};
use outbox_core::{Envelope, RelayConfig, testing::MemoryStore};
use outbox_tests::{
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
use tokio::time::{Instant, sleep};

const MAIL: &str = "mail.send";
const SECOND: Duration = Duration::from_secs(1);

fn save(store: &MemoryStore, events: &[Envelope]) {
    store.append_envelopes(events).unwrap();
    outbox_core::wake_relays();
}

/// Starts a relay, and waits until its polls are a minute apart.
async fn idle_relay(store: &MemoryStore, log: &Log) -> Running {
    let config = RelayConfig { poll_max: Duration::from_mins(1), ..RelayConfig::default() };
    let running = Running::start(relay(store, "shop", log.router(&[MAIL])).with_config(config));
    sleep(Duration::from_mins(2)).await;
    running
}

async fn time_until(log: &Log, calls: usize) -> Duration {
    let began = Instant::now();
    until("the events are handled", async || log.count(MAIL) == calls).await;
    began.elapsed()
}

#[outbox_tests::test(start_paused = true)]
async fn an_event_in_light_traffic_needs_one_claim() {
    let (memory, log, claims) = (MemoryStore::default(), Log::default(), Arc::<AtomicUsize>::default());
    let counted = claims.clone();
    let store = Interposed::new(memory.clone(), move |asked| {
        counted.fetch_add(usize::from(matches!(asked, Asked::Claim | Asked::ClaimOrdered)), SeqCst);
        None
    });
    let relay = run(&store, "shop", log.router(&[MAIL]).independent(MAIL)).await;
    sleep(3 * SECOND).await;
    claims.store(0, SeqCst);
    for number in 0..10 {
        save(&memory, &steps(number..number + 1, 2));
        sleep(SECOND / 2).await;
    }
    assert_eq!((log.count(MAIL), claims.load(SeqCst)), (10, 10));
    relay.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn an_unordered_event_is_claimed_with_the_ordered_one_of_its_commit() {
    let (store, log) = (MemoryStore::default(), Log::default());
    let relay = idle_relay(&store, &log).await;
    let mut events = steps(0..2, 1);
    events[1].ordering_key = None;
    save(&store, &events);
    assert!(time_until(&log, 2).await < SECOND);
    relay.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn an_event_that_is_saved_behind_a_running_one_follows_its_mark() {
    let (store, log) = (MemoryStore::default(), Log::default());
    log.set(MAIL, Behaviour::Take(SECOND));
    let relay = idle_relay(&store, &log).await;
    save(&store, &steps(0..1, 1));
    sleep(SECOND / 2).await;
    save(&store, &steps(1..2, 1));
    assert!(time_until(&log, 2).await < 2 * SECOND);
    relay.stop().await;
}

/// The second event is saved by another process, which wakes only its own relay.
#[outbox_tests::test(start_paused = true)]
async fn beside_other_relays_a_slow_call_is_followed_by_a_claim() {
    let (store, log) = (MemoryStore::default(), Log::default());
    log.set(MAIL, Behaviour::Take(SECOND));
    let relays = [idle_relay(&store, &log).await, idle_relay(&store, &log).await];
    save(&store, &steps(0..1, 1));
    sleep(SECOND / 2).await;
    store.append_envelopes(&steps(1..2, 1)).unwrap();
    assert!(time_until(&log, 2).await < 2 * SECOND);
    for relay in relays {
        relay.stop().await;
    }
}

#[outbox_tests::test(start_paused = true)]
async fn a_retry_makes_the_polls_frequent_again() {
    let (store, log) = (MemoryStore::default(), Log::default());
    log.set(MAIL, Behaviour::Fail);
    let relay = idle_relay(&store, &log).await;
    save(&store, &steps(0..1, 1));
    until("it has failed", async || store.rows()[0].last_error.is_some()).await;
    log.set(MAIL, Behaviour::Succeed);
    assert!(time_until(&log, 1).await < 15 * SECOND);
    relay.stop().await;
}
