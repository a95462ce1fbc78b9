//! The programs of all releases, compiled and run with the current crates. `build.rs` makes a module of each.

#![allow(dead_code, clippy::all, reason = "the programs are frozen, and not every `main` is called")]

include!(concat!(env!("OUT_DIR"), "/modules.rs"));

/// The events that a program declares.
fn events_of(program: &str) -> Vec<&'static outbox_core::EventDescriptor> {
    let events = outbox_core::registered_events().into_iter();
    events.filter(|event| event.module.split("::").nth(1) == Some(program)).collect()
}
