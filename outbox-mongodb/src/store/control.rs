//! Pauses, announcements, catch-ups and permits: the documents of `outbox_control`. Values of the core are stored as JSON texts.

use crate::{
    db::{Db, Name, Result, Time, Update},
    rows::{Reader, date},
    setup::{REGISTRY_ID, not_migrated},
};
use mongodb::bson::{Bson, Document, doc};
use outbox_core::{
    StoreError, StoreErrorKind,
    operate::{LiveRelay, Pause, PauseEntry},
    spi::{Announcement, Control, PermitRequest, Permits, catch_up::Job, store_rules::after},
};
use serde::{Serialize, de::DeserializeOwned};
use std::collections::BTreeSet;

// The kinds of documents. An id is a kind, a colon and a name.
pub(super) const RELAY: &str = "relay";
pub(super) const PROGRAM: &str = "program";
pub(super) const PAUSE: &str = "pause";
pub(super) const CATCH_UP: &str = "catch-up";
const PERMIT: &str = "permit";

pub(super) fn id(kind: &str, name: &str) -> String {
    format!("{kind}:{name}")
}

/// Returns a filter for the control documents of one kind. The id range ends at `;`, which follows `:` in
/// ASCII.
pub(super) fn of_kind(kind: &str) -> Document {
    doc! { "_id": { "$gte": id(kind, ""), "$lt": format!("{kind};") } }
}

pub(super) fn to_json(value: &impl Serialize) -> String {
    serde_json::json!(value).to_string()
}

/// Parses the JSON text in a field, or returns the default value if the field is missing.
fn from_json<T: DeserializeOwned + Default>(entry: &Reader<'_>, field: &'static str) -> Result<T> {
    entry.text(field).map_or_else(|| Ok(T::default()), |json| serde_json::from_str(&json)).map_err(|error| {
        let text = format!(
            "cannot read `{field}` of the entry {:?} of the outbox",
            entry.text("_id").unwrap_or_default()
        );
        StoreError::new(StoreErrorKind::UnreadableRow, text).with_source(error)
    })
}

/// Returns filters for the metadata documents that relays poll, such as pauses and relay heartbeats. The document of
/// registered handlers isn't included.
pub(super) fn polled_kinds() -> Vec<Document> {
    [RELAY, PROGRAM, PAUSE, CATCH_UP].map(of_kind).to_vec()
}

/// Reads the metadata that relays share, such as pauses, live relays and registered handlers. [`Control::completed`]
/// adds the values that are derived from it.
pub(super) async fn read(db: &Db, now: Time) -> Result<Control> {
    parse(&read_entries(db).await?, now)
}

/// Reads the metadata documents that relays poll. The document of registered handlers is read first, so that its
/// version counter is never newer than the other documents.
pub(super) async fn read_entries(db: &Db) -> Result<Vec<Document>> {
    let mut entries = vec![db.by_id(Name::Control, REGISTRY_ID).await?.ok_or_else(|| not_migrated(db))?];
    entries
        .extend(db.query(Name::Control, doc! { "$or": polled_kinds() }).sort(doc! { "_id": 1 }).all().await?);
    Ok(entries)
}

pub(super) fn parse(entries: &[Document], now: Time) -> Result<Control> {
    let mut control = Control::default();
    control.at = now;
    entries.iter().try_for_each(|entry| add(&mut control, &Reader::new(entry)))?;
    control.pauses.sort_by(|a, b| a.pause.cmp(&b.pause));
    Ok(control)
}

fn add(control: &mut Control, entry: &Reader<'_>) -> Result<()> {
    let id = entry.text("_id").unwrap_or_default();
    let at = entry.time("at").unwrap_or_default();
    match id.split_once(':') {
        None if id == REGISTRY_ID => {
            control.version = entry.number::<i64>("version").unwrap_or_default().to_string();
            control.registry = from_json(entry, "handlers")?;
            control.queues = from_json(entry, "queues")?;
        }
        Some((RELAY, name)) if entry.time("until") > Some(control.at) => {
            control.schedules.insert(name.to_owned(), from_json(entry, "schedules")?);
            control.relays.push(LiveRelay {
                name: name.to_owned(),
                program: entry.text("program").unwrap_or_default(),
                handlers: from_json(entry, "handlers")?,
                publications: from_json(entry, "publications")?,
                proceed: from_json(entry, "proceed")?,
            });
        }
        Some((PROGRAM, name)) => {
            control.programs.insert(name.to_owned(), from_json(entry, "handlers")?);
        }
        Some((PAUSE, name)) => {
            let by = entry.text("by").unwrap_or_default();
            let reason = entry.text("reason");
            control.pauses.extend(pause_of(name).map(|pause| PauseEntry { pause, by, reason, since: at }));
        }
        Some((CATCH_UP, _)) => {
            let mut job: Job = from_json(entry, "job")?;
            job.stored_at = at;
            control.catch_ups.push(job);
        }
        _ => {}
    }
    Ok(())
}

async fn registry_field(db: &Db, field: &str) -> Result<Document> {
    let query = db.query(Name::Control, doc! { "_id": REGISTRY_ID }).then(doc! { "$project": { field: 1 } });
    query.all().await?.pop().ok_or_else(|| not_migrated(db))
}

/// Reads the version counter that increases when a relay registers, or the stored handler subscriptions change.
pub(super) async fn version(db: &Db) -> Result<String> {
    let entry = registry_field(db, "version").await?;
    Ok(Reader::new(&entry).number::<i64>("version").unwrap_or_default().to_string())
}

/// Returns the ids of the handlers that have their own queue, in which copies of events can wait for them.
pub(super) async fn queues(db: &Db) -> Result<BTreeSet<String>> {
    let entry = registry_field(db, "queues").await?;
    from_json(&Reader::new(&entry), "queues")
}

pub(super) async fn announce(db: &Db, announcement: &Announcement<'_>) -> Result<()> {
    let Announcement { relay, program, handlers, publications, proceed, schedules, lasts, is_new } =
        *announcement;
    let now = db.clock().await?;
    let own = || {
        let fields = doc! {
            "program": program, "handlers": to_json(handlers), "publications": to_json(&publications),
            "proceed": to_json(&proceed), "schedules": to_json(&schedules), "until": date(after(now, lasts)),
        };
        Update::upsert(id(RELAY, relay), doc! { "$set": fields })
    };
    if !is_new {
        let heartbeat = Update::one(
            doc! { "_id": id(RELAY, relay) },
            doc! { "$set": { "until": date(after(now, lasts)) } },
        );
        if db.update(Name::Control, vec![heartbeat]).await? == 0 {
            db.update(Name::Control, vec![own()]).await?;
        }
        return Ok(());
    }
    let write = |tx: Db| {
        let mut updates =
            vec![Update::one(doc! { "_id": REGISTRY_ID }, doc! { "$inc": { "version": 1 } }), own()];
        let remembered =
            Update::upsert(id(PROGRAM, program), doc! { "$set": { "handlers": to_json(handlers) } });
        updates.extend((!program.is_empty()).then_some(remembered));
        async move { tx.update(Name::Control, updates).await }
    };
    db.transaction(write).await?;
    // Relays that were killed leave their announcements behind.
    let mut expired = of_kind(RELAY);
    expired.insert("until", doc! { "$lte": date(now) });
    db.delete(Name::Control, db.query(Name::Control, expired.clone()).ids().await?, expired).await.map(drop)
}

/// Deletes a control document, and returns whether it existed.
pub(super) async fn remove(db: &Db, kind: &str, name: &str) -> Result<bool> {
    Ok(db.delete(Name::Control, vec![Bson::from(id(kind, name))], doc! {}).await? > 0)
}

/// Encodes a pause as JSON, for the id of its document. A header's name and value are separate strings,
/// because the name can contain `=`.
pub(super) fn pause_name(pause: &Pause) -> String {
    to_json(&(pause.kind(), pause.name(), pause.header()))
}

fn pause_of(stored: &str) -> Option<Pause> {
    let (kind, name, header): (String, String, _) = serde_json::from_str(stored).ok()?;
    Option::map(header, Pause::Header).or_else(|| Pause::from_parts(&kind, &name))
}

/// Takes permits from a handler's shared rate limit. The time of the last permit is updated by
/// compare-and-swap, which is retried if another relay changed it.
pub(super) async fn take_permits(db: &Db, request: &PermitRequest<'_>) -> Result<Permits> {
    let id = id(PERMIT, request.handler);
    loop {
        let stored = db.by_id(Name::Control, &id).await?;
        let last =
            stored.as_ref().map(|stored| Reader::new(stored).number::<i64>("last").unwrap_or_default());
        let (permits, taken_until) = request.answer(last.unwrap_or_default(), db.clock().await?);
        if permits.taken == 0 {
            return Ok(permits);
        }
        let mut updates = Vec::from_iter(
            last.is_none().then(|| Update::upsert(&id, doc! { "$setOnInsert": { "last": 0_i64 } })),
        );
        updates.push(Update::one(
            doc! { "_id": &id, "last": last.unwrap_or_default() },
            doc! { "$set": { "last": taken_until } },
        ));
        if updates.len() as u64 == db.update(Name::Control, updates).await? {
            return Ok(permits);
        }
    }
}
