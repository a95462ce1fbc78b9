use super::builds::{Behaviour, Log, Step, relay, run, steps};
use outbox_core::{
    HandlerError, MessageContext, Router, RouterBuilder,
    testing::{MemoryStore, TestRelay},
};
use outbox_tests::{
    database::TestDatabase,
    events::{OrderPlaced, placed_many},
    for_each_database,
    subject::{Sql, Subject},
    wait::until,
};
use std::{
    future::pending,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

for_each_database! {
    relays_share_a_rate_and_use_no_attempt_for_the_wait,
}

async fn relays_share_a_rate_and_use_no_attempt_for_the_wait(database: &TestDatabase) {
    let (subject, log) = (Sql::new(database), Log::default());
    let router = || log.router(&["crm.sync", "search.index"]).rate("crm.sync", 50, Duration::from_hours(24));
    let relays = [run(subject.store(), "shop", router()).await, run(subject.store(), "shop", router()).await];
    subject.append(&steps(0..40, 8)).await;
    until("the other handler has all", async || log.count("search.index") == 40).await;
    // One permit, and the 4 % that were saved up.
    until("the rest waits", async || {
        database
            .count("outbox_deliveries WHERE status = 'pending' AND attempts = 0 AND last_error IS NULL")
            .await
            == 37
            && log.count("crm.sync") >= 3
    })
    .await;
    for relay in relays {
        relay.stop().await;
    }
    assert_eq!(log.count("crm.sync"), 3);
}

/// The time, attempt and claim of each call.
type Calls = Arc<Mutex<Vec<(Instant, u32, i64)>>>;

fn timed(calls: &Calls, takes: impl Fn(u32) -> Duration + Send + Sync + 'static) -> RouterBuilder {
    let calls = calls.clone();
    Router::builder().on("crm.sync", move |step: Step, message: MessageContext| {
        calls.lock().unwrap().push((Instant::now(), message.attempt(), message.fencing_token()));
        let call = sleep(takes(step.number));
        async {
            call.await;
            Ok::<_, HandlerError>(())
        }
    })
}

fn most_in_a_second(calls: &[(Instant, u32, i64)]) -> usize {
    let from = |first: &(Instant, _, _)| {
        calls.iter().filter(|call| (first.0..first.0 + SECOND).contains(&call.0)).count()
    };
    calls.iter().map(from).max().unwrap()
}

#[outbox_tests::test(start_paused = true)]
async fn three_relays_keep_a_rate_and_claim_few_rows_in_vain() {
    for (rate, keys) in [(10, 1), (10, 1_000), (200, 1_000)] {
        let (store, calls, mut relays) = (MemoryStore::default(), Calls::default(), Vec::new());
        for _ in 0..3 {
            relays.push(
                run(&store, "shop", timed(&calls, |_| Duration::ZERO).rate("crm.sync", rate, SECOND)).await,
            );
        }
        store.append_envelopes(&steps(0..rate * 6, keys)).unwrap();
        until("all are handled", async || calls.lock().unwrap().len() == rate as usize * 6).await;
        for relay in relays {
            relay.stop().await;
        }
        let calls = calls.lock().unwrap();
        let took = calls[calls.len() - 1].0 - calls[0].0;
        assert!((5.7..6.2).contains(&took.as_secs_f64()), "{rate} {keys}: {took:?}");
        assert!(most_in_a_second(&calls) <= rate as usize * 104 / 100 + 1, "{rate} {keys}");
        assert!(calls.iter().all(|call| call.1 == 1));
        // A delivery begins with the claim of its event.
        let claims: i64 = calls.iter().map(|call| call.2 - 1).sum();
        assert!(claims < i64::from(rate) * 9, "{rate} {keys}: {claims}");
    }
}

#[outbox_tests::test(start_paused = true)]
async fn rows_that_waited_for_a_slow_call_do_not_start_at_once() {
    let (store, calls) = (MemoryStore::default(), Calls::default());
    let router = timed(&calls, |number| if number == 0 { SECOND * 10 } else { Duration::ZERO });
    let relay = run(&store, "shop", router.rate("crm.sync", 10, SECOND).max_running("crm.sync", 1)).await;
    store.append_envelopes(&steps(0..60, 60)).unwrap();
    until("all are handled", async || calls.lock().unwrap().len() == 60).await;
    relay.stop().await;
    assert!(most_in_a_second(&calls.lock().unwrap()) <= 11);
}

#[outbox_tests::test(start_paused = true)]
async fn a_handler_with_a_rate_continues_after_an_outage() {
    let (store, log) = (MemoryStore::default(), Log::default());
    log.set("crm.sync", Behaviour::BeDown);
    let relay = run(&store, "shop", log.router(&["crm.sync"]).rate("crm.sync", 1, SECOND * 3)).await;
    store.append_envelopes(&steps(0..5, 2)).unwrap();
    sleep(SECOND * 20).await;
    log.set("crm.sync", Behaviour::Succeed);
    until("all are handled", async || log.count("crm.sync") == 5).await;
    relay.stop().await;
    log.assert_in_order("crm.sync", 0..5, 2);
}

#[outbox_tests::test(start_paused = true)]
async fn rows_of_a_crashed_relay_come_before_the_backlog() {
    let (store, calls) = (MemoryStore::default(), Arc::new(Mutex::new(Vec::new())));
    let router = |hangs: bool| {
        let calls = calls.clone();
        let call = move |order: OrderPlaced| {
            calls.lock().unwrap().push(order.order_id);
            async move { if hangs { pending().await } else { Ok::<_, HandlerError>(()) } }
        };
        Router::builder().on("crm.sync", call).rate("crm.sync", 1, SECOND * 20)
    };
    store.append_envelopes(&placed_many(30)).unwrap();
    drop(timeout(SECOND * 5, relay(&store, "shop", router(true)).run(pending())).await);
    let relay = run(&store, "shop", router(false)).await;
    until("there are four calls", async || calls.lock().unwrap().len() == 4).await;
    relay.stop().await;
    assert_eq!(*calls.lock().unwrap(), [1, 2, 1, 3]);
}

#[outbox_tests::test]
async fn a_test_relay_ignores_rates() {
    let (store, log) = (MemoryStore::default(), Log::default());
    store.append_envelopes(&steps(0..5, 2)).unwrap();
    let router = log.router(&["crm.sync"]).rate("crm.sync", 1, Duration::from_hours(1));
    TestRelay::new(store, router.build().unwrap()).drain().await;
    assert_eq!(log.count("crm.sync"), 5);
}

#[test]
fn wrong_rates_and_ids_are_errors() {
    let router =
        Log::default().router(&["crm.sync"]).rate("crm.sync", 0, SECOND).rate("crm.sync", 1, Duration::ZERO);
    let errors =
        router.rate("crm.snyc", 1, SECOND).circuit_by("crm.syn", |_| None).build().unwrap_err().to_string();
    assert_eq!(errors.matches("a rate needs at least 1 call").count(), 2, "{errors}");
    assert_eq!(errors.matches(r#"did you mean "crm.sync"?"#).count(), 2, "{errors}");
}
