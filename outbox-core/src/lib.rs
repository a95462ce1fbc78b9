//! Domain events with a transactional outbox, without a database.
//!
//! Most applications depend on [`outbox-seaorm`](https://docs.rs/outbox-seaorm), which re-exports this crate and adds
//! the tables, the save and the store. The examples use its name. Depend on this one (package `outbox-seaorm-core`) in a
//! crate that only defines events, for example one that two services share.
//!
//! # The path of an event
//!
//! The modules of this crate follow it:
//!
//! | module | what happens |
//! | --- | --- |
//! | `event` | a type gets a stable name, a version and a payload schema |
//! | `raise` | an event is wrapped in an [`Envelope`] and waits in an [`EventBuffer`] for the save |
//! | `row` | the stored form, and the pure functions that decide what happens to it |
//! | `store` | what a relay needs from a database: claim, renew, mark, purge |
//! | `operate` | what operators can see and change: list, replay, skip, [signals](operate::Signals) |
//! | `handler`, `router` | from the stored name to the functions that handle it |
//! | [`publish`] | sends events to message brokers |
//! | `relay` | the loop that claims rows, runs their handlers and marks them |
//! | [`consume`] | receives events from message brokers |
//! | `observe` | hooks, metrics and traces |
//! | `start` | assembles the relay, the consumers and the monitors of a process |
//!
//! # Guarantees
//!
//! Delivery is **at least once**. After a crash or a lost lease a handler can see a message again, always with the same
//! [`MessageId`]. A row is marked as dispatched only after each of its handlers has succeeded, or has a delivery of its
//! own. A row without a handler stays pending, and a row that fails permanently is kept as a dead letter. Rows with the same ordering key are
//! dispatched in the order in which they were stored; there is no order between keys.

// Only docs.rs sets this. It shows which feature an item needs.
#![cfg_attr(docsrs, feature(doc_cfg))]

#[macro_use]
mod docs;

mod event;
mod raise;
mod row;

mod store;

pub mod operate;

mod handler;
pub mod publish;
mod risk;
mod router;

mod relay;

pub mod consume;
pub mod observe;
/// The report of [`OutboxTools::examine`], which finds problems of an outbox, with the command that fixes each.
pub mod doctor {
    pub use crate::operate::tools::doctor::{
        Diagnosis, DoctorOptions, Finding, Severity, SkippedCheck, Subject,
    };
}

#[cfg(feature = "testing")]
pub mod testing;

#[doc(hidden)]
pub mod spi;

mod address;
mod clock;
mod mask;
mod origin;
mod panics;
mod printed;
mod start;
mod stop_signal;
mod store_rules;
#[cfg(feature = "testing")]
mod test_clock;
mod time_span;
mod tuning;
mod wake;

#[doc(hidden)]
pub mod __private;

pub use event::{
    Appendable, DecodeError, EventDescriptor, EventError, EventName, InvalidEventName, MessageId,
    OrderingPolicy, OutboxEvent, Payload, PayloadSchemas, Unordered, Upcast, registered_events, sensitive,
};
pub use handler::{
    Batch, BatchArgument, Call, EventSet, FromMessage, Handler, HandlerError, HandlerFn, MessageContext,
    Requirement, ResultExt, State, Step, StepCall,
};
#[cfg(feature = "opentelemetry")]
pub use observe::otel;
pub use observe::{Lag, Monitor};
pub use operate::{OutboxOperator, archive::Archive, tools::OutboxTools};
pub use raise::{
    DueTime, Envelope, EventBuffer, EventMetadata, Raisable, Scheduled, buffer::dropped_events, trace,
};
pub use relay::{
    ConfigError, HealthStatus, PassReport, Relay, RelayConfig, RelayError, RelayHandle, RelayHealth,
    Retention,
};
pub use risk::{RiskSeverity, SetupRisk, SetupRisks};
#[cfg(feature = "tower")]
pub use router::{CallError, HandlerService};
pub use router::{CircuitPolicy, CodeLocation, Router, RouterBuilder, RouterError, RouterErrors};
pub use row::{DeadLetter, ErrorClass, OutboxRow, RetryPolicy, RowId, Status, UnknownValue};
pub use stop_signal::stop_signal;
pub use store::{OutboxStore, StoreError, StoreErrorKind};
pub use wake::wake_relays;

/// Makes a struct or an enum an event: with a stable name and version, an ordering policy, payload schemas and an entry
/// in [`registered_events`].
///
/// ```
/// use outbox_core::OutboxEvent;
/// use schemars::JsonSchema;
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
/// #[outbox(name = "orders.order-placed", version = 1, ordering = none)]
/// struct OrderPlaced {
///     order_id: i32,
///     total_cents: i64,
/// }
///
/// assert_eq!(OrderPlaced::NAME.to_string(), "orders.order-placed.v1");
/// ```
///
#[doc = __outbox_event_attributes!()]
pub use outbox_derive::OutboxEvent;

/// Turns an `async fn` into a handler that [`RouterBuilder::discover`] finds.
///
/// ```
/// # use outbox_core::OutboxEvent;
/// # use schemars::JsonSchema;
/// # use serde::{Deserialize, Serialize};
/// # #[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
/// # #[outbox(name = "orders.order-placed", version = 1, ordering = none)]
/// # struct OrderPlaced { order_id: i32 }
/// use outbox_core::{HandlerError, MessageContext, State, handler};
///
/// #[derive(Clone)]
/// struct Mailer;
///
/// #[handler(id = "mail.confirm-order")]
/// async fn confirm(event: OrderPlaced, State(mailer): State<Mailer>, cx: &MessageContext) -> Result<(), HandlerError> {
///     let _ = (event.order_id, mailer, cx.message_id());
///     Ok(())
/// }
/// # fn main() {}
/// ```
///
#[doc = __handler_arguments!()]
pub use outbox_derive::handler;

/// Lets one handler get several events: an enum with one variant for each.
///
/// ```
/// # use outbox_core as outbox_seaorm;
/// # use outbox_seaorm::OutboxEvent;
/// # use schemars::JsonSchema;
/// # use serde::{Deserialize, Serialize};
/// # #[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
/// # #[outbox(name = "users.registered", version = 1)]
/// # struct Registered {}
/// # #[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
/// # #[outbox(name = "users.renamed", version = 1)]
/// # struct Renamed {}
/// use outbox_seaorm::{EventSet, HandlerError, handler};
///
/// #[derive(EventSet)]
/// enum UserEvent {
///     Registered(Registered),
///     Renamed(Renamed),
/// }
///
/// #[handler(id = "search.index")]
/// async fn index(event: UserEvent) -> Result<(), HandlerError> {
///     match event {
///         UserEvent::Registered(_) | UserEvent::Renamed(_) => Ok(()),
///     }
/// }
/// # fn main() {}
/// ```
///
/// The enum is never stored, and has no name of its own. Each event is converted from its older versions as usual.
///
/// If you renamed or re-export this crate, put `#[outbox(crate = ::path)]` on the enum.
pub use outbox_derive::EventSet;
