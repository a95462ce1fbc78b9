//! Destinations are checked while a relay runs.

use outbox_core::{
    Relay, Router, SetupRisk, Status,
    publish::{Outgoing, Publication, PublishError, Publisher},
    testing::{MemoryBroker, MemoryStore},
};
use outbox_tests::{
    receiving::{numbered, publication},
    running::Running,
    wait::until,
};
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

#[derive(Clone, Copy)]
enum Answer {
    Safe,
    Lossy,
    Away,
    Forbidden,
}

/// Accepts every message, whatever its check returns.
struct Checked {
    broker: MemoryBroker,
    /// The answer, and the number of checks.
    state: Mutex<(Answer, u32)>,
}

impl Publisher for Checked {
    async fn publish(&self, message: Outgoing) -> Result<(), PublishError> {
        self.broker.publish(message).await
    }

    async fn check(&self, destinations: &[String]) -> Result<Vec<SetupRisk>, PublishError> {
        let mut state = self.state.lock().unwrap();
        state.1 += 1;
        let risks = |name: &String| {
            ["accepted", "lossy"].map(|code| SetupRisk::new(code, name, "it is lossy", "fix it"))
        };
        match state.0 {
            Answer::Safe => Ok(risks(&"chosen".to_owned())[..1].to_vec()),
            Answer::Lossy => Ok(destinations.iter().flat_map(risks).collect()),
            Answer::Away => Err(PublishError::unavailable("it is away")),
            Answer::Forbidden => Err(PublishError::rejected("no permission")),
        }
    }
}

#[outbox_tests::test(start_paused = true)]
async fn events_wait_until_their_destination_has_passed_a_recent_check() {
    let publisher =
        Arc::new(Checked { broker: MemoryBroker::default(), state: Mutex::new((Answer::Away, 0)) });
    let store = MemoryStore::default();
    let router = Router::builder()
        .discover_only([])
        .accept_risk("accepted:chosen")
        .publish(publication(publisher.clone(), "").to_each(|_| "chosen".into()));
    let relay = Running::start(Relay::new(store.clone(), router.build().unwrap()));
    let steps = [
        (Answer::Away, "it is away", Answer::Safe),
        (Answer::Lossy, "lossy:chosen: it is lossy; fix it", Answer::Forbidden),
        (Answer::Lossy, "OUTBOX_ACCEPT_RISKS=lossy:chosen", Answer::Safe),
    ];
    for (first, error, then) in steps {
        let before = store.rows().len();
        publisher.state.lock().unwrap().0 = first;
        tokio::time::advance(Duration::from_secs(10)).await;
        store.append_envelopes(&(0..20).map(numbered).collect::<Vec<_>>()).unwrap();
        until(error, async || {
            store
                .rows()
                .into_iter()
                .skip(before)
                .filter_map(|row| row.last_error)
                .any(|(_, text)| text.contains(error))
        })
        .await;
        assert_eq!(publisher.broker.messages().len(), before);
        *publisher.state.lock().unwrap() = (then, 0);
        until("all are published", async || store.rows().iter().all(|row| row.status == Status::Dispatched))
            .await;
        assert_eq!(publisher.state.lock().unwrap().1, 1, "messages share a check");
    }
    relay.stop().await;
}

/// Never answers a check.
struct Silent;

impl Publisher for Silent {
    async fn publish(&self, _: Outgoing) -> Result<(), PublishError> {
        panic!("the destination isn't checked")
    }

    async fn check(&self, _: &[String]) -> Result<Vec<SetupRisk>, PublishError> {
        std::future::pending().await
    }
}

#[outbox_tests::test(start_paused = true)]
async fn silent_brokers_delay_a_start_by_five_seconds_in_all() {
    let (store, broker) = (MemoryStore::default(), MemoryBroker::default());
    let mut router = Router::builder().discover_only([]).publish(publication(broker.clone(), "orders"));
    for id in ["tests.first", "tests.second", "tests.third"] {
        router = router.publish(Publication::new(id, Silent).events("orders.*").to(id)).independent(id);
    }
    store.append_envelopes(&[numbered(1)]).unwrap();
    let relay = Running::start(Relay::new(store, router.build().unwrap()));
    tokio::time::sleep(Duration::from_secs(7)).await;
    assert_eq!(broker.messages().len(), 1);
    relay.stop().await;
}

/// Only its `publish` works.
struct Panicking(MemoryBroker);

impl Publisher for Panicking {
    async fn publish(&self, message: Outgoing) -> Result<(), PublishError> {
        self.0.publish(message).await
    }

    fn keeps_order(&self) -> bool {
        panic!("no order")
    }

    async fn check(&self, _: &[String]) -> Result<Vec<SetupRisk>, PublishError> {
        panic!("no check")
    }
}

#[outbox_tests::test(start_paused = true)]
async fn the_panics_of_a_publisher_do_not_stop_the_relay() {
    let store = MemoryStore::default();
    let publisher = Arc::new(Panicking(MemoryBroker::default()));
    let router = Router::builder().discover_only([]).publish(publication(publisher, "")).build().unwrap();
    store.append_envelopes(&(0..3).map(|n| numbered(n).with_ordering_key("k")).collect::<Vec<_>>()).unwrap();
    let relay = Running::start(Relay::new(store.clone(), router));
    until("the first has failed", async || store.rows()[0].last_error.is_some()).await;
    assert!(store.rows()[0].last_error.as_ref().unwrap().1.contains("no check"));
    relay.stop().await;
}
