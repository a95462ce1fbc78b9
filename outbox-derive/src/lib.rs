//! The macros of `outbox-core` and `outbox-seaorm`.
//!
//! Use them through those crates. The generated code refers to their hidden modules and works only with the exact
//! version that depends on this crate. The documentation is on the re-exports, where its links and examples work.
//!
//! # Layout
//!
//! Each larger macro has a folder with the same steps: `attr` parses the attributes, `check` applies the rules that involve
//! several settings, and `expand` generates the code and can't fail. After a mistake, the macro still generates enough
//! code to avoid follow-up errors, so users see only their actual mistakes.
//!
//! Input can come from a `macro_rules!`, so match on a type only through `internals::types`. Generated names that can
//! hide the user's names begin with `__`.
//!
//! Three macros exist once for each crate that exports them, because the generated code must name a crate that the user depends on:
//! `outbox_core`, `outbox_seaorm` or `outbox_mongodb`.

use proc_macro::TokenStream;
use syn::{DeriveInput, parse_macro_input, parse_quote};

mod aggregate;
mod event;
mod event_set;
mod handler;
mod internals;
mod on_save;
#[cfg(test)]
mod tests;

/// Implements `OutboxEvent`; documented in `outbox-core`.
#[proc_macro_derive(OutboxEvent, attributes(outbox))]
pub fn derive_outbox_event(input: TokenStream) -> TokenStream {
    event::derive(&parse_macro_input!(input as DeriveInput), parse_quote!(::outbox_core)).into()
}

/// `OutboxEvent` for users of `outbox-seaorm`.
#[proc_macro_derive(SeaOrmOutboxEvent, attributes(outbox))]
pub fn derive_seaorm_outbox_event(input: TokenStream) -> TokenStream {
    event::derive(&parse_macro_input!(input as DeriveInput), parse_quote!(::outbox_seaorm)).into()
}

/// Registers an async function as a handler; documented in `outbox-core`.
#[proc_macro_attribute]
pub fn handler(arguments: TokenStream, item: TokenStream) -> TokenStream {
    handler::attribute(&arguments.into(), &item.into(), &parse_quote!(::outbox_core)).into()
}

/// `handler` for users of `outbox-seaorm`.
#[proc_macro_attribute]
pub fn seaorm_handler(arguments: TokenStream, item: TokenStream) -> TokenStream {
    handler::attribute(&arguments.into(), &item.into(), &parse_quote!(::outbox_seaorm)).into()
}

/// Implements `Aggregate`; documented in `outbox-seaorm`.
#[proc_macro_derive(Aggregate, attributes(aggregate))]
pub fn derive_aggregate(input: TokenStream) -> TokenStream {
    aggregate::derive(&parse_macro_input!(input as DeriveInput)).into()
}

/// Implements `EventSet`; documented in `outbox-core`.
#[proc_macro_derive(EventSet, attributes(outbox))]
pub fn derive_event_set(input: TokenStream) -> TokenStream {
    event_set::derive(&parse_macro_input!(input as DeriveInput), parse_quote!(::outbox_core)).into()
}

/// `EventSet` for users of `outbox-seaorm`.
#[proc_macro_derive(SeaOrmEventSet, attributes(outbox))]
pub fn derive_seaorm_event_set(input: TokenStream) -> TokenStream {
    event_set::derive(&parse_macro_input!(input as DeriveInput), parse_quote!(::outbox_seaorm)).into()
}

/// Raises events on each save of an entity; documented in `outbox-seaorm`.
#[proc_macro_attribute]
pub fn on_save(arguments: TokenStream, item: TokenStream) -> TokenStream {
    on_save::attribute(arguments.into(), &item.into()).into()
}

/// `OutboxEvent` for users of `outbox-mongodb`.
#[proc_macro_derive(MongoOutboxEvent, attributes(outbox))]
pub fn derive_mongo_outbox_event(input: TokenStream) -> TokenStream {
    event::derive(&parse_macro_input!(input as DeriveInput), parse_quote!(::outbox_mongodb)).into()
}

/// `handler` for users of `outbox-mongodb`.
#[proc_macro_attribute]
pub fn mongo_handler(arguments: TokenStream, item: TokenStream) -> TokenStream {
    handler::attribute(&arguments.into(), &item.into(), &parse_quote!(::outbox_mongodb)).into()
}

/// `EventSet` for users of `outbox-mongodb`.
#[proc_macro_derive(MongoEventSet, attributes(outbox))]
pub fn derive_mongo_event_set(input: TokenStream) -> TokenStream {
    event_set::derive(&parse_macro_input!(input as DeriveInput), parse_quote!(::outbox_mongodb)).into()
}
