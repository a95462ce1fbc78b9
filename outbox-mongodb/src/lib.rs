//! Domain events with a transactional outbox on MongoDB.
//!
//! [`MongoStore::save`] stores documents and their events together. [`start()`] starts a [`Relay`] that runs the handlers, and one
//! that takes a [`Tx`] changes documents exactly once. The crate's `README.md` has a complete program, and the limits.

#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
mod readme {}

mod db;
mod handler_tx;
mod rows;
mod save;
mod schemas;
mod setup;
mod start;
mod store;

#[doc(hidden)]
pub use outbox_core::__private;

/// The MongoDB driver, in the version that this crate uses.
pub use mongodb;

pub use handler_tx::Tx;
#[doc(inline)]
pub use outbox_core::__private::{EventSet, OutboxEvent};
#[cfg(feature = "opentelemetry")]
pub use outbox_core::otel;
#[cfg(feature = "testing")]
pub use outbox_core::testing;
pub use outbox_core::{
    Appendable, Archive, Batch, BatchArgument, Call, CircuitPolicy, CodeLocation, ConfigError, DeadLetter,
    DecodeError, DueTime, Envelope, ErrorClass, EventDescriptor, EventError, EventMetadata, EventName,
    FromMessage, Handler, HandlerError, HandlerFn, HealthStatus, InvalidEventName, Lag, MessageContext,
    MessageId, Monitor, OrderingPolicy, OutboxOperator, OutboxRow, OutboxStore, OutboxTools, PassReport,
    Payload, PayloadSchemas, Raisable, Relay, RelayConfig, RelayError, RelayHandle, RelayHealth, Requirement,
    ResultExt, Retention, RetryPolicy, RiskSeverity, Router, RouterBuilder, RouterError, RouterErrors, RowId,
    Scheduled, SetupRisk, SetupRisks, State, Status, Step, StepCall, StoreError, StoreErrorKind,
    UnknownValue, Unordered, Upcast, consume, doctor, observe, operate,
    publish::{self, Publication},
    registered_events, sensitive, stop_signal, trace, wake_relays,
};
#[cfg(feature = "tower")]
pub use outbox_core::{CallError, HandlerService};
pub use save::{Appended, Documents, SaveError, Transaction};
pub use schemas::{DateTimeSchema, ObjectIdSchema};
pub use start::{StartError, StartOptions, start, start_with};
pub use store::MongoStore;

/// Makes a struct or an enum an event.
#[doc = outbox_core::__outbox_event_attributes!()]
pub use outbox_derive::MongoOutboxEvent as OutboxEvent;

/// Turns an `async fn` into a handler that [`RouterBuilder::discover`] finds.
#[doc = outbox_core::__handler_arguments!()]
pub use outbox_derive::mongo_handler as handler;

/// Lets one handler get several events: an enum with one variant for each.
///
/// If you renamed or re-export this crate, put `#[outbox(crate = ::path)]` on the enum.
pub use outbox_derive::MongoEventSet as EventSet;

/// What most files need to declare, save and handle events: `use outbox_mongodb::prelude::*;`.
pub mod prelude {
    pub use crate::{
        EventSet, HandlerError, MessageContext, MongoStore, OutboxEvent, ResultExt as _, SaveError, Step, Tx,
        handler,
    };
    pub use mongodb::bson::doc;
    // The derive of `JsonSchema` names its crate, which an application then needn't depend on.
    pub use schemars::{self, JsonSchema};
    pub use serde::{Deserialize, Serialize};
}
