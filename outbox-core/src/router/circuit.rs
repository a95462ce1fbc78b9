//! The settings of circuit breakers.

use crate::time_span;
use serde::Serialize;
use std::time::Duration;

/// When a handler is paused because its calls fail, and for how long.
///
/// The circuit opens when the calls for `failures` different events in a row have failed, or when one has returned
/// [`HandlerError::unavailable`](crate::HandlerError::unavailable) and none has just succeeded. Then other events of
/// the handler wait without using an attempt, and after each pause one call probes whether it works again. The first
/// pause is `base`. Each failed probe doubles it, up to `cap`. Up to a quarter is subtracted at random. If the handler
/// requests a longer pause with `retry_after`, that pause applies.
///
/// The handler may fail for only some events. So the newest events are tried during a pause too: at first up to a hundred, and
/// then one in each `base`. Defaults: 10 events, 1 s and 1 min.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct CircuitPolicy {
    /// The number of consecutive failures, for different events, that opens the circuit; 1 to 1,000.
    pub failures: u32,
    /// The initial delay before an open circuit is probed; at least 1 ms.
    #[serde(serialize_with = "time_span::serialize")]
    pub base: Duration,
    /// The longest delay between probes of an open circuit; at most 1 h.
    #[serde(serialize_with = "time_span::serialize")]
    pub cap: Duration,
    /// A placeholder for settings of later versions. Fill it with `..CircuitPolicy::default()`.
    #[doc(hidden)]
    #[serde(skip)]
    pub more: (),
}

impl Default for CircuitPolicy {
    fn default() -> Self {
        Self { failures: 10, base: Duration::from_secs(1), cap: Duration::from_mins(1), more: () }
    }
}
