//! What most files need to declare, raise and handle events: `use outbox_seaorm::prelude::*;`.
//!
//! It has no name that axum or SeaORM's prelude has. So write `outbox_seaorm::State` in a handler, and use
//! [`start`](crate::start()) instead of a `Router`.

pub use crate::{
    Aggregate, Change, EventBuffer, EventSet, HandlerError, MessageContext, OutboxConnection, OutboxEvent,
    Raise, ResultExt as _, SaveError, Step, Tx, WithEvents, on_save,
};
// The derive of `JsonSchema` names its crate, which an application then needn't depend on.
pub use outbox_derive::seaorm_handler as handler;
pub use schemars::{self, JsonSchema};
pub use serde::{Deserialize, Serialize};
