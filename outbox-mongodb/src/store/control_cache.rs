//! Caches the large fields of `outbox_control` between polls.
//!
//! The registry and the announcements grow with the number of handlers. Each change of them increases a counter of the registry's
//! document, so a poll reads only the small fields while those counters stay the same.

use super::control::{self, PROGRAM, RELAY};
use crate::{
    db::{Db, Name, Result, Time},
    setup::REGISTRY_ID,
};
use mongodb::bson::{Document, doc};
use outbox_core::spi::Control;
use parking_lot::Mutex;
use std::sync::Arc;

/// The fields that a poll leaves out. Some registries have a field `fence`, which nothing reads.
const LARGE_FIELDS: [&str; 5] = ["handlers", "publications", "proceed", "queues", "fence"];
const COUNTERS: [&str; 2] = ["version", "writes"];

/// A cache of the `outbox_control` documents from the last successful full read.
#[derive(Default)]
pub(super) struct ControlCache(Mutex<Option<Arc<[Document]>>>);

impl ControlCache {
    /// Reads the metadata that relays share, like [`control::read`], but takes large fields such as handler lists from
    /// the cache if they are unchanged.
    pub(super) async fn read(&self, db: &Db, now: Time) -> Result<Control> {
        let cache = || self.0.lock();
        let cached = cache().clone();
        if let Some(cached) = cached
            && let Some(entries) = complete(read_small_fields(db).await?, &cached)
        {
            return control::parse(&entries, now);
        }
        let entries = control::read_entries(db).await?;
        let control = control::parse(&entries, now)?;
        *cache() = Some(entries.into());
        Ok(control)
    }
}

async fn read_small_fields(db: &Db) -> Result<Vec<Document>> {
    let mut wanted = control::polled_kinds();
    wanted.push(doc! { "_id": REGISTRY_ID });
    let entries = db.query(Name::Control, doc! { "$or": wanted }).sort(doc! { "_id": 1 });
    entries.then(doc! { "$unset": LARGE_FIELDS.to_vec() }).all().await
}

/// Fills in the large fields of `entries`, such as handler lists, from the `cached` documents. Returns `None` if the
/// cached fields may be stale.
fn complete(mut entries: Vec<Document>, cached: &[Document]) -> Option<Vec<Document>> {
    let mut has_registry = false;
    for entry in &mut entries {
        let kind = entry.get_str("_id").ok()?.split(':').next()?;
        if ![REGISTRY_ID, RELAY, PROGRAM].contains(&kind) {
            continue;
        }
        has_registry |= kind == REGISTRY_ID;
        let known = cached.iter().find(|known| known.get("_id") == entry.get("_id"))?;
        if COUNTERS.iter().any(|counter| known.get(counter) != entry.get(counter)) {
            return None;
        }
        entry.extend(
            LARGE_FIELDS.into_iter().filter_map(|field| Some((field.to_owned(), known.get(field)?.clone()))),
        );
    }
    has_registry.then_some(entries)
}
