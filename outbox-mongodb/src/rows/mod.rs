//! The rows of the outbox and of the deliveries, as documents.
//!
//! The rules for a row are the pure functions of `outbox_core::spi::store_rules`. The store reads a row, applies one of them, and
//! writes the fields that have changed. Ids are the stored ones: those of deliveries are positive too.

mod document;
mod insert;
mod read;
mod values;

pub(crate) use document::{Stored, dispatched, progress_entry, queue_of, queued_event, queues_of, touched};
pub(crate) use insert::{insert, insert_events, lock};
pub(crate) use read::{
    Fields, by_ids, copies_of, first_of_keys, first_replays, first_rows, live_queues, of_messages, read,
    unresolved,
};
pub(crate) use values::{Reader, binary, date, ids};
