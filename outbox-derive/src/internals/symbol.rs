//! The names of attributes and of their settings.

use std::fmt;

use syn::Path;

/// A name in an attribute, comparable with a path that the user wrote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Symbol(pub(crate) &'static str);

// Attributes of this crate.
pub(crate) const AGGREGATE: Symbol = Symbol("aggregate");
pub(crate) const HANDLER: Symbol = Symbol("handler");
pub(crate) const ON_SAVE: Symbol = Symbol("on_save");
pub(crate) const OUTBOX: Symbol = Symbol("outbox");

// Attributes of other derives, which are only read.
pub(crate) const SCHEMARS: Symbol = Symbol("schemars");
pub(crate) const SERDE: Symbol = Symbol("serde");

// Settings and their values.
pub(crate) const ACCEPT_LOST_FIELDS: Symbol = Symbol("accept_lost_fields");
pub(crate) const ALIAS: Symbol = Symbol("alias");
pub(crate) const BATCH: Symbol = Symbol("batch");
pub(crate) const CRATE: Symbol = Symbol("crate");
pub(crate) const DESERIALIZE_WITH: Symbol = Symbol("deserialize_with");
pub(crate) const DRAFT: Symbol = Symbol("draft");
pub(crate) const ENTITY: Symbol = Symbol("entity");
pub(crate) const EVENTS: Symbol = Symbol("events");
pub(crate) const GIVE_UP_AFTER: Symbol = Symbol("give_up_after");
pub(crate) const HEADERS: Symbol = Symbol("headers");
pub(crate) const ID: Symbol = Symbol("id");
pub(crate) const INDEPENDENT: Symbol = Symbol("independent");
pub(crate) const MAX_RUNNING: Symbol = Symbol("max_running");
pub(crate) const NAME: Symbol = Symbol("name");
pub(crate) const NUMBERED: Symbol = Symbol("numbered");
pub(crate) const ON_DEAD: Symbol = Symbol("on_dead");
pub(crate) const ORDERING: Symbol = Symbol("ordering");
pub(crate) const RATE: Symbol = Symbol("rate");
pub(crate) const ROOT: Symbol = Symbol("root");
pub(crate) const SCHEMA_WITH: Symbol = Symbol("schema_with");
pub(crate) const SENSITIVE: Symbol = Symbol("sensitive");
pub(crate) const SERIALIZE_WITH: Symbol = Symbol("serialize_with");
pub(crate) const SKIP_DESERIALIZING: Symbol = Symbol("skip_deserializing");
pub(crate) const SKIP_SERIALIZING: Symbol = Symbol("skip_serializing");
pub(crate) const TABLES: Symbol = Symbol("tables");
pub(crate) const TIMEOUT: Symbol = Symbol("timeout");
pub(crate) const UNIQUE_ID: Symbol = Symbol("unique_id");
pub(crate) const UPCAST_FROM: Symbol = Symbol("upcast_from");
pub(crate) const UPCAST_JSON: Symbol = Symbol("upcast_json");
pub(crate) const VERSION: Symbol = Symbol("version");
pub(crate) const WITH: Symbol = Symbol("with");

impl PartialEq<Symbol> for Path {
    fn eq(&self, symbol: &Symbol) -> bool {
        self.is_ident(symbol.0)
    }
}

impl fmt::Display for Symbol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}
