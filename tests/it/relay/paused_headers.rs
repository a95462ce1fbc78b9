use super::builds::{Log, Step, run, steps};
use outbox_core::{
    Batch, Envelope, HandlerError, OutboxOperator,
    operate::{HeaderFilter, Pause},
    publish::Publication,
    testing::{MemoryBroker, MemoryStore},
};
use std::{
    ops::Range,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

/// Each of the keys belongs to one of the tenants 0, 1 and 2.
fn of_tenants(numbers: Range<u32>, keys: u32) -> Vec<Envelope> {
    let events = steps(numbers.clone(), keys).into_iter().zip(numbers);
    events.map(|(event, number)| event.with_header("tenant", (number % 3).to_string())).collect()
}

fn tenant(number: u32) -> Pause {
    Pause::Header(HeaderFilter::new("tenant", &number.to_string()))
}

#[outbox_tests::test(start_paused = true)]
async fn no_kind_of_handler_is_called_for_a_paused_header_until_it_is_resumed() {
    let (store, log, broker) = (MemoryStore::default(), Log::default(), MemoryBroker::default());
    let batched = Arc::new(Mutex::new(Vec::new()));
    let seen = batched.clone();
    let batch = move |batch: Batch<Step>| {
        seen.lock().unwrap().extend(batch.events().map(|step| step.number));
        std::future::ready(Ok::<_, HandlerError>(()))
    };
    let router = log
        .router(&["a.shared", "a.independent"])
        .independent("a.independent")
        .on_batch("a.batch", 10, batch)
        .accept_risk("old-version:*");
    let router = router.publish(Publication::new("a.broker", broker.clone()).events("deploys.*"));
    store.pause(&tenant(0), "ann", None).await.unwrap();
    store.append_envelopes(&of_tenants(0..60, 6)).unwrap();
    let relay = run(&store, "shop", router).await;
    let counts = || {
        [
            log.count("a.shared"),
            log.count("a.independent"),
            batched.lock().unwrap().len(),
            broker.messages().len(),
        ]
    };
    sleep(SECOND * 300).await;
    assert_eq!(counts(), [40; 4]);
    assert!(log.calls("a.shared").iter().chain(batched.lock().unwrap().iter()).all(|number| number % 3 != 0));
    store.resume(&tenant(0)).await.unwrap();
    sleep(SECOND * 5).await;
    assert_eq!(counts(), [60; 4]);
    log.assert_in_order("a.shared", 0..60, 6);
    log.assert_in_order("a.independent", 0..60, 6);
    relay.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn rows_of_a_paused_header_are_rarely_claimed_and_are_due_when_it_is_resumed() {
    let (store, log) = (MemoryStore::default(), Log::default());
    for paused in [0, 1] {
        store.pause(&tenant(paused), "ann", None).await.unwrap();
    }
    store.append_envelopes(&of_tenants(0..300, 300)).unwrap();
    let relay = run(&store, "shop", log.router(&["a.shared"])).await;
    sleep(SECOND * 9).await;
    let most = store.rows().iter().map(|row| row.claims).max().unwrap();
    assert!(most <= 2, "{most} claims");
    assert_eq!(log.count("a.shared"), 100);
    assert!(store.rows().iter().all(|row| row.finished_at.is_some() || row.attempts == 0));
    store.resume(&tenant(0)).await.unwrap();
    sleep(SECOND * 3).await;
    assert_eq!(log.count("a.shared"), 200);
    relay.stop().await;
}
