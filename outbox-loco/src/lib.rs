#![doc = include_str!("../README.md")]

mod initializer;
mod routes;
mod settings;

pub use initializer::{OutboxInitializer, deliver, shutdown};
pub use outbox_web::Operator;

use loco_rs::app::AppContext;
use outbox_seaorm::{
    Call, FromMessage, HandlerError, State,
    extend::{BatchArgument, Requirement},
};

/// The imports for a file with events and handlers. None of them conflicts with Loco's prelude.
pub mod prelude {
    pub use crate::Ctx;
    pub use outbox_seaorm::{
        HandlerError, MessageContext, OutboxEntity, OutboxEvent, Raise, ResultExt, Tx, handler,
    };
}

/// The application's context, as an argument of a handler.
///
/// Its mailers and workers run inline and return their errors, as in Loco's mode `ForegroundBlocking`.
/// Otherwise a handler would succeed before its mail is sent.
#[derive(Clone)]
pub struct Ctx(pub AppContext);

impl FromMessage for Ctx {
    fn from_message(call: &Call) -> Result<Self, HandlerError> {
        State::from_message(call).map(|State(ctx)| Self(ctx))
    }

    fn requires() -> Vec<Requirement> {
        State::<AppContext>::requires()
    }
}

impl BatchArgument for Ctx {}

impl std::fmt::Debug for Ctx {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Ctx").finish_non_exhaustive()
    }
}
