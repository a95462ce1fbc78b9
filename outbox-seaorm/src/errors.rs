//! Errors that most programs only pass on with `?`, and their parts.

pub use crate::start::StartError;
#[cfg(feature = "tower")]
pub use outbox_core::CallError;
pub use outbox_core::{
    CodeLocation, ConfigError, DecodeError, EventError, InvalidEventName, RelayError, RiskSeverity,
    RouterError, RouterErrors, SetupRisk, SetupRisks, StoreError, StoreErrorKind, UnknownValue,
};
