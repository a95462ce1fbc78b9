//! Traits and descriptions for generic code: your own arguments of handlers, layers, and tools that list events.

pub use crate::save::{OnSaveEntity, Transaction};
#[cfg(feature = "tower")]
pub use outbox_core::HandlerService;
pub use outbox_core::{
    Archive, BatchArgument, EventDescriptor, HandlerFn, OrderingPolicy, OutboxTools, Payload, PayloadSchemas,
    Raisable, Requirement, Unordered, registered_events,
};
