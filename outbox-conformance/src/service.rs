//! A service whose relays make single passes on the store under test, by the database's clock.

use crate::{
    When,
    events::{OrderPlaced, OrderShipped, placed},
    subject::Subject,
    wait::until,
};
use chrono::{DateTime, Utc};
use outbox_core::{Envelope, EventSet, HandlerError, OutboxStore, Relay, RelayConfig, Router, RouterBuilder};
use std::sync::{Arc, Mutex};

pub(super) const COUNT: &str = "sales.count";

#[derive(EventSet)]
pub(super) enum OrderEvent {
    Placed(OrderPlaced),
    Shipped(OrderShipped),
}

pub(super) fn placed_for(tenant: &str, number: i32) -> Envelope {
    placed(number).with_ordering_key(tenant).with_header("tenant", tenant)
}

pub(super) fn shipped_for(tenant: &str, number: i32) -> Envelope {
    let event = Envelope::new(&OrderShipped { carrier: number.to_string() }).unwrap();
    event.with_ordering_key(tenant).with_header("tenant", tenant)
}

/// The numbers of the events that a handler has got.
#[derive(Clone, Default)]
pub(super) struct Calls(Arc<Mutex<Vec<i32>>>);

impl Calls {
    pub(super) fn record(&self, event: OrderEvent) -> std::future::Ready<Result<(), HandlerError>> {
        self.0.lock().unwrap().push(match event {
            OrderEvent::Placed(event) => event.order_id,
            OrderEvent::Shipped(event) => event.carrier.parse().unwrap(),
        });
        std::future::ready(Ok(()))
    }

    /// Adds a handler of both events, which records its calls here.
    pub(super) fn add_to(&self, router: RouterBuilder, id: &str) -> RouterBuilder {
        let calls = self.clone();
        router.on_set(id, move |event: OrderEvent| calls.record(event))
    }

    /// The old build with the further handler [`COUNT`].
    pub(super) fn new_build(&self) -> RouterBuilder {
        self.add_to(old_build(), COUNT)
    }

    /// Returns the calls since the last time.
    pub(super) fn take(&self) -> Vec<i32> {
        std::mem::take(&mut self.0.lock().unwrap())
    }
}

pub(super) fn old_build() -> RouterBuilder {
    Calls::default().add_to(Router::builder().discover_only([]), "audit.record")
}

pub(super) fn config() -> RelayConfig {
    RelayConfig { program: "shop".to_owned(), ..RelayConfig::default() }
}

/// Runs a build until it finds nothing to claim. Whatever follows has a later time, even if the store keeps only milliseconds.
pub(super) async fn run(subject: &impl Subject, router: RouterBuilder) {
    run_at(subject, router, None).await;
}

/// The same, but the relay's clock can stand still at a time that has passed.
pub(super) async fn run_at(subject: &impl Subject, router: RouterBuilder, time: Option<DateTime<Utc>>) {
    let store = subject.store();
    let relay = Relay::new(store.clone(), router.build().unwrap()).with_config(config());
    while relay.pass().when(time).await.unwrap().claimed > 0 {}
    let now = async || store.control().await.unwrap().at;
    let ended = now().await;
    until("the clock has moved", async || now().await > ended).await;
}
