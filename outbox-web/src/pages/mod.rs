//! The pages that don't change the outbox.

mod backfills_table;
mod dead_groups;
pub(crate) mod doctor;
pub(crate) mod event;
mod event_handlers;
pub(crate) mod events;
mod events_table;
pub(crate) mod find;
mod handlers_table;
pub(crate) mod keys;
mod outages_table;
pub(crate) mod overview;
mod overview_findings;
pub(crate) mod payload;
pub(crate) mod relays;
pub(crate) mod replays;
pub(crate) mod settings;
mod timeline;
pub(crate) mod trends;
