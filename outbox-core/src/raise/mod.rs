//! Raising events: identity, cause and trace are fixed, and the event waits in a buffer until its aggregate is saved.

pub(crate) mod buffer;
pub(crate) mod cause;
mod envelope;
mod metadata;
mod receivers;
mod scheduled;
pub mod trace;
pub(crate) mod transaction_outcome;

pub use buffer::EventBuffer;
pub use envelope::Envelope;
pub(crate) use envelope::Stamp;
pub use metadata::EventMetadata;
pub use receivers::ReceiverIds;
pub use scheduled::{DueTime, Raisable, Scheduled};
