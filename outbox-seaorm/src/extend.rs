//! Traits and descriptions for generic code: your own arguments of handlers, layers, and tools that list events.

pub use crate::save::{OnSaveEntity, Transaction};
#[cfg(feature = "tower")]
pub use outbox_core::HandlerService;
pub use outbox_core::{
    BatchArgument, EventDescriptor, HandlerFn, OrderingPolicy, Payload, PayloadSchemas, Raisable,
    Requirement, Unordered, registered_events,
};
