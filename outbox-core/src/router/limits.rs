//! How a handler is called: its rate, its tenants, its slots, and whom the relay asks before it repeats a call.

use super::{CodeLocation, Entry, RouterError};
use crate::{
    handler::{ErasedHandler, MessageContext},
    row::{ErrorClass, Failure},
    store::{Rate, suggestion},
};
use std::{fmt, sync::Arc, time::Duration};

pub(crate) type TenantOf = dyn Fn(&MessageContext) -> Option<String> + Send + Sync;

/// How long the events of a handler may fail or wait for its circuit.
#[derive(Clone, Copy)]
pub(crate) struct Patience {
    pub(super) limit: Duration,
    pub(super) age: fn(&MessageContext) -> Duration,
}

impl Patience {
    pub(crate) fn is_over(&self, message: &MessageContext) -> bool {
        (self.age)(message) >= self.limit
    }

    /// Makes the failure of an event final if the event is too old. Otherwise a wait ends in time.
    pub(crate) fn apply(&self, message: &MessageContext, failure: Failure) -> Failure {
        if failure.class.is_final() || matches!(failure.class, ErrorClass::Paused | ErrorClass::LeaseExpired)
        {
            return failure;
        }
        let left = self.limit.saturating_sub((self.age)(message));
        if left.is_zero() {
            return Failure::new(
                ErrorClass::Terminal,
                &format!("{}; given up after {:?}", failure.error, self.limit),
            );
        }
        if failure.class != ErrorClass::Unavailable {
            return failure;
        }
        Failure { retry_after: failure.retry_after.map(|wait| wait.min(left)), ..failure }
    }
}

/// A limit of a handler, with the place where it was given.
#[derive(Debug)]
pub(super) struct Limit {
    pub(super) id: String,
    pub(super) location: CodeLocation,
    pub(super) kind: Kind,
}

pub(super) enum Kind {
    Rate(u32, Duration),
    CircuitBy(Arc<TenantOf>),
    WithoutSlot,
    Patience(Patience),
    Ask(Arc<ErasedHandler>),
}

impl Limit {
    /// Changes the handler. The last limit of each kind counts.
    pub(super) fn apply(self, entries: &mut [Entry]) -> Result<(), RouterError> {
        let Self { id, location, kind } = self;
        let Some(entry) = entries.iter_mut().find(|entry| *entry.id == id) else {
            let nearest = suggestion(&id, entries.iter().map(|entry| &*entry.id)).map(str::to_owned);
            return Err(RouterError::UnknownHandler { id, location, nearest });
        };
        let periods = Duration::from_millis(1)..=Duration::from_hours(24);
        let reason = match kind {
            kind if entry.batch_size.is_some() => {
                format!("the handler takes batches, and `{kind:?}` is for single events; remove one of them")
            }
            Kind::Rate(calls, per) if calls == 0 || !periods.contains(&per) => {
                format!("a rate needs at least 1 call in 1 ms to 24 h, and this one has {calls} in {per:?}")
            }
            Kind::Rate(calls, per) => {
                (entry.rate, entry.is_independent) = (Some(Rate::new(calls, per)), true);
                return Ok(());
            }
            Kind::CircuitBy(tenant_of) => {
                entry.tenant_of = Some(tenant_of);
                return Ok(());
            }
            Kind::WithoutSlot => {
                entry.takes_slot = false;
                return Ok(());
            }
            Kind::Patience(patience) => {
                entry.patience = Some(patience);
                return Ok(());
            }
            Kind::Ask(_) if !entry.is_once => {
                "`ask_provider` is for a handler with the argument `AtMostOnce`; add that".to_owned()
            }
            Kind::Ask(ask) => {
                entry.ask = Some(ask);
                return Ok(());
            }
        };
        Err(RouterError::InvalidLimit { id, location, reason })
    }
}

impl fmt::Debug for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Rate(..) => "rate",
            Self::CircuitBy(_) => "circuit_by",
            Self::WithoutSlot => "without_slot",
            Self::Patience(_) => "fail_at_most",
            Self::Ask(_) => "ask_provider",
        })
    }
}
