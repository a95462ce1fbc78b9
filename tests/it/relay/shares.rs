use outbox_core::{
    Envelope, HandlerError, MessageId, OutboxEvent, Relay, RelayConfig, Router, SetupRisk, Status,
    publish::{Outgoing, Publication, PublishError, Publisher},
    testing::MemoryStore,
};
use outbox_tests::{
    events::{CustomerMoved, NoteTaken, OrderPlaced, OrderShipped, placed, placed_many},
    running::{Running, fast},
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

fn note() -> Envelope {
    Envelope::new(&NoteTaken { text: "slow".into() }).unwrap()
}

async fn accept(_: OrderPlaced) -> Result<(), HandlerError> {
    Ok(())
}

#[outbox_tests::test(start_paused = true)]
async fn slow_events_leave_room_for_others() {
    let store = MemoryStore::default();
    store.append_envelopes(&(0..3_000).map(|_| note()).collect::<Vec<_>>()).unwrap();
    let slow = |_: NoteTaken| async {
        sleep(Duration::from_secs(1)).await;
        Ok::<(), HandlerError>(())
    };
    let router = Router::builder().on("tests.slow", slow).on("tests.fast", accept).build().unwrap();
    let running = Running::start(Relay::new(store.clone(), router).with_config(fast()));
    sleep(Duration::from_millis(2_500)).await;
    for n in 0..20 {
        let order = placed(n);
        let id = store.append_envelopes(std::slice::from_ref(&order)).unwrap()[0];
        let stored = Instant::now();
        let is_done = || store.rows().iter().any(|row| row.id == id && row.status == Status::Dispatched);
        until("the order is dispatched", async || is_done()).await;
        assert!(stored.elapsed() < Duration::from_millis(100), "{:?}", stored.elapsed());
        sleep(Duration::from_millis(70)).await;
    }
    let held = store.rows().iter().filter(|row| row.status == Status::Claimed).count();
    assert!(held < 1_000, "most of the backlog is left to other relays, but this one holds {held} rows");
    drop(running);
}

#[outbox_tests::test]
async fn one_event_gets_three_quarters_of_a_claim() {
    let store = MemoryStore::default();
    store.append_envelopes(&placed_many(100)).unwrap();
    let ignore = async |_: NoteTaken| Ok::<(), HandlerError>(());
    let router = Router::builder().on("tests.note", ignore).on("tests.fast", accept).build().unwrap();
    assert_eq!(Relay::new(store, router).pass().await.unwrap().claimed, 75);
}

#[outbox_tests::test]
async fn a_batch_of_two_has_room_for_two_events() {
    let store = MemoryStore::default();
    store.append_envelopes(&[note()]).unwrap();
    let endless = |_: NoteTaken| std::future::pending::<Result<(), HandlerError>>();
    let router = Router::builder().on("tests.endless", endless).on("tests.fast", accept).build().unwrap();
    let config = RelayConfig { batch_size: 2, shutdown_timeout: Duration::ZERO, ..fast() };
    let running = Running::start(Relay::new(store.clone(), router).with_config(config));
    until("the note is claimed", async || store.rows()[0].status == Status::Claimed).await;
    store.append_envelopes(&[placed(1)]).unwrap();
    until("the order is dispatched", async || store.rows()[1].status == Status::Dispatched).await;
    running.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn max_running_limits_concurrent_calls_of_a_handler() {
    let store = MemoryStore::default();
    store.append_envelopes(&placed_many(20)).unwrap();
    let (running_now, most) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let handler = {
        let (running_now, most) = (running_now.clone(), most.clone());
        move |_: OrderPlaced| {
            let (running_now, most) = (running_now.clone(), most.clone());
            async move {
                most.fetch_max(running_now.fetch_add(1, SeqCst) + 1, SeqCst);
                sleep(Duration::from_millis(10)).await;
                running_now.fetch_sub(1, SeqCst);
                Ok::<(), HandlerError>(())
            }
        }
    };
    let router = Router::builder().on("tests.call", handler).max_running("tests.call", 2).build().unwrap();
    assert_eq!(Relay::new(store, router).pass().await.unwrap().dispatched, 20);
    assert_eq!(most.load(SeqCst), 2);
}

/// A relay whose handler takes some time, and runs once at a time.
fn one_at_a_time(store: &MemoryStore, name: &str, takes: Duration, poll: Duration) -> Running {
    let handler = move |_: OrderPlaced| async move {
        sleep(takes).await;
        Ok::<(), HandlerError>(())
    };
    let router = Router::builder().on("tests.call", handler).max_running("tests.call", 1).build().unwrap();
    let config = RelayConfig {
        name: name.into(),
        handler_timeout: Duration::from_hours(1),
        poll_min: poll,
        poll_max: poll,
        ..RelayConfig::default()
    };
    Running::start(Relay::new(store.clone(), router).with_config(config))
}

#[outbox_tests::test(start_paused = true)]
async fn events_that_wait_for_max_running_leave_room_for_others() {
    async fn slow<E>(_: E) -> Result<(), HandlerError> {
        sleep(Duration::from_secs(4)).await;
        Ok(())
    }
    let store = MemoryStore::default();
    for _ in 0..60 {
        let moved = Envelope::new(&CustomerMoved { customer_id: 1 }).unwrap();
        let shipped = Envelope::new(&OrderShipped { carrier: "x".into() }).unwrap();
        store.append_envelopes(&[note(), moved, shipped]).unwrap();
    }
    let router = Router::builder()
        .on("tests.note", slow::<NoteTaken>)
        .on("tests.moved", slow::<CustomerMoved>)
        .on("tests.shipped", slow::<OrderShipped>)
        .on("tests.fast", accept);
    let limited = ["tests.note", "tests.moved", "tests.shipped"];
    let router = limited.into_iter().fold(router, |router, id| router.max_running(id, 1)).build().unwrap();
    let config = RelayConfig { concurrency: 4, ..fast() };
    let running = Running::start(Relay::new(store.clone(), router).with_config(config));
    sleep(Duration::from_secs(1)).await;
    let id = store.append_envelopes(&[placed(1)]).unwrap()[0];
    let stored = Instant::now();
    let is_done = || store.rows().iter().any(|row| row.id == id && row.status == Status::Dispatched);
    until("the order is dispatched", async || is_done()).await;
    assert!(stored.elapsed() < Duration::from_secs(1), "{:?}", stored.elapsed());
    drop(running);
}

/// Each event has less than half of a batch, and together they have most of it.
#[outbox_tests::test(start_paused = true)]
async fn events_that_wait_for_max_running_leave_room_in_the_next_claim() {
    async fn endless<E>(_: E) -> Result<(), HandlerError> {
        std::future::pending().await
    }
    let store = MemoryStore::default();
    store.append_envelopes(&[placed_many(45), (0..45).map(|_| note()).collect()].concat()).unwrap();
    let router = Router::builder()
        .on("tests.note", endless::<NoteTaken>)
        .on("tests.placed", endless::<OrderPlaced>)
        .on("tests.fast", async |_: CustomerMoved| Ok::<(), HandlerError>(()))
        .max_running("tests.note", 1)
        .max_running("tests.placed", 1);
    let running = Running::start(Relay::new(store.clone(), router.build().unwrap()).with_config(fast()));
    until("all are claimed", async || store.rows().iter().all(|row| row.status == Status::Claimed)).await;
    store.append_envelopes(&[Envelope::new(&CustomerMoved { customer_id: 1 }).unwrap()]).unwrap();
    sleep(Duration::from_secs(1)).await;
    assert_eq!(store.rows()[90].status, Status::Dispatched);
    drop(running);
}

#[outbox_tests::test(start_paused = true)]
async fn events_that_wait_for_max_running_are_left_to_other_relays() {
    let store = MemoryStore::default();
    store.append_envelopes(&placed_many(3)).unwrap();
    let busy = one_at_a_time(&store, "busy", Duration::from_mins(30), Duration::from_hours(1));
    let count = |status: Status| store.rows().iter().filter(|row| row.status == status).count();
    until("all are claimed", async || count(Status::Claimed) == 3).await;
    let idle = one_at_a_time(&store, "idle", Duration::ZERO, Duration::from_millis(10));
    let claimed = Instant::now();
    until("the idle relay has handled two", async || count(Status::Dispatched) == 2).await;
    assert!(claimed.elapsed() < RelayConfig::default().lease * 3 / 4, "{:?}", claimed.elapsed());
    idle.stop().await;
    drop(busy);
}

#[outbox_tests::test(start_paused = true)]
async fn a_stopping_relay_starts_no_calls_that_wait_for_max_running() {
    let store = MemoryStore::default();
    store.append_envelopes(&placed_many(5)).unwrap();
    let second = Duration::from_secs(1);
    let stopping = one_at_a_time(&store, "stopping", second, second);
    until("all are claimed", async || store.rows().iter().all(|row| row.status == Status::Claimed)).await;
    stopping.stop().await;
    let mut ended: Vec<_> = store.rows().iter().map(|row| (row.status.as_str(), row.attempts)).collect();
    ended.sort_unstable();
    let released = ("pending", 0);
    assert_eq!(ended, [("dispatched", 1), released, released, released, released]);
}

/// A broker that confirms a message after this time.
struct SlowBroker(Duration);

impl Publisher for SlowBroker {
    async fn publish(&self, _: Outgoing) -> Result<(), PublishError> {
        sleep(self.0).await;
        Ok(())
    }

    async fn check(&self, _: &[String]) -> Result<Vec<SetupRisk>, PublishError> {
        Ok(Vec::new())
    }
}

/// A publication takes no slot, so its rows wait only for its other calls.
#[outbox_tests::test(start_paused = true)]
async fn a_publication_waits_for_max_running_until_half_a_lease_is_over_or_the_relay_stops() {
    let relay = |store: &MemoryStore, lease| {
        store.append_envelopes(&placed_many(3)).unwrap();
        let publication = Publication::new("tests.publish", SlowBroker(Duration::from_secs(4)));
        let router = Router::builder().publish(publication.event::<OrderPlaced>());
        Relay::new(store.clone(), router.max_running("tests.publish", 1).build().unwrap())
            .with_config(RelayConfig { lease, ..RelayConfig::default() })
    };
    let report = relay(&MemoryStore::default(), Duration::from_secs(6)).pass().await.unwrap();
    assert_eq!((report.claimed, report.dispatched), (3, 1));

    let store = MemoryStore::default();
    let count = |status: Status| store.rows().iter().filter(|row| row.status == status).count();
    let running = Running::start(relay(&store, Duration::from_hours(1)));
    until("all are claimed", async || count(Status::Claimed) == 3).await;
    running.stop().await;
    assert_eq!((count(Status::Dispatched), count(Status::Pending)), (1, 2));
}

#[test]
fn max_running_needs_a_known_handler_and_a_positive_limit() {
    let builder = Router::builder().on("tests.call", accept);
    let errors = builder.max_running("tests.call", 0).max_running("tests.cal", 1).build().unwrap_err();
    let text = errors.to_string();
    assert!(text.contains("lets handler \"tests.call\" run 0 calls"), "{text}");
    assert!(text.contains("handler \"tests.cal\", expected at"), "{text}");
    assert!(Router::builder().on("tests.call", accept).max_running("tests.call", usize::MAX).build().is_ok());
}

#[outbox_tests::test(start_paused = true)]
async fn max_payload_bytes_limits_the_payload_of_claimed_rows() {
    // Fast calls make claims grow, and slow ones keep their rows during the next claims.
    for call in [Duration::ZERO, Duration::from_millis(100)] {
        let store = MemoryStore::default();
        let payload = || format!("{{\"order_id\":1,\"total_cents\":1,\"x\":{:?}}}", "x".repeat(100_000));
        let large = |_| Envelope::stored(MessageId::new(), OrderPlaced::EVENT_TYPE.into(), 1, payload());
        // Small events come first, so the relay can't predict the size of the next ones.
        store.append_envelopes(&placed_many(300)).unwrap();
        store.append_envelopes(&(0..100).map(large).collect::<Vec<_>>()).unwrap();
        let most = Arc::new(AtomicUsize::new(0));
        let handler = {
            let (store, most) = (store.clone(), most.clone());
            move |_: OrderPlaced| {
                let rows = store.rows();
                let claimed = rows.iter().filter(|row| row.status == Status::Claimed);
                most.fetch_max(claimed.map(|row| row.envelope.payload.len()).sum(), SeqCst);
                async move {
                    if !call.is_zero() {
                        sleep(call).await;
                    }
                    Ok::<(), HandlerError>(())
                }
            }
        };
        let router = Router::builder().on("tests.look", handler).build().unwrap();
        let config = RelayConfig { max_payload_bytes: 1_000_000, ..fast() };
        let running = Running::start(Relay::new(store.clone(), router).with_config(config));
        until("all are dispatched", async || store.rows().iter().all(|row| row.status == Status::Dispatched))
            .await;
        running.stop().await;
        let most = most.load(SeqCst);
        // The last row of each claim can exceed the limit, and marks of rows that have ended may still be written.
        assert!((500_000..2_300_000).contains(&most), "{call:?}: {most} bytes were claimed at once");
    }
}
