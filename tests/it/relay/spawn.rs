use super::builds::{Log, relay, steps};
use outbox_core::{HealthStatus, OutboxStore, RelayConfig, RelayError, testing::MemoryStore};
use outbox_tests::wait::{polls, until};

#[outbox_tests::test(start_paused = true)]
async fn a_spawned_relay_returns_the_error_of_its_start() {
    let relay = relay(&MemoryStore::default(), "shop", Log::default().router(&["mail.send"]));
    let started = relay.with_config(RelayConfig { batch_size: 0, ..RelayConfig::default() }).spawn().await;
    assert!(matches!(started, Err(RelayError::Config(_))), "{started:?}");
}

#[outbox_tests::test(start_paused = true)]
async fn a_spawned_relay_runs_until_it_is_shut_down_also_without_a_handle() {
    let (store, log) = (MemoryStore::default(), Log::default());
    let spawn = async || relay(&store, "shop", log.router(&["mail.send"])).spawn().await.unwrap();
    let first = spawn().await;
    assert_eq!(store.control().await.unwrap().relays.len(), 1);
    let (stopped, shut_down) = tokio::join!(first.stopped(), first.shutdown());
    assert!(stopped.is_ok() && shut_down.is_ok() && first.shutdown().await.is_ok());
    assert_eq!(first.health().status(), HealthStatus::Stopped);
    drop(spawn().await);
    for round in 1..=2 {
        store.append_envelopes(&steps(0..1, 1)).unwrap();
        until("it is handled", async || log.count("mail.send") == round).await;
    }
}

#[outbox_tests::test(start_paused = true)]
async fn a_start_that_is_cancelled_leaves_no_relay() {
    let relay = relay(&MemoryStore::default(), "shop", Log::default().router(&["mail.send"]));
    assert!(polls(1, relay.spawn()).await.is_none());
    let runtime = tokio::runtime::Handle::current().metrics();
    until("its task has ended", async || runtime.num_alive_tasks() == 0).await;
}

#[test]
fn a_relay_whose_task_is_lost_is_reported() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let relay = relay(&MemoryStore::default(), "shop", Log::default().router(&["mail.send"]));
    let handle = runtime().block_on(relay.spawn()).unwrap();
    assert!(matches!(runtime().block_on(handle.stopped()), Err(RelayError::Aborted)));
}
