//! The settings of single handlers. The builder collects them, and applies them when all handlers are registered.

use super::{CodeLocation, Entry, RouterError, age_limit::AgeLimit};
use crate::{
    event::matches,
    handler::MessageContext,
    store::{Rate, suggestion},
};
use std::{fmt, sync::Arc, time::Duration};
use tokio::sync::Semaphore;

pub(crate) type TenantOf = dyn Fn(&MessageContext) -> Option<String> + Send + Sync;

/// A setting of a handler, with the source location of the builder call.
#[derive(Debug)]
pub(super) struct Setting {
    pub(super) id: String,
    pub(super) location: CodeLocation,
    pub(super) kind: Kind,
}

pub(super) enum Kind {
    /// Requires that the handler is registered, and changes nothing.
    Expected,
    /// Gives each matching handler its own queue. The id may contain wildcards.
    Independent,
    BatchSize(usize),
    MaxRunning(usize),
    Timeout(Duration),
    Rate(u32, Duration),
    CircuitBy(Arc<TenantOf>),
    WithoutSlot,
    AgeLimit(AgeLimit),
}

impl Setting {
    /// Validates the setting and applies it to the matching handlers. The last setting of each kind wins.
    pub(super) fn apply(&self, entries: &mut [Entry]) -> Result<(), RouterError> {
        let is_pattern = matches!(self.kind, Kind::Independent);
        let is_match =
            |entry: &Entry| if is_pattern { matches(&self.id, &entry.id) } else { *entry.id == self.id };
        let needs_a_handler = !(is_pattern && self.id == "*");
        if needs_a_handler && !entries.iter().any(is_match) {
            return Err(match self.kind {
                Kind::Expected | Kind::MaxRunning(_) | Kind::Timeout(_) => {
                    RouterError::NotLinked { id: self.id.clone(), location: self.location }
                }
                _ => unknown_handler(&self.id, self.location, entries),
            });
        }
        entries.iter_mut().filter(|entry| is_match(entry)).try_for_each(|entry| self.apply_to(entry))
    }

    fn apply_to(&self, entry: &mut Entry) -> Result<(), RouterError> {
        self.check(entry)?;
        match &self.kind {
            Kind::Expected => {}
            Kind::Independent => entry.is_independent = true,
            Kind::BatchSize(size) => entry.batch_size = Some(*size),
            Kind::MaxRunning(calls) => {
                let calls = (*calls).min(Semaphore::MAX_PERMITS);
                entry.running = Some((calls, Arc::new(Semaphore::new(calls))));
            }
            Kind::Timeout(limit) => entry.timeout = Some(*limit),
            Kind::Rate(calls, per) => {
                entry.rate = Some(Rate::new(*calls, *per));
                entry.is_independent = true;
            }
            Kind::CircuitBy(tenant_of) => entry.tenant_of = Some(tenant_of.clone()),
            Kind::WithoutSlot => entry.takes_slot = false,
            Kind::AgeLimit(age_limit) => entry.age_limit = Some(*age_limit),
        }
        Ok(())
    }

    fn check(&self, entry: &Entry) -> Result<(), RouterError> {
        const DAY: Duration = Duration::from_hours(24);
        let id = self.id.clone();
        let location = self.location;
        let bad_timeout = |reason| RouterError::InvalidTimeout { id: id.clone(), location, reason };
        let bad_limit = |reason| RouterError::InvalidLimit { id: id.clone(), location, reason };
        Err(match &self.kind {
            Kind::BatchSize(_) if entry.batch_size.is_none() => {
                bad_limit("`batch` is for a handler that takes a `Batch`; remove it".to_owned())
            }
            Kind::BatchSize(size) => return check_batch_size(*size).map_err(bad_limit),
            Kind::MaxRunning(0) => RouterError::NoCalls { id, location },
            Kind::Timeout(_) if entry.publication.is_some() => {
                bad_timeout("publications have a fixed one".to_owned())
            }
            Kind::Timeout(limit) if limit.is_zero() || *limit > DAY => {
                bad_timeout(format!("it must be more than zero and at most 24 h, it is {limit:?}"))
            }
            Kind::Expected | Kind::Independent | Kind::MaxRunning(_) | Kind::Timeout(_) => return Ok(()),
            kind if entry.batch_size.is_some() => bad_limit(format!(
                "the handler takes batches, and `{kind:?}` is for single events; remove one of them"
            )),
            Kind::Rate(calls, per) if *calls == 0 || !(Duration::from_millis(1)..=DAY).contains(per) => {
                bad_limit(format!(
                    "a rate needs at least 1 call in 1 ms to 24 h, and this one has {calls} in {per:?}"
                ))
            }
            _ => return Ok(()),
        })
    }
}

pub(super) fn check_batch_size(size: usize) -> Result<(), String> {
    (1..=1_000).contains(&size).ok_or_else(|| format!("a batch has 1 to 1000 events, not {size}"))
}

/// Creates the error for an unknown handler id, suggesting the most similar id.
pub(super) fn unknown_handler(id: &str, location: CodeLocation, entries: &[Entry]) -> RouterError {
    let nearest = suggestion(id, entries.iter().map(Entry::name)).map(str::to_owned);
    RouterError::UnknownHandler { id: id.to_owned(), location, nearest }
}

/// Prints the name of the builder method that creates the setting.
impl fmt::Debug for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Expected => "expect",
            Self::Independent => "independent",
            Self::BatchSize(_) => "batch",
            Self::MaxRunning(_) => "max_running",
            Self::Timeout(_) => "timeout",
            Self::Rate(..) => "rate",
            Self::CircuitBy(_) => "circuit_by",
            Self::WithoutSlot => "without_slot",
            Self::AgeLimit(_) => "fail_at_most",
        })
    }
}
