//! Creates the collections, and checks them and the server.

mod counters;
mod majority;
mod placement;

pub(crate) use counters::{counter_field, counters_behind};
pub(crate) use majority::{RESTORE_MAJORITY, missing_majority};
pub(crate) use placement::Placement;

use crate::db::{
    DUPLICATE_KEY, Db, NAMESPACE_EXISTS, NAMESPACE_NOT_FOUND, Name, Result, Update, code_of, number,
};
use mongodb::bson::{Bson, Document, doc};
use outbox_core::{
    StoreError, StoreErrorKind,
    spi::{command_line, delivery::Table, log},
};
use std::time::Duration;

/// The format of the collections that this version reads and writes.
pub(crate) const FORMAT: i64 = 1;

/// The id of the `outbox_control` document that holds the format version and the id counter of each table.
pub(crate) const FORMAT_ID: &str = "format";

/// The id of the `outbox_control` document that holds the registry, related routing state, and a version counter.
pub(crate) const REGISTRY_ID: &str = "registry";

/// The wire version of MongoDB 7.0, the oldest supported server.
const MIN_WIRE_VERSION: i64 = 21;

/// How long the TTL index keeps a lease's renewal document after the lease has expired.
const RENEWAL_TTL_SECONDS: i32 = 3_600;

const CREATE_TIMEOUT: Duration = Duration::from_secs(25);

/// The names of the indexes.
pub(crate) mod index {
    pub(crate) const ID: &str = "_id_";
    /// The index that claims scan: unfinished rows by event type (`queue`) and by the time of their turn (`turn_at`).
    pub(crate) const QUEUE: &str = "queue";
    /// The index of unfinished rows by their ordering key, without replays.
    pub(crate) const KEY: &str = "key";
    /// The index of rows that are postponed behind an earlier row of their ordering key.
    pub(crate) const BEHIND: &str = "behind";
    pub(crate) const MESSAGE: &str = "message";
    /// The index of unresolved dead letters by their ordering key.
    pub(crate) const DEAD: &str = "dead";
    pub(crate) const FAILING: &str = "failing";
    pub(crate) const FINISHED: &str = "finished";
    pub(crate) const RESOLVED: &str = "resolved";
    /// The optional index of events by the id of their aggregate.
    pub(crate) const AGGREGATE: &str = "aggregate";
    /// The index of failed attempts by row id.
    pub(crate) const ROW: &str = "row";
    /// The index on the timestamp by which a collection is purged.
    pub(crate) const TIME: &str = "time";
}

fn collections() -> Vec<(Name, Vec<Document>)> {
    let plain = |name: &str, key: Document| doc! { "name": name, "key": key };
    let mut collections = vec![
        (Name::Control, Vec::new()),
        (Name::Keys, vec![plain(index::TIME, doc! { "locked_at": 1 })]),
        (
            Name::Leases,
            vec![
                doc! { "name": index::TIME, "key": { "until": 1 }, "expireAfterSeconds": RENEWAL_TTL_SECONDS },
            ],
        ),
        (
            Name::Effects,
            vec![
                plain(index::MESSAGE, doc! { "message_id": 1 }),
                plain(index::TIME, doc! { "started_at": 1 }),
            ],
        ),
        (Name::Inbox, vec![plain(index::TIME, doc! { "received_at": 1 })]),
    ];
    for table in Table::ALL {
        let of_attempts =
            vec![plain(index::ROW, doc! { "row": 1 }), plain(index::TIME, doc! { "failed_at": 1 })];
        collections
            .extend([(Name::Rows(table), indexes_of_rows(table)), (Name::Attempts(table), of_attempts)]);
    }
    collections
}

fn indexes_of_rows(table: Table) -> Vec<Document> {
    let partial = |name: &str, key: Document, fields: &[&str]| {
        let filter: Document =
            fields.iter().map(|field| ((*field).to_owned(), doc! { "$exists": true }.into())).collect();
        doc! { "name": name, "key": key, "partialFilterExpression": filter }
    };
    let message = match table {
        Table::Outbox => doc! { "message_id": 1, "replay": 1 },
        Table::Deliveries => doc! { "message_id": 1, "event_type": 1, "replay": 1 },
    };
    vec![
        partial(index::QUEUE, doc! { "queue": 1, "turn_at": 1, "_id": 1 }, &["queue"]),
        partial(index::KEY, doc! { "live_key": 1, "_id": 1 }, &["live_key"]),
        partial(index::BEHIND, doc! { "live_key": 1 }, &["behind"]),
        partial(index::DEAD, doc! { "ordering_key": 1, "_id": 1 }, &["unresolved"]),
        partial(index::FAILING, doc! { "failing_since": 1 }, &["failing_since", "queue"]),
        partial(index::FINISHED, doc! { "finished_at": 1 }, &["finished_at"]),
        partial(index::RESOLVED, doc! { "resolved_at": 1 }, &["resolved_at"]),
        doc! { "name": index::MESSAGE, "key": message, "unique": true },
    ]
}

/// Creates missing collections and indexes, and repairs the id counters. The format document is written last,
/// so that nothing uses incomplete collections.
pub(crate) async fn migrate(db: &Db) -> Result<()> {
    if is_migrated(db).await? {
        return Ok(());
    }
    for (name, indexes) in collections() {
        let created = db.write(CREATE_TIMEOUT, doc! { "create": db.name(name) }).await;
        created
            .or_else(|error| if code_of(&error) == Some(NAMESPACE_EXISTS) { Ok(0) } else { Err(error) })?;
        if !indexes.is_empty() {
            db.write(CREATE_TIMEOUT, doc! { "createIndexes": db.name(name), "indexes": indexes }).await?;
        }
    }
    let registry = Update::upsert(REGISTRY_ID, doc! { "$setOnInsert": { "version": 0_i64 } });
    let mut counters = Document::new();
    for behind in counters_behind(db).await? {
        log!(
            warn,
            "{behind}; repairing the counter, but such a backup can also lack events and effects of handlers"
        );
        counters.insert(counter_field(behind.table), behind.highest_id);
    }
    let format = Update::upsert(FORMAT_ID, doc! { "$setOnInsert": { "format": FORMAT }, "$max": counters });
    db.update(Name::Control, vec![registry, format]).await.map(drop)
}

pub(crate) async fn is_migrated(db: &Db) -> Result<bool> {
    check_server(db).await?;
    Ok(has_format(db).await? && missing_index(db).await?.is_none() && counters_behind(db).await?.is_empty())
}

pub(crate) async fn check(db: &Db) -> Result<()> {
    check_server(db).await?;
    has_format(db).await?.ok_or_else(|| not_migrated(db))?;
    missing_index(db).await?.map_or(Ok(()), |index| {
        Err(setup_error(format!(
            "the index {index} is missing; call `MongoStore::migrate`, or run `outbox migrate up`"
        )))
    })
}

pub(crate) async fn check_counters(db: &Db) -> Result<()> {
    let Some(behind) = counters_behind(db).await?.pop() else { return Ok(()) };
    let command = command_line(None, db.prefix(), "migrate up");
    Err(setup_error(format!("{behind}; call `MongoStore::migrate`, or run `{command}`")))
}

/// Replaces an error caused by an unsupported server or a stale id counter with an error that names the
/// remedy. Other errors are returned unchanged.
pub(crate) async fn explain_setup_error(db: &Db, error: StoreError) -> StoreError {
    let checked = match error.kind() {
        StoreErrorKind::Other => check_server(db).await,
        _ if code_of(&error) == Some(DUPLICATE_KEY) => check_counters(&db.outside()).await,
        _ => Ok(()),
    };
    checked.err().filter(|refusal| refusal.kind() == StoreErrorKind::Setup).unwrap_or(error)
}

pub(crate) fn not_migrated(db: &Db) -> StoreError {
    setup_error(format!(
        "the database {} has no collection {} of an outbox; call `MongoStore::migrate`, or run `outbox migrate up`",
        db.database().name(),
        db.name(Name::Control)
    ))
}

pub(crate) async fn check_server(db: &Db) -> Result<()> {
    let hello = db.hello().await?;
    let problem = if hello.contains_key("isreplicaset") {
        "this MongoDB isn't a member of a replica set yet; run `rs.initiate()` on it once, or add it to its set"
    } else if !hello.contains_key("setName") && !db.is_sharded().await? {
        "this MongoDB is a standalone server, which has no transactions; start it with `--replSet rs0` and run \
         `rs.initiate()` once. One member is enough"
    } else if hello.get("maxWireVersion").and_then(number) < Some(MIN_WIRE_VERSION) {
        "this MongoDB is too old for the outbox; upgrade it to 7.0 or newer"
    } else {
        return Ok(());
    };
    Err(setup_error(problem.to_owned()))
}

/// Returns whether the outbox's collections were created. Fails if they have an unsupported format, or
/// weren't created by this library.
async fn has_format(db: &Db) -> Result<bool> {
    let Some(stored) = db.by_id(Name::Control, FORMAT_ID).await? else {
        return refuse_foreign_collections(db).await.map(|()| false);
    };
    match stored.get("format") {
        Some(format) if number(format) == Some(FORMAT) => Ok(true),
        other => Err(setup_error(format!(
            "the collections of the outbox in {} have the format {}, and this version knows only {FORMAT}; upgrade this program",
            db.database().name(),
            other.unwrap_or(&Bson::Null)
        ))),
    }
}

/// Fails if a collection has one of the outbox's names but wasn't created by a migration.
///
/// An interrupted or concurrent migration has created `outbox_control` first, and a collection gets its indexes before any document.
async fn refuse_foreign_collections(db: &Db) -> Result<()> {
    let database = db.database().clone();
    let names: Vec<_> = collections().into_iter().map(|(name, _)| db.name(name)).collect();
    let list = |_| async move {
        database
            .list_collection_names()
            .authorized_collections(true)
            .filter(doc! { "name": { "$in": names } })
            .await
    };
    let existing = db.send(list).await?;
    let has_begun = existing.contains(&db.name(Name::Control));
    for (name, indexes) in collections().into_iter().filter(|(name, _)| existing.contains(&db.name(*name))) {
        let is_ours = if has_begun && !db.query(name, doc! {}).exists().await? {
            true
        } else if name == Name::Control {
            db.by_id(name, REGISTRY_ID).await?.is_some()
        } else {
            first_missing(db, name, &indexes).await?.is_none()
        };
        if !is_ours {
            return Err(setup_error(format!(
                "the database {} already has a collection {} that this library hasn't created; give the outbox other names with \
                 `MongoStore::with_prefix` or `prefixed`, and with `--prefix` on the command line",
                db.database().name(),
                db.name(name)
            )));
        }
    }
    Ok(())
}

async fn missing_index(db: &Db) -> Result<Option<String>> {
    for (name, indexes) in collections() {
        if let Some(missing) = first_missing(db, name, &indexes).await? {
            return Ok(Some(format!("`{missing}` of {}", db.name(name))));
        }
    }
    Ok(None)
}

/// Whether the events have the index that `outbox doctor` offers.
pub(crate) async fn has_aggregate_index(db: &Db) -> Result<bool> {
    Ok(first_missing(db, Name::Rows(Table::Outbox), &[doc! { "name": index::AGGREGATE }]).await?.is_none())
}

/// Returns the name of the first of these indexes that a collection lacks.
async fn first_missing<'a>(db: &Db, name: Name, indexes: &'a [Document]) -> Result<Option<&'a str>> {
    let collection = db.database().collection::<Document>(&db.name(name));
    let found = match db.send(|_| async move { collection.list_index_names().await }).await {
        Err(error) if code_of(&error) == Some(NAMESPACE_NOT_FOUND) => Vec::new(),
        found => found?,
    };
    let mut wanted = indexes.iter().filter_map(|index| index.get("name")?.as_str());
    Ok(wanted.find(|wanted| found.iter().all(|found| found != wanted)))
}

fn setup_error(text: String) -> StoreError {
    StoreError::new(StoreErrorKind::Setup, text)
}
