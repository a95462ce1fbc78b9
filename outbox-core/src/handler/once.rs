//! The argument of handlers whose whole body mustn't repeat, and what it shares with [`Step`](super::Step).

use super::{HandlerError, step::StepRunner};
use crate::row::{ErrorClass, Failure};
use parking_lot::Mutex;
use std::sync::{Arc, atomic::AtomicBool};

/// The part of a handler that mustn't repeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OncePart {
    /// All of it, because it takes [`AtMostOnce`].
    Body,
    /// The call of its `Step`.
    Step,
}

/// What the relay gives to a call of a handler with a [`OncePart`].
#[derive(Clone, Debug)]
pub(crate) enum OnceArgument {
    Body(AtMostOnce),
    Step {
        runner: Arc<dyn StepRunner>,
        /// Whether an argument has the step. A second one would get the result of the first.
        is_taken: Arc<AtomicBool>,
    },
}

impl OnceArgument {
    pub(crate) fn step(runner: Arc<dyn StepRunner>) -> Self {
        Self::Step { runner, is_taken: Arc::default() }
    }

    /// Returns the argument for another call of the handler in the same attempt.
    pub(super) fn renewed(&self) -> Self {
        match self {
            Self::Body(_) => self.clone(),
            Self::Step { runner, .. } => Self::step(runner.clone()),
        }
    }
}

/// Declares that the whole body of a handler mustn't repeat, such as one that only sends a text message. If the handler
/// has more to do after its request, or the provider can be asked, use [`Step`](crate::Step) instead.
///
/// The relay records each call before it begins. After an error, a crash, a timeout or a panic, the event becomes a dead
/// letter of class `uncertain`. **Only an error with [`not_sent`](crate::ResultExt::not_sent) allows another call.**
///
/// ```
/// # use outbox_core as outbox_seaorm;
/// # use outbox_core::OutboxEvent;
/// # use schemars::JsonSchema;
/// # use serde::{Deserialize, Serialize};
/// # #[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
/// # #[outbox(name = "orders.order-placed", version = 1, ordering = none)]
/// # struct OrderPlaced { order_id: i32 }
/// # async fn send_text(_: i32) -> std::io::Result<String> { Ok(String::new()) }
/// use outbox_seaorm::{AtMostOnce, HandlerError};
///
/// async fn notify(order: OrderPlaced, once: AtMostOnce) -> Result<(), HandlerError> {
///     once.receipt(&send_text(order.order_id).await?);
///     Ok(())
/// }
/// ```
///
/// `AtMostOnce::default()` is for a test that calls the function itself.
#[derive(Clone, Debug, Default)]
pub struct AtMostOnce(Arc<Mutex<Happened>>);

/// Whether the effect of a handler with [`AtMostOnce`] has happened in this attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Happened {
    #[default]
    No,
    Perhaps,
    /// It has happened, with this receipt.
    Yes(Option<String>),
}

impl AtMostOnce {
    /// Records the provider's response, such as the id of a payment. It is stored when the call ends, up to 2,000
    /// characters, and operators see it with the event. An error after this makes the event `uncertain`, and a plain
    /// replay doesn't repeat the call.
    pub fn receipt(&self, text: &str) {
        *self.0.lock() = Happened::Yes(Some(Failure::new(ErrorClass::Uncertain, text).error));
    }

    /// Records the start of a call. Fails if an earlier call may have had its effect, for example when a layer retries.
    pub(super) fn begin(&self) -> Result<(), HandlerError> {
        let mut happened = self.0.lock();
        if *happened != Happened::No {
            return Err(HandlerError::uncertain(
                "a layer has tried to repeat a call that may have had its effect",
            ));
        }
        *happened = Happened::Perhaps;
        Ok(())
    }

    /// Records from the handler's result whether the effect has happened.
    pub(super) fn end(&self, result: Result<(), &HandlerError>) {
        let mut happened = self.0.lock();
        match result {
            _ if *happened != Happened::Perhaps => {}
            Ok(()) => *happened = Happened::Yes(None),
            Err(error) if error.allows_another_call() => *happened = Happened::No,
            Err(_) => {}
        }
    }

    /// Records that the handler wasn't called after all, because its event or an argument couldn't be built.
    pub(super) fn cancel(&self) {
        *self.0.lock() = Happened::No;
    }

    pub(crate) fn happened(&self) -> Happened {
        self.0.lock().clone()
    }
}
