use outbox_core::{
    Call, Envelope, ErrorClass, FromMessage, Handler, HandlerError, MessageContext, MessageId, OutboxEvent,
    OutboxRow, PassReport, Relay, RelayConfig, ResultExt, RouterBuilder, handler,
    testing::{HistoryEntry, MemoryStore},
};
use outbox_tests::{conformance::When, events::OrderPlaced};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering::Relaxed},
};

/// Errors when a router is built.
mod build;

/// Arguments and errors of handlers, and several handlers for one event.
mod dispatch;

/// Panics, timeouts and invalid payloads.
mod faults;

type Fine = Result<(), HandlerError>;

/// The event of this module's `#[handler]`s. Every `discover()` of this test binary finds them, so they need no state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "router-tests.ping-sent", version = 3, ordering = none)]
struct PingSent {
    number: u32,
}

#[derive(Clone, Debug)]
struct Mailer(&'static str);

/// A custom extractor.
#[derive(Debug)]
struct Tenant(String);

impl FromMessage for Tenant {
    fn from_message(call: &Call) -> Result<Self, HandlerError> {
        let tenant = call.context().header("tenant").ok_or("the tenant header is missing").terminal()?;
        Ok(Self(tenant.to_owned()))
    }
}

/// Fails with its arguments as error message.
#[handler(id = "router-tests.report-ping")]
async fn report_ping(
    PingSent { number }: PingSent,
    Tenant(given): Tenant,
    cx: &MessageContext,
    lent: &mut Tenant,
    owned: MessageContext,
) -> Result<(), HandlerError> {
    tokio::task::yield_now().await;
    lent.0.push('!');
    assert_eq!(cx.message_id(), owned.message_id());
    Err(format!("number {number}, given {given}, lent {}, attempt {}", lent.0, cx.attempt())).terminal()
}

#[handler(id = "router-tests.accept-ping")]
async fn accept_ping(_: PingSent) -> Result<(), HandlerError> {
    Ok(())
}

async fn accept(_: OrderPlaced) -> Result<(), HandlerError> {
    Ok(())
}

/// A relay with a store that has one message.
struct Trial {
    relay: Relay<MemoryStore>,
    message: MessageId,
}

impl Trial {
    fn new(builder: RouterBuilder, envelope: Envelope) -> Self {
        let store = MemoryStore::default();
        let message = envelope.message_id;
        store.append_envelopes(&[envelope]).unwrap();
        Self { relay: Relay::new(store, builder.build().unwrap()), message }
    }

    fn with_config(self, config: RelayConfig) -> Self {
        Self { relay: self.relay.with_config(config), ..self }
    }

    async fn pass(&self, seconds: i64) -> PassReport {
        self.relay.pass().at(seconds).await.unwrap()
    }

    fn row(&self) -> OutboxRow {
        let rows = self.relay.store().rows();
        rows.into_iter().find(|row| row.envelope.message_id == self.message).unwrap()
    }

    fn history(&self) -> Vec<HistoryEntry> {
        self.relay.store().history()
    }

    /// Class and message of the last error.
    fn error(&self) -> (ErrorClass, String) {
        self.row().last_error.expect("an error")
    }

    /// Attempt, handler, class and message of each failure.
    fn failures(&self) -> Vec<(u32, String, ErrorClass, String)> {
        let failure = |entry: HistoryEntry| {
            let failed = entry.failed;
            (entry.attempt, failed.handler.unwrap_or_default(), failed.class, failed.error)
        };
        self.history().into_iter().map(failure).collect()
    }
}

fn placed() -> Envelope {
    Envelope::new(&OrderPlaced { order_id: 42, total_cents: 100 }).unwrap()
}

/// A handler that counts its calls and fails the first `failures` ones.
#[derive(Clone, Default)]
struct Counter {
    calls: Arc<AtomicU32>,
    failures: u32,
    refuses: bool,
}

impl Counter {
    fn calls(&self) -> u32 {
        self.calls.load(Relaxed)
    }

    fn handler(&self) -> impl Handler<(OrderPlaced, MessageContext)> + use<> {
        let counter = self.clone();
        move |event, cx| std::future::ready(counter.handle(&event, &cx))
    }

    fn handle(&self, event: &OrderPlaced, cx: &MessageContext) -> Result<(), HandlerError> {
        assert_eq!((event.order_id, cx.event_type()), (42, OrderPlaced::EVENT_TYPE));
        if self.calls.fetch_add(1, Relaxed) < self.failures {
            return Err(HandlerError::transient("away"));
        }
        if self.refuses { Err("refused").terminal() } else { Ok(()) }
    }
}
