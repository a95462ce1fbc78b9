use super::SECRET;
use outbox_core::{HandlerError, Relay, Router, Status, publish::Outgoing, testing::MemoryStore};
use outbox_tests::{
    events::{OrderPlaced, placed},
    running::Running,
};
use outbox_webhooks::{Endpoint, Endpoints, Webhooks};
use std::time::Duration;

/// The lookup fails for orders with even numbers. The others have no endpoint.
struct HalfBroken;

impl Endpoints for HalfBroken {
    async fn of_event(&self, event: &Outgoing) -> Result<Vec<String>, HandlerError> {
        let order: OrderPlaced = serde_json::from_slice(&event.payload)?;
        if order.order_id % 2 == 0 {
            Err(HandlerError::transient("no such customer"))
        } else {
            Ok(Vec::new())
        }
    }

    async fn find(&self, _: &str) -> Result<Option<Endpoint>, HandlerError> {
        Ok(Some(Endpoint::new("https://example.invalid/", SECRET)?))
    }

    async fn gone(&self, _: &str) -> Result<(), HandlerError> {
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn a_lookup_that_fails_once_a_second_delays_no_event_of_other_customers() {
    let store = MemoryStore::default();
    let webhooks = Webhooks::new(store.clone(), HalfBroken).events("*");
    let router = webhooks.add_to(Router::builder().discover_only([])).unwrap().build().unwrap();
    let running = Running::start(Relay::new(store.clone(), router));
    for number in 0..120 {
        store.append_envelopes(&[placed(number)]).unwrap();
        tokio::time::sleep(Duration::from_millis(500)).await;
        let is_dispatched = store.rows().last().unwrap().status == Status::Dispatched;
        assert_eq!(is_dispatched, number % 2 == 1, "event {number}");
    }
    running.stop().await;
}
