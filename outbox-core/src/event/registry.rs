//! The registry of all event types in this binary.

use super::{EventInfo, EventName, OrderingPolicy, OutboxEvent, PayloadReader, PayloadSchemas};
use std::any::{TypeId, type_name};

/// Describes an event type at run time.
#[derive(Clone, Copy, Debug)]
pub struct EventDescriptor {
    /// The stored name without the version.
    pub event_type: &'static str,
    /// The version of the payload.
    pub event_version: u16,
    /// Which events are delivered in order with this one.
    pub ordering: OrderingPolicy,
    /// The Rust name of the field in `ordering = key(field)`.
    pub key_field: Option<&'static str>,
    /// Former names. Events stored under them are read as this type.
    pub aliases: &'static [&'static str],
    /// Whether the version is unreleased, so its payload may still change.
    pub is_draft: bool,
    /// The module that declares the event type. It is used in error messages, and never stored.
    pub module: &'static str,
    /// The source file of the declaration.
    pub file: &'static str,
    /// The line number of the declaration.
    pub line: u32,
    pub(crate) info: EventInfo,
    reader: fn(u16) -> Option<PayloadReader>,
    schemas: fn() -> PayloadSchemas,
    type_id: fn() -> TypeId,
    rust_type: fn() -> &'static str,
}

impl EventDescriptor {
    /// The descriptor of `E`, declared at this location.
    pub const fn new<E: OutboxEvent>(module: &'static str, file: &'static str, line: u32) -> Self {
        Self {
            event_type: E::EVENT_TYPE,
            event_version: E::EVENT_VERSION,
            ordering: E::ORDERING,
            key_field: E::KEY_FIELD,
            aliases: E::ALIASES,
            is_draft: E::IS_DRAFT,
            module,
            file,
            line,
            info: EventInfo::of::<E>(),
            reader: E::reader,
            schemas: PayloadSchemas::of::<E>,
            type_id: TypeId::of::<E>,
            rust_type: type_name::<E>,
        }
    }

    /// Name and version of the event.
    pub fn event_name(&self) -> EventName {
        EventName::new(self.event_type, self.event_version)
    }

    /// The JSON Schemas of the payload.
    pub fn schemas(&self) -> PayloadSchemas {
        (self.schemas)()
    }

    /// The name of the Rust type. For messages, never stored: it changes when the type is renamed.
    pub fn rust_type(&self) -> &'static str {
        (self.rust_type)()
    }

    /// Whether this type can read a stored payload of `version`.
    pub fn reads(&self, version: u16) -> bool {
        self.reader(version).is_some()
    }

    /// Returns the Rust type or conversion that decodes a stored payload of `version`, or `None` if there is none.
    pub fn reader(&self, version: u16) -> Option<PayloadReader> {
        (self.reader)(version)
    }

    /// Whether `reader` deserialises payloads directly as this event's Rust type.
    pub fn is_reader(&self, reader: PayloadReader) -> bool {
        reader == PayloadReader::Type((self.type_id)())
    }

    /// Returns the event's current name, followed by its former names.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        std::iter::once(self.event_type).chain(self.aliases.iter().copied())
    }

    /// Returns the name of the event's Rust type and its source location, for error messages.
    pub fn declared_at(&self) -> String {
        format!("{} ({}:{})", self.rust_type(), self.file, self.line)
    }

    /// Whether both describe the same Rust type.
    pub fn is_same_type(&self, other: &Self) -> bool {
        (self.type_id)() == (other.type_id)()
    }
}

inventory::collect!(EventDescriptor);

/// All event types that are linked into this binary, sorted by name, version and location.
///
/// A crate that is in `Cargo.toml` but never used in the code isn't linked. Add `use that_crate as _;` to link it.
pub fn registered_events() -> Vec<&'static EventDescriptor> {
    let mut events: Vec<_> = inventory::iter::<EventDescriptor>.into_iter().collect();
    events.sort_by_key(|event| (event.event_type, event.event_version, event.file, event.line));
    events
}
