//! The first argument of a handler: one event, or an enum of events.

use crate::event::{DecodeError, EventInfo, OutboxEvent};
use std::fmt;

/// The events that one handler gets: an enum with `#[derive(EventSet)]`, or a single event.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not an outbox event",
    label = "not an event",
    note = "for an enum whose variants hold events, write `#[derive(EventSet)]`",
    note = "for a new event, write `#[derive(Serialize, Deserialize, JsonSchema, OutboxEvent)]` with `#[outbox(name = \"context.what-happened\", version = 1)]`"
)]
pub trait EventSet: Sized + Send + 'static {
    #[doc(hidden)]
    fn variants() -> Vec<SetVariant<Self>>;
}

#[diagnostic::do_not_recommend]
impl<E: OutboxEvent> EventSet for E {
    fn variants() -> Vec<SetVariant<Self>> {
        vec![SetVariant::of::<E>(|event| event)]
    }
}

type Decode<S> = dyn Fn(u16, &str) -> Result<S, DecodeError> + Send + Sync;

/// One event of a set.
pub struct SetVariant<S> {
    pub(crate) event: EventInfo,
    /// Reads a payload of this version.
    pub(crate) decode: Box<Decode<S>>,
}

impl<S: 'static> SetVariant<S> {
    /// The event, and the variant that holds it.
    pub fn of<E: OutboxEvent>(variant: fn(E) -> S) -> Self {
        let decode = Box::new(move |version, payload: &str| E::decode(version, payload).map(variant));
        Self { event: EventInfo::of::<E>(), decode }
    }
}

impl<S> fmt::Debug for SetVariant<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SetVariant").field(&self.event.event_type).finish()
    }
}
