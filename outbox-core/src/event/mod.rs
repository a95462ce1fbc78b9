//! Events: past-tense facts with a name, a version, a payload and an ordering policy.

pub mod sensitive;

mod decode;
mod depth;
mod encode;
mod id;
mod info;
mod key;
mod name;
mod nulls;
mod registry;
mod round_trip;
mod schema;
mod selection;
mod upcast;

pub use decode::{DecodeError, decode_json};
pub use id::MessageId;
pub use key::{aggregate_key, field_key, lane, named_key};
pub use name::{EventName, InvalidEventName};
pub use registry::{EventDescriptor, registered_events};
pub use schema::PayloadSchemas;
pub use upcast::{PayloadReader, Upcast};

pub use upcast::{Chain, JsonUpcast, upcast_json};

pub(crate) use depth::depth;
pub(crate) use encode::encode;
pub(crate) use info::{EventInfo, MISSED_MESSAGES, REWOUND_PARTITION, UNREADABLE_MESSAGE};
#[cfg(feature = "testing")]
pub(crate) use round_trip::round_trip_warning;
pub(crate) use round_trip::stable_json;
pub(crate) use selection::{EventSelection, matches};

use schemars::JsonSchema;
use serde::{Serialize, de::DeserializeOwned};
use std::time::Duration;

/// The largest payload in bytes of JSON: 1 MiB.
///
/// A larger one is rejected when the event is raised or saved. Store large documents elsewhere and put a reference into
/// the event.
pub const MAX_PAYLOAD_BYTES: usize = 1024 * 1024;

/// The deepest nesting of objects and lists in a payload: what `serde_json` can read back.
pub const MAX_PAYLOAD_DEPTH: usize = 127;

/// The longest `aggregate_type`, in bytes.
pub const MAX_AGGREGATE_TYPE_BYTES: usize = 100;

/// The longest `aggregate_id`, in bytes.
pub const MAX_AGGREGATE_ID_BYTES: usize = 255;

/// The longest ordering key as stored (with its `type/` or `field=` prefix), in bytes.
pub const MAX_ORDERING_KEY_BYTES: usize = 400;

/// The longest correlation id, in bytes.
pub const MAX_CORRELATION_ID_BYTES: usize = 200;

/// The longest headers of one message, in bytes of JSON: 64 KiB.
pub const MAX_HEADERS_BYTES: usize = 64 * 1024;

/// A domain event that can be stored in the outbox. Implement it with `#[derive(OutboxEvent)]`.
///
/// The derive also needs `Serialize` and `Deserialize`, which write and read the payload, and `JsonSchema`, which
/// describes it (see [`EventDescriptor::schemas`]).
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not an outbox event",
    label = "not an event",
    note = "an enum with `#[derive(EventSet)]` is only for handlers: use the event inside its variant",
    note = "for a new event, write `#[derive(Serialize, Deserialize, JsonSchema, OutboxEvent)]` with `#[outbox(name = \"context.what-happened\", version = 1)]`"
)]
pub trait OutboxEvent: Payload {
    /// The stored name without the version: `orders.order-placed`.
    const EVENT_TYPE: &'static str;
    /// The version of the payload, from 1.
    const EVENT_VERSION: u16;
    /// Name and version, written `orders.order-placed.v2`.
    const NAME: EventName = EventName::new(Self::EVENT_TYPE, Self::EVENT_VERSION);
    /// Which events are delivered in order with this one.
    const ORDERING: OrderingPolicy;
    /// The Rust name of the field in `ordering = key(field)`, with which each stored key begins.
    const KEY_FIELD: Option<&'static str> = None;
    /// Whether later events of the same key are delivered after this one became a dead letter (`on_dead = proceed`).
    /// Otherwise they wait.
    const PROCEEDS: bool = false;
    /// How long after its due time the event expires (`give_up_after`). An expired event isn't tried again.
    const GIVE_UP_AFTER: Option<Duration> = None;
    /// Former names. Events stored under them are read as this type.
    const ALIASES: &'static [&'static str] = &[];
    /// Whether the version is unreleased, so its payload may still change.
    const IS_DRAFT: bool = false;
    /// Whether the event may be stored although a field is missing when its payload is read back (`accept_lost_fields`).
    const ACCEPTS_LOST_FIELDS: bool = false;

    /// The key of an event declared with `ordering = key(field)`, otherwise `None`.
    fn ordering_key(&self) -> Option<String> {
        None
    }

    /// Whether this type can read a stored payload of `version`.
    fn reads(version: u16) -> bool {
        Self::reader(version).is_some()
    }

    /// Returns the Rust type or conversion that decodes a stored payload of `version`, or `None` if there is none.
    #[doc(hidden)]
    fn reader(version: u16) -> Option<PayloadReader> {
        if version == Self::EVENT_VERSION { PayloadReader::itself::<Self>() } else { None }
    }

    /// Reads a stored payload.
    ///
    /// # Errors
    ///
    /// If this type doesn't [read](Self::reads) the version, the JSON doesn't match the type, or the conversion from an
    /// older version fails. The error never quotes payload values.
    fn decode(version: u16, payload: &str) -> Result<Self, DecodeError>;
}

/// An event with `ordering = none`. `#[derive(OutboxEvent)]` implements it.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is delivered in order, so it can't be scheduled",
    label = "an ordered event",
    note = "later events of its key would have to wait for it; declare `ordering = none`"
)]
pub trait Unordered {}

/// An event with `ordering = none` or `ordering = key(field)`. `#[derive(OutboxEvent)]` implements it.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is ordered by its aggregate, so it can't be appended without one",
    label = "needs an aggregate",
    note = "raise it on the aggregate or with `raising`, use `append_for(tx, &model, event)`, or declare `ordering = none` or `ordering = key(field)`"
)]
pub trait Appendable {}

/// The traits that every payload needs. Implemented for all types that have them.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be stored as the payload of an event",
    label = "needs `Serialize`, `Deserialize` and `JsonSchema`",
    note = "write `#[derive(Serialize, Deserialize, JsonSchema, OutboxEvent)]` (from serde, serde, schemars and outbox_core)",
    note = "an event owns its data: no borrowed fields, and it is Send + Sync"
)]
pub trait Payload: Serialize + DeserializeOwned + JsonSchema + Send + Sync + 'static {}

#[diagnostic::do_not_recommend]
impl<T: Serialize + DeserializeOwned + JsonSchema + Send + Sync + 'static> Payload for T {}

/// Which events are delivered in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum OrderingPolicy {
    /// Events of the same aggregate are delivered in order. The default.
    Aggregate,
    /// No order. The fastest choice, for events that don't depend on each other.
    None,
    /// Events with the same value in the field that `ordering = key(field)` names are delivered in order.
    Key,
}

impl OrderingPolicy {
    /// Whether the policy guarantees any delivery order.
    pub fn is_ordered(self) -> bool {
        self != Self::None
    }
}

/// An event that cannot be stored. Returned when it is raised or saved, before anything is written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EventError {
    /// `Serialize` failed, or the payload cannot be read back.
    #[error(
        "event {event} ({message_id}) cannot be written as JSON: {reason}. Nothing was saved; fix its value or its `Serialize`"
    )]
    Encode {
        /// Name and version of the event.
        event: EventName,
        /// The event's id.
        message_id: MessageId,
        /// Why the payload couldn't be serialised or read back.
        reason: String,
    },
    /// A [sealed](sensitive) value could not be encrypted. It is never stored in plaintext instead.
    #[error("event {event} ({message_id}) has a value that cannot be encrypted: {reason}. Nothing was saved")]
    Seal {
        /// Name and version of the event.
        event: EventName,
        /// The event's id.
        message_id: MessageId,
        /// Why the encryption failed, and how to fix it.
        reason: String,
    },
    /// The payload is over 1 MiB.
    #[error(
        "the payload of event {event} ({message_id}) has {bytes} bytes, the limit is {limit}. Nothing was saved; store the large part elsewhere and put a reference into the event"
    )]
    PayloadTooLarge {
        /// Name and version of the event.
        event: EventName,
        /// The event's id.
        message_id: MessageId,
        /// The size of the payload in bytes of JSON.
        bytes: usize,
        /// The maximum size in bytes.
        limit: usize,
    },
    /// A metadata field of the event, such as the aggregate id, is too long for its database column.
    #[error(
        "the {field} of event {event} ({message_id}) has {bytes} bytes, the limit is {limit}. Nothing was saved; shorten it"
    )]
    TooLong {
        /// Name and version of the event.
        event: EventName,
        /// The event's id.
        message_id: MessageId,
        /// The name of the invalid field, such as `aggregate id`.
        field: &'static str,
        /// The size of the value in bytes.
        bytes: usize,
        /// The maximum size in bytes.
        limit: usize,
    },
    /// A text contains NUL, which not every database can store.
    #[error(
        "the {field} of event {event} ({message_id}) contains a NUL character, which not every database can store. Nothing was saved; remove it"
    )]
    Nul {
        /// Name and version of the event.
        event: EventName,
        /// The event's id.
        message_id: MessageId,
        /// The name of the invalid field, such as `aggregate id`.
        field: &'static str,
    },
    /// The application has set a header that decides which handlers get the event.
    #[error(
        "event {event} ({message_id}) has the header {header}, which only a backfill may set. Nothing was saved; remove or rename the header"
    )]
    ReservedHeader {
        /// Name and version of the event.
        event: EventName,
        /// The event's id.
        message_id: MessageId,
        /// The name of the header.
        header: &'static str,
    },
    /// An event with `ordering = aggregate` was appended without an aggregate.
    #[error(
        "event {event} ({message_id}) is ordered by its aggregate, but it was appended without one. Nothing was saved; add one with `with_aggregate`, or declare `ordering = none`"
    )]
    NeedsAggregate {
        /// Name and version of the event.
        event: EventName,
        /// The event's id.
        message_id: MessageId,
    },
    /// A scheduled event has an ordering key.
    #[error(
        "event {event} ({message_id}) has an ordering key, so it can't be scheduled: later events of the key would have to wait for it. Nothing was saved; schedule it without a key"
    )]
    ScheduledInOrder {
        /// Name and version of the event.
        event: EventName,
        /// The event's id.
        message_id: MessageId,
    },
}
