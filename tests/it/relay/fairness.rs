use super::builds::{Behaviour, Log, Step, run, steps};
use outbox_core::{
    Envelope, HandlerError, MessageContext, Relay, Router, RouterBuilder, SetupRisk, Status,
    publish::{Outgoing, Publication, PublishError, Publisher},
    testing::{MemoryBroker, MemoryStore},
};
use outbox_tests::{
    events::{OrderPlaced, placed},
    interposed::{Asked, Interposed},
    running::Running,
    wait::until,
};
use std::{
    future::pending,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);
/// Events with lower numbers belong to the customer in trouble.
const HEALTHY: u32 = 1_000_000;

#[derive(Clone, Copy, Debug)]
enum Trouble {
    Transient,
    Delayed,
    Terminal,
    Uncertain,
    Unavailable,
    Throttled,
    Panic,
    Hang,
}

async fn call(trouble: Trouble, number: u32, healthy: Arc<AtomicUsize>) -> Result<(), HandlerError> {
    if number >= HEALTHY {
        healthy.fetch_add(1, SeqCst);
        return Ok(());
    }
    Err(match trouble {
        Trouble::Transient => HandlerError::transient("500"),
        Trouble::Delayed => HandlerError::transient("429").retry_after(SECOND * 5),
        Trouble::Terminal => HandlerError::terminal("410"),
        Trouble::Uncertain => HandlerError::uncertain("no answer"),
        Trouble::Unavailable => HandlerError::unavailable("503"),
        Trouble::Throttled => HandlerError::unavailable("429").retry_after(SECOND * 5),
        Trouble::Panic => std::panic::resume_unwind(Box::new("a bug")),
        Trouble::Hang => pending().await,
    })
}

/// Events without a key, or each with a key of its own.
fn events(numbers: Range<u32>, is_ordered: bool) -> Vec<Envelope> {
    if is_ordered {
        steps(numbers, u32::MAX)
    } else {
        numbers.map(|number| placed(number.cast_signed())).collect()
    }
}

fn router(trouble: Trouble, is_ordered: bool, healthy: &Arc<AtomicUsize>) -> RouterBuilder {
    let (router, healthy) = (Router::builder(), healthy.clone());
    if is_ordered {
        router.on("crm.sync", move |step: Step| call(trouble, step.number, healthy.clone()))
    } else {
        router.on("crm.sync", move |order: OrderPlaced| {
            call(trouble, order.order_id.cast_unsigned(), healthy.clone())
        })
    }
}

#[outbox_tests::test(start_paused = true)]
async fn events_of_a_failing_customer_hold_up_no_later_ones_without_circuit_by() {
    use Trouble::{Delayed, Hang, Panic, Terminal, Throttled, Transient, Unavailable, Uncertain};
    for trouble in [Transient, Delayed, Terminal, Uncertain, Unavailable, Throttled, Panic, Hang] {
        for (is_ordered, later) in [(false, 0), (true, 0), (false, 5), (true, 600)] {
            let (store, healthy) = (MemoryStore::default(), Arc::default());
            store.append_envelopes(&events(0..100, is_ordered)).unwrap();
            let relay = run(&store, "shop", router(trouble, is_ordered, &healthy)).await;
            sleep(SECOND * later).await;
            store.append_envelopes(&events(HEALTHY..HEALTHY + 20, is_ordered)).unwrap();
            sleep(SECOND * 60).await;
            assert_eq!(healthy.load(SeqCst), 20, "{trouble:?}, ordered: {is_ordered}, {later} s later");
            relay.stop().await;
        }
    }
}

#[outbox_tests::test(start_paused = true)]
async fn healthy_events_are_found_amid_a_thousand_that_fail() {
    for trouble in [Trouble::Transient, Trouble::Unavailable] {
        let (store, healthy) = (MemoryStore::default(), Arc::default());
        for numbers in [0..550, HEALTHY..HEALTHY + 20, 550..1_000] {
            store.append_envelopes(&events(numbers, false)).unwrap();
        }
        let relay = run(&store, "shop", router(trouble, false, &healthy)).await;
        sleep(SECOND * 60).await;
        assert_eq!(healthy.load(SeqCst), 20, "{trouble:?}");
        relay.stop().await;
    }
}

#[outbox_tests::test(start_paused = true)]
async fn one_healthy_event_is_found_before_later_ones_that_fail() {
    for (trouble, later) in [(Trouble::Transient, 1), (Trouble::Unavailable, 40)] {
        let (store, healthy) = (MemoryStore::default(), Arc::default());
        for numbers in [0..100, HEALTHY..HEALTHY + 1, 100..100 + later] {
            store.append_envelopes(&events(numbers, true)).unwrap();
        }
        let relay = run(&store, "shop", router(trouble, true, &healthy)).await;
        sleep(SECOND * 60).await;
        assert_eq!(healthy.load(SeqCst), 1, "{trouble:?}");
        relay.stop().await;
    }
}

#[outbox_tests::test(start_paused = true)]
async fn a_handler_with_a_rate_gets_past_the_events_of_a_failing_customer() {
    let (store, healthy) = (MemoryStore::default(), Arc::default());
    store.append_envelopes(&events(0..400, false)).unwrap();
    let limited = router(Trouble::Transient, false, &healthy).rate("crm.sync", 20, SECOND);
    let relay = run(&store, "shop", limited).await;
    sleep(SECOND * 3).await;
    store.append_envelopes(&events(HEALTHY..HEALTHY + 20, false)).unwrap();
    sleep(SECOND * 60).await;
    assert_eq!(healthy.load(SeqCst), 20);
    relay.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn after_an_outage_the_events_that_were_turned_away_come_before_newer_ones() {
    let (store, log) = (MemoryStore::default(), Log::default());
    log.set("crm.sync", Behaviour::BeDown);
    store.append_envelopes(&events(0..1_000, true)).unwrap();
    let relay = run(&store, "shop", log.router(&["crm.sync"])).await;
    until("all were turned away", async || store.rows().iter().all(|row| row.claims > 0)).await;
    sleep(SECOND * 10).await;
    log.set("crm.sync", Behaviour::Take(SECOND));
    store.append_envelopes(&events(1_000..2_000, true)).unwrap();
    sleep(SECOND * 300).await;
    relay.stop().await;
    let calls = log.calls("crm.sync");
    assert_eq!(calls.len(), 2_000);
    // The claims of the first seconds overtake them, and those that come back for a probe can be turned away again.
    let old = calls[..1_300].iter().filter(|number| **number < 1_000).count();
    assert!(old >= 850, "{old} of the first calls are for old events");
}

/// A broker whose destination `down` has no leader.
struct PartlyDown(MemoryBroker);

impl Publisher for PartlyDown {
    async fn publish(&self, message: Outgoing) -> Result<(), PublishError> {
        if message.destination == "down" {
            return Err(PublishError::unavailable("no leader"));
        }
        self.0.publish(message).await
    }

    async fn check(&self, destinations: &[String]) -> Result<Vec<SetupRisk>, PublishError> {
        self.0.check(destinations).await
    }
}

fn tenant(message: &MessageContext) -> &'static str {
    let step: Step = serde_json::from_str(message.payload()).unwrap();
    if step.number < HEALTHY { "down" } else { "up" }
}

#[outbox_tests::test(start_paused = true)]
async fn a_destination_that_fails_once_a_second_delays_no_other() {
    let (store, broker) = (MemoryStore::default(), MemoryBroker::default());
    let publication = Publication::new("broker.steps", PartlyDown(broker.clone())).event::<Step>();
    let router = Router::builder().publish(publication.to_each(|message| tenant(message).to_owned()));
    let relay = run(&store, "shop", router).await;
    for round in 0..60 {
        for number in [round, HEALTHY + round] {
            store.append_envelopes(&events(number..number + 1, true)).unwrap();
            sleep(SECOND / 2).await;
        }
        assert_eq!(broker.messages().len(), round as usize + 1);
    }
    relay.stop().await;
}

/// A handler with `circuit_by` whose tenant `down` is unavailable while the flag is set. The number counts its calls.
fn by_tenant(is_down: &Arc<AtomicBool>, calls: &Arc<AtomicUsize>) -> RouterBuilder {
    let (is_down, calls) = (is_down.clone(), calls.clone());
    let send = move |step: Step| {
        calls.fetch_add(1, SeqCst);
        let fails = step.number < HEALTHY && is_down.load(SeqCst);
        async move { if fails { Err(HandlerError::unavailable("503")) } else { Ok(()) } }
    };
    Router::builder().on("crm.sync", send).circuit_by("crm.sync", |message| Some(tenant(message).to_owned()))
}

#[outbox_tests::test(start_paused = true)]
async fn rows_of_a_tenant_that_is_down_are_claimed_about_as_often_as_it_is_called() {
    let (store, is_down) = (MemoryStore::default(), Arc::new(AtomicBool::new(true)));
    store.append_envelopes(&events(0..2_000, true)).unwrap();
    let relay = run(&store, "shop", by_tenant(&is_down, &Arc::default())).await;
    let claims = || store.rows().iter().map(|row| row.claims).sum::<i64>();
    sleep(SECOND * 120).await;
    let before = claims();
    sleep(SECOND * 300).await;
    assert!(claims() - before < 500, "{} claims in five minutes", claims() - before);
    is_down.store(false, SeqCst);
    sleep(SECOND * 90).await;
    assert!(store.rows().iter().all(|row| row.status == Status::Dispatched));
    relay.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn old_rows_of_a_tenant_that_is_down_are_given_up_without_a_call() {
    let (store, calls) = (MemoryStore::default(), Arc::<AtomicUsize>::default());
    store.append_envelopes(&events(0..200, true)).unwrap();
    sleep(SECOND * 7_200).await;
    store.append_envelopes(&events(200..400, true)).unwrap();
    let age = |message: &MessageContext| {
        let step: Step = serde_json::from_str(message.payload()).unwrap();
        SECOND * if step.number < 200 { 7_200 } else { 0 }
    };
    let router =
        by_tenant(&Arc::new(AtomicBool::new(true)), &calls).fail_at_most("crm.sync", SECOND * 3_600, age);
    let relay = run(&store, "shop", router).await;
    until("the old ones are dead", async || store.rows()[..200].iter().all(|row| row.status == Status::Dead))
        .await;
    relay.stop().await;
    assert!(calls.load(SeqCst) < 20, "ten failures open the circuit: {calls:?}");
    assert!(store.rows()[200..].iter().all(|row| row.status == Status::Pending));
}

#[outbox_tests::test(start_paused = true)]
async fn idle_handlers_with_a_rate_share_their_claims() {
    let mut counts = Vec::new();
    for handlers in [2, 200] {
        let (store, requests, calls) =
            (MemoryStore::default(), Arc::<AtomicUsize>::default(), Arc::default());
        let counted = requests.clone();
        let count = move |_: Asked<'_>| {
            counted.fetch_add(1, SeqCst);
            None
        };
        let router = (0..handlers).fold(Router::builder(), |router, number| {
            let (id, calls) = (format!("crm.sync-{number}"), Arc::clone(&calls));
            router
                .on(&id, move |_: Step| call(Trouble::Transient, HEALTHY, Arc::clone(&calls)))
                .rate(&id, 10, SECOND)
        });
        let relay =
            Running::start(Relay::new(Interposed::new(store.clone(), count), router.build().unwrap()));
        sleep(SECOND * 10).await;
        requests.store(0, SeqCst);
        sleep(SECOND * 60).await;
        counts.push(requests.load(SeqCst));
        store.append_envelopes(&steps(0..1, 1)).unwrap();
        sleep(SECOND * 5).await;
        assert_eq!(calls.load(SeqCst), handlers);
        relay.stop().await;
    }
    // With many queues, a check precedes each of the three polls that a relay sends seven times a minute.
    assert!(counts[1] <= counts[0] * 11 / 10 + 3 * 7, "{counts:?}");
}
