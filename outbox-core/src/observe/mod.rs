//! Observer hooks for relay events: alerts, metrics and tests.
//!
//! An observer is a function. The relay calls it on its own task, so it must return quickly. If it panics, the panic is
//! logged and the relay continues. The `Debug` output of what it receives never shows payloads.
//!
//! Pass it to `StartOptions::observe`. `StartOptions::on_dead_letter` gets only dead letters.
//!
//! ```
//! # use outbox_core as outbox_seaorm;
//! use outbox_seaorm::observe::Observed;
//!
//! fn print_duration(observed: &Observed<'_>) {
//!     if let Observed::Handled { handler, took, .. } = observed {
//!         println!("{handler} took {took:?}");
//!     }
//! }
//! ```

pub(crate) mod gauges;
mod monitor;
#[cfg_attr(
    not(feature = "opentelemetry"),
    allow(dead_code, unreachable_pub, reason = "the console has only gauges")
)]
mod names;
#[cfg(feature = "opentelemetry")]
pub mod otel;

pub use crate::row::ClaimedRow;
pub use monitor::{Lag, Monitor};

use crate::{
    event::EventName,
    panics::call_observer,
    row::{AttemptOutcome, DeadLetter, ErrorClass, Transition, UnreadableRow},
    store::StoreError,
};
use chrono::{DateTime, Utc};
use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

/// Something that happened in a relay or consumer, as reported to observers.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Observed<'a> {
    /// A relay has finished a query that claims due rows or recovers rows of crashed relays. It may have found no rows.
    Claimed {
        /// The number of claimed rows.
        rows: u64,
        /// How long the store took.
        took: Duration,
    },
    /// A handler returned or was cancelled. Reported once per call, or once per row of a batch, even for a failure that
    /// doesn't count as an attempt. If the lease is lost later, the handler's effects may be rolled back.
    Handled {
        /// The id of the handler that was called.
        handler: &'a str,
        /// The row that the handler was called for. The handler's latency counts from its [`due_at`](ClaimedRow::due_at).
        row: &'a ClaimedRow,
        /// The duration of the call.
        took: Duration,
        /// The result of the call, with the error class if it failed.
        result: Result<(), ErrorClass>,
    },
    /// The result of an attempt was stored.
    Ended(&'a AttemptResult),
    /// A relay lost its leases before it could store the rows' results. Another relay has claimed or finished the rows.
    LeasesLost {
        /// The number of rows whose lease was lost.
        rows: u64,
    },
    /// A [consumer](crate::consume::Consumer) has stored messages from its broker.
    Received {
        /// The name of the subscription.
        subscription: &'a str,
        /// The number of new rows for handlers.
        stored: u64,
        /// The number of messages that have no handler. They are stored as finished.
        skipped: u64,
        /// The time taken to read and store the messages.
        took: Duration,
    },
    /// A consumer has queried its backlog at the broker, which it does every ten seconds.
    Behind {
        /// The name of the subscription.
        subscription: &'a str,
        /// The number of messages waiting at the broker.
        messages: u64,
    },
    /// The store returned an error. The relay tries again.
    StoreFailed {
        /// The failed operation.
        operation: &'static str,
        /// The store's error.
        error: &'a StoreError,
    },
    /// A partition didn't resume at the offset where the consumer had stopped. A dead letter has the details.
    Jumped {
        /// The name of the subscription.
        subscription: &'a str,
        /// The partition or stream.
        partition: &'a str,
        /// How many messages the broker deleted before they were received. 0 if the partition was rewound.
        missed: u64,
    },
    /// A consumer has received messages that need no row. Both numbers can be zero.
    Discarded {
        /// The name of the subscription.
        subscription: &'a str,
        /// The number of messages that have the source and the id of an earlier one. Their payloads aren't compared.
        duplicates: u64,
        /// The number of messages for which the closure of `read_with` returned `None`, or that `ignore_events` lists.
        ignored: u64,
    },
}

/// The stored result of an attempt.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum AttemptResult {
    /// The event is finished: each handler has succeeded, or has a copy of the event in its own queue. The later
    /// success of such a copy is reported only as [`Observed::Handled`].
    Dispatched {
        /// Name and version of the event.
        event: EventName,
        /// The time since the event was raised. Zero if the clocks of the applications disagree.
        age: Duration,
    },
    /// The row will be retried.
    Retried {
        /// Name and version of the event. `None` if the row could not be read.
        event: Option<EventName>,
        /// The class of the error.
        class: ErrorClass,
    },
    /// The row waits because a handler is paused or a service that it needs is unavailable. The attempt doesn't count.
    Waits {
        /// Name and version of the event.
        event: EventName,
        /// The reason why the row waits.
        class: ErrorClass,
    },
    /// The row became a dead letter. It needs an operator.
    Dead(DeadLetter),
    /// The event was abandoned because its `give_up_after` deadline had passed. No operator action is needed.
    TooLate {
        /// Name and version of the event.
        event: EventName,
    },
    /// The row was released before a handler started.
    Released {
        /// Name and version of the event.
        event: EventName,
    },
}

impl AttemptResult {
    pub(crate) fn of(row: &ClaimedRow, transition: &Transition) -> Self {
        let event = row.envelope.event_name();
        match transition {
            Transition::Dispatched | Transition::Deleted => {
                Self::Dispatched { event, age: time_since(row.envelope.occurred_at) }
            }
            Transition::Retry { outcome, .. } => {
                Self::Retried { event: Some(event), class: class_and_error(outcome).0 }
            }
            Transition::Wait { outcome, .. } => Self::Waits { event, class: class_and_error(outcome).0 },
            Transition::Dead(outcome) => {
                let (class, error) = class_and_error(outcome);
                Self::Dead(DeadLetter::of(row, class, error))
            }
            Transition::TooLate => Self::TooLate { event },
            Transition::Release => Self::Released { event },
            Transition::HandOver { then, .. } | Transition::Leased { then, .. } => Self::of(row, then),
        }
    }

    pub(crate) fn of_unreadable(row: &UnreadableRow, transition: &Transition) -> Self {
        match transition {
            Transition::Dead(_) => Self::Dead(DeadLetter::unreadable(row)),
            _ => Self::Retried { event: None, class: ErrorClass::Unreadable },
        }
    }
}

/// Returns zero for a time in the future, which another machine's clock can have given.
fn time_since(time: DateTime<Utc>) -> Duration {
    (crate::clock::wall_time() - time).to_std().unwrap_or_default()
}

fn class_and_error(outcome: &AttemptOutcome) -> (ErrorClass, &str) {
    let (class, error) = outcome.reason();
    (class.unwrap_or(ErrorClass::Terminal), error)
}

type Observer = Arc<dyn Fn(&Observed<'_>) + Send + Sync>;

/// The observers of a relay.
#[derive(Clone, Default)]
pub(crate) struct Observers(Arc<Vec<Observer>>);

impl Observers {
    pub(crate) fn add(&mut self, observer: impl Fn(&Observed<'_>) + Send + Sync + 'static) {
        Arc::make_mut(&mut self.0).push(Arc::new(observer));
    }

    /// Whether there are no observers, so that reports need not be built.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn notify(&self, observed: &Observed<'_>) {
        for observer in self.0.iter() {
            call_observer(|| observer(observed));
        }
    }
}

impl fmt::Debug for Observers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} observers", self.0.len())
    }
}

/// Returns an observer that calls `hook` for each new dead letter.
#[doc(hidden)]
pub fn dead_letter_observer(
    hook: impl Fn(&DeadLetter) + Send + Sync + 'static,
) -> impl Fn(&Observed<'_>) + Send + Sync + 'static {
    move |observed| {
        if let Observed::Ended(AttemptResult::Dead(letter)) = observed {
            hook(letter);
        }
    }
}

static WRITTEN: AtomicU64 = AtomicU64::new(0);

/// The number of events that this process has written to outboxes. It includes events whose transaction, if it was the
/// caller's own, later rolled back.
pub fn written_events() -> u64 {
    WRITTEN.load(Ordering::Relaxed)
}

/// Adds to [`written_events`]. For stores.
pub fn count_written(events: usize) {
    WRITTEN.fetch_add(events as u64, Ordering::Relaxed);
}
