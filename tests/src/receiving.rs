//! A service that receives numbered events, and one that publishes them.

use crate::{conformance::When, events::OrderNumbered, running::Running, wait::until};
use outbox_core::{
    Envelope, HandlerError, MessageContext, Router, RouterBuilder, State, Status,
    consume::{Consumer, InboundStore, Jump, PositionChange, Positions, Source},
    operate::{Purge, PurgeTarget},
    publish::{Publication, Publisher},
    testing::{MemoryStore, TestRelay},
};
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

type Handled = Arc<Mutex<Vec<(u32, MessageContext)>>>;

/// A service that handles [`OrderNumbered`].
#[derive(Debug)]
pub struct Service<S = MemoryStore> {
    /// Its tables.
    pub store: S,
    handled: Handled,
    accepted_risks: Vec<String>,
}

impl Default for Service {
    fn default() -> Self {
        Self::on(MemoryStore::default())
    }
}

async fn record(
    event: OrderNumbered,
    State(handled): State<Handled>,
    cx: MessageContext,
) -> Result<(), HandlerError> {
    handled.lock().unwrap().push((event.number, cx));
    Ok(())
}

impl<S: InboundStore + Clone> Service<S> {
    /// Creates a service with these tables.
    pub fn on(store: S) -> Self {
        Self { store, handled: Handled::default(), accepted_risks: Vec::new() }
    }

    /// Accepts a risk in the instances that are created afterwards.
    #[must_use]
    pub fn accepting(mut self, risk: &str) -> Self {
        self.accepted_risks.push(risk.to_owned());
        self
    }

    /// An instance of the service.
    pub fn consumer<C: Source>(&self, source: C) -> Consumer<C, S> {
        let router = Router::builder().state(self.handled.clone()).on("tests.record", record);
        let router = self.accepted_risks.iter().fold(router, RouterBuilder::accept_risk);
        Consumer::new(source, self.store.clone(), router.build().unwrap())
    }

    /// Starts an instance.
    pub fn start(&self, source: impl Source) -> Running {
        Running::consume(self.consumer(source))
    }

    /// Waits until the event with this number is handled, and all other rows are finished.
    pub async fn until(&self, number: u32) {
        let is_done =
            async || self.numbers().contains(&number) && self.store.unfinished(1).await.unwrap() == 0;
        until(&format!("event {number} is handled"), is_done).await;
    }

    /// Runs an instance [until](Self::until) an event is handled.
    pub async fn run_until(&self, source: impl Source, number: u32) {
        let consumer = self.consumer(source).relay(|relay| relay.with_config(crate::running::fast()));
        consumer.run(self.until(number)).await.unwrap();
    }

    /// Runs an instance until so many events are handled. It needs no order.
    pub async fn run_until_all(&self, source: impl Source, count: usize) {
        let consumer = self.consumer(source).relay(|relay| relay.with_config(crate::running::fast()));
        consumer.run(until("all are handled", async || self.numbers().len() >= count)).await.unwrap();
    }

    /// Runs an instance that must not start, and returns its error.
    pub async fn refusal(&self, source: impl Source) -> String {
        let handled = self.numbers().len();
        let run = self.consumer(source).run(until("it is refused", async || self.numbers().len() > handled));
        run.await.expect_err("it is refused").to_string()
    }

    /// Deletes the rows of all handled events.
    pub async fn purge(&self) {
        let now = Some(chrono::Utc::now() + Duration::from_hours(1));
        let purge = Purge { target: PurgeTarget::Dispatched, older_than: Duration::ZERO, limit: 1_000 };
        until("rows are purged", async || self.store.purge(&purge).when(now).await.unwrap().rows > 0).await;
    }

    /// The numbers of the handled events, in the order of the calls.
    pub fn numbers(&self) -> Vec<u32> {
        self.handled.lock().unwrap().iter().map(|(number, _)| *number).collect()
    }

    /// What the handler got with an event.
    pub fn context(&self, number: u32) -> MessageContext {
        let found = self.handled.lock().unwrap().iter().find(|(handled, _)| *handled == number).cloned();
        found.unwrap_or_else(|| panic!("event {number} wasn't handled")).1
    }
}

impl Service {
    /// A service that has these positions, and whose rows were purged.
    pub async fn at(subscription: &str, positions: Positions) -> Self {
        let (service, change) = (Self::default(), PositionChange { from: Positions::new(), to: positions });
        service.store.store_received(subscription, &[], &change).await.unwrap();
        service
    }

    /// The dead letters, which must all be reports of jumps: from, to, and how many were missed.
    pub fn jumps(&self) -> Vec<(u64, u64, u64)> {
        let dead = self.store.rows().into_iter().filter(|row| row.status == Status::Dead);
        let jumps = dead.map(|row| serde_json::from_str::<Jump>(&row.envelope.payload).unwrap());
        jumps.map(|jump| (jump.from, jump.to, jump.missed)).collect()
    }
}

/// An event of order 1.
pub fn numbered(number: u32) -> Envelope {
    Envelope::new(&OrderNumbered { number }).unwrap().with_aggregate("order", "1")
}

/// A publication of all events of orders.
pub fn publication<P: Publisher>(publisher: P, destination: &str) -> Publication<P> {
    Publication::new("tests.publish", publisher).events("orders.*").to(destination)
}

/// A router whose publications may have destinations without order, such as a bus.
pub fn in_any_order() -> RouterBuilder {
    Router::builder().accept_risk("publication-order:*")
}

/// Publishes events with a relay.
pub async fn publish(publication: Publication<impl Publisher>, events: &[Envelope]) {
    publish_accepting("", publication, events).await;
}

/// Publishes events with a relay that accepts risks, which are separated by commas.
pub async fn publish_accepting(risks: &str, publication: Publication<impl Publisher>, events: &[Envelope]) {
    let store = MemoryStore::default();
    store.append_envelopes(events).unwrap();
    TestRelay::new(store, in_any_order().accept_risk(risks).publish(publication).build().unwrap())
        .drain()
        .await
        .assert_all_dispatched();
}
