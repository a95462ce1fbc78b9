//! The interfaces that scripts, dashboards, lock files and projects depend on.

mod dependencies;
mod lock;
#[path = "../../releases/service/locked_events.rs"]
mod locked_events;
mod probe;
mod surface;
