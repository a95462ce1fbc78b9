//! Reads and writes `outbox_control`: pauses, and the announcements (heartbeats) of running relays.
//!
//! A poll leaves out large values while the version is unchanged. It always reads pauses, because released commands
//! don't change the version.

pub(crate) mod archive;
pub(crate) mod backfills;
pub(crate) mod connections;
pub(super) mod control_rows;
pub(super) mod deletions;
pub(super) mod jobs;
pub(super) mod permits;
pub(crate) mod registry;
pub(super) mod schedules;
pub(crate) mod submissions;

use super::{SeaOrmStore, convert::store_error};
use crate::{
    connection::GuardedTransaction,
    sql::{
        Fault,
        control_kind::ControlKind,
        fault,
        template::{Param, Params},
    },
};
use control_rows::{ControlRow, read_cached};
use outbox_core::{
    MessageId, StoreError,
    operate::{HandlerSets, LiveRelay, Pause, PauseEntry},
    spi::{Announcement, BackfillDefinition, Control, catch_up::Job, delivery::Table, test_time},
};
use sea_orm::{ConnectionTrait, DbErr, Statement};
use serde::Deserialize;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// The JSON value of a relay's heartbeat row, which lists its handlers.
#[derive(Deserialize)]
struct StoredAnnouncement {
    #[serde(default)]
    program: String,
    handlers: HandlerSets,
    #[serde(default)]
    publications: BTreeSet<String>,
    #[serde(default)]
    proceed: BTreeSet<String>,
    /// The names of the relay's recurring events.
    #[serde(default)]
    schedules: BTreeSet<String>,
    /// The names of the backfills that the relay's process can run.
    #[serde(default)]
    backfills: BTreeSet<String>,
    #[serde(default)]
    backfill_definitions: BTreeMap<String, BackfillDefinition>,
}

const WRITE: &str = "INSERT INTO {control} (kind, name, value, updated_at, expires_at, reason) VALUES :entries
    {on_conflict kind, name} value = {new value}, updated_at = {new updated_at}, expires_at = {new expires_at}";

pub(super) const FORGET_PROGRAM: &str =
    "DELETE FROM {control} WHERE kind = {kind program} AND name = :program";

/// Deletes the expired heartbeat rows of relays.
const FORGET: &str = "DELETE FROM {control} WHERE kind = {kind relay} AND expires_at <= :now";

pub(super) const WITHDRAW: &str = "DELETE FROM {control} WHERE kind = {kind relay} AND name = :relay";

/// Inserts a row into `outbox_control`. Fails with a unique violation if the row exists.
const FIRST_VALUE: &str =
    "INSERT INTO {control} (kind, name, value, updated_at) VALUES (:kind, :name, {json :next}, :now)";

/// Updates a value in `outbox_control` if it still equals `:last`. Waits for a transaction that is changing the row.
const NEXT_VALUE: &str = "UPDATE {control} SET value = {json :next}, updated_at = :now
    WHERE kind = :kind AND name = :name AND {text value} = :last";

const RENEW: &str = "UPDATE {control} SET updated_at = :now, expires_at = :expires_at, reason = :usage WHERE kind = {kind relay} AND name = :relay";

pub(super) const PAUSE: &str = "INSERT INTO {control} (kind, name, value, set_by, reason, updated_at)
    VALUES (:kind, :name, {json :value}, :by, :reason, :now)
    {on_conflict kind, name} set_by = {new set_by}, reason = {new reason}, updated_at = {new updated_at}";

pub(super) const RESUME: &str = "DELETE FROM {control} WHERE kind = :kind AND name = :name";

/// Adds the parameters `kind`, `name` and `value` that identify a pause. A header can be too long for `name`, so it is
/// stored in `value`, and `name` has its hash.
pub(super) fn with_pause(params: Params, pause: &Pause) -> Params {
    let value = pause.header().map(|header| json!(header).to_string());
    let name = value
        .as_ref()
        .map_or_else(|| pause.name().to_owned(), |value| MessageId::from_name(value).to_string());
    params.with("kind", ControlKind::text_of_pause(pause)).with("name", name).with("value", value)
}

/// A batch of `outbox_control` rows that one statement upserts, in the order in which they were added.
pub(super) struct Entries<'a> {
    store: &'a SeaOrmStore,
    rows: Vec<Params>,
}

impl<'a> Entries<'a> {
    pub(super) fn new(store: &'a SeaOrmStore) -> Self {
        Self { store, rows: Vec::new() }
    }

    pub(super) fn add(&mut self, kind: ControlKind, name: &str, value: &serde_json::Value) {
        self.add_expiring(kind, name, value, Param::Sql("NULL"));
    }

    fn add_expiring(&mut self, kind: ControlKind, name: &str, value: &serde_json::Value, expires_at: Param) {
        let row =
            self.store.now().with("kind", kind.as_str()).with("name", name).with("value", value.to_string());
        let usage = if kind == ControlKind::Relay { connections::usage(self.store) } else { None };
        self.rows.push(row.with("expires_at", expires_at).with("usage", usage));
    }

    /// Adds a row with a new random version, which signals a change in the stored lists of relays and handlers. Claims
    /// return this version, so that relays detect changes.
    pub(super) fn add_version(&mut self) {
        self.add(
            ControlKind::Version,
            "relays",
            &json!(MessageId::new().as_uuid().as_u64_pair().1 % 1_000_000_000),
        );
    }

    /// Returns the statement that writes the rows, or `None` if no row was added.
    pub(super) fn statement(self) -> Option<Statement> {
        if self.rows.is_empty() {
            return None;
        }
        let entries = Param::Each("(:kind, :name, {json :value}, :now, :expires_at, :usage)", self.rows);
        Some(self.store.statement(WRITE, &Params::default().with("entries", entries)))
    }
}

pub(super) async fn announce(store: &SeaOrmStore, announcement: &Announcement<'_>) -> Result<(), StoreError> {
    let failed = |error| store_error("announce the relay", error);
    store.db.own_pools().inspect(|pools| pools.add_relay(announcement.relay));
    if !announcement.is_new {
        let params = store
            .now()
            .with("relay", announcement.relay)
            .with("expires_at", store.later(announcement.lasts))
            .with("usage", connections::usage(store));
        if write_without_lock_timeout(store, store.statement(RENEW, &params)).await.map_err(failed)? > 0 {
            return Ok(());
        }
    }
    if let Some(permits) = store.db.own_pools().and_then(|pools| pools.permits.as_ref()) {
        permits.register(store.names.names(), announcement.handlers.values().flatten());
    }
    let mut value = json!({
        "program": announcement.program,
        "handlers": announcement.handlers,
        "publications": announcement.publications,
        "proceed": announcement.proceed,
        "schedules": announcement.schedules,
        // For 0.2.0, whose backfills with receivers wait while a live relay lacks the key.
        "receivers": true,
    });
    if let Some(feed) = &store.backfills {
        value["backfills"] = json!(feed.definitions.keys().collect::<Vec<_>>());
        value["backfill_definitions"] = json!(feed.definitions);
    }
    let mut entries = Entries::new(store);
    if announcement.is_new {
        // The version comes first, so that relays which start together wait there and not for each other's rows.
        entries.add_version();
        // Events wait for the handlers of a program while it is down.
        if !announcement.program.is_empty() {
            entries.add(ControlKind::Program, announcement.program, &value);
        }
    }
    value["connections"] = json!(connections::demand(store));
    entries.add_expiring(ControlKind::Relay, announcement.relay, &value, store.later(announcement.lasts));
    // Separate transactions, because two relays that have locked their own rows could deadlock on each other's.
    for statement in entries.statement().into_iter().chain([store.statement(FORGET, &store.now())]) {
        write_without_lock_timeout(store, statement).await.map_err(failed)?;
    }
    Ok(())
}

/// Commits one statement without the store's short lock timeout, and returns the number of affected rows. A starting
/// relay has to wait until the server ends the transaction of a relay that has disappeared.
async fn write_without_lock_timeout(store: &SeaOrmStore, statement: Statement) -> Result<u64, DbErr> {
    if !store.needs_transactions() {
        return Ok(store.db.execute_raw(statement).await?.rows_affected());
    }
    let tx = store.begin().await?;
    let rows = tx.execute_raw(statement).await?.rows_affected();
    tx.commit().await.map(|()| rows)
}

/// Sets a value in `outbox_control` if it equals `last`, or inserts the row if `last` is `None`. Returns `false` after
/// a lost race; the caller must then roll back.
pub(super) async fn compare_and_set(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    (kind, name): (ControlKind, &str),
    last: Option<&str>,
    next: &str,
) -> Result<bool, DbErr> {
    let params = store.now().with("kind", kind.as_str()).with("name", name).with("next", next);
    let changed = match last {
        Some(last) => store.execute(tx, NEXT_VALUE, &params.with("last", last)).await,
        None => store.execute(tx, FIRST_VALUE, &params).await,
    };
    match changed {
        Err(error) if fault(&error) == Fault::Duplicate => Ok(false),
        changed => Ok(changed? > 0),
    }
}

pub(super) async fn read(store: &SeaOrmStore) -> Result<Control, StoreError> {
    select(store).await.map_err(|error| store_error("read pauses and relays", error))
}

/// Reads the pauses, relays and runs, for a caller that returns the database's own error.
pub(crate) async fn select(store: &SeaOrmStore) -> Result<Control, DbErr> {
    let parse = |rows: &[ControlRow]| {
        connections::follow_relays(store, rows);
        parse_rows(rows)
    };
    let control = read_cached(store, parse).await?.completed();
    store.backfills.as_ref().inspect(|feed| feed.offer(&control));
    Ok(control)
}

/// Parses rows of `outbox_control`. The resulting list of registered handlers omits handlers that appear only in the
/// heartbeat rows of relays.
pub(super) fn parse_rows(rows: &[ControlRow]) -> Result<Control, DbErr> {
    let mut control = Control::default();
    for row in rows {
        add(&mut control, row.clone())?;
    }
    control.at = test_time().or(rows.first().map(|row| row.read_at)).unwrap_or_default();
    Ok(control)
}

fn add(control: &mut Control, row: ControlRow) -> Result<(), DbErr> {
    let ControlRow { kind, name, value, set_by, reason, updated_at, .. } = row;
    let Some(pause) = kind.pause_kind() else {
        match kind {
            ControlKind::Version => control.version = value.clone().unwrap_or_default(),
            ControlKind::Queue => drop(control.queues.insert(name.clone())),
            // A job that this version can't parse is left to the relays that can.
            ControlKind::CatchUp => {
                if let Some(mut job) = value.as_ref().and_then(|text| serde_json::from_str::<Job>(text).ok())
                {
                    job.stored_at = updated_at;
                    control.catch_ups.push(job);
                }
            }
            ControlKind::Backfill => {
                control
                    .backfills
                    .extend(value.as_ref().and_then(|text| backfills::parse(&name, text, updated_at)));
            }
            // Unlike an announcement, an unreadable registry can't be ignored: its handlers would miss their events.
            ControlKind::Registry => {
                control.registry = serde_json::from_str(value.as_deref().unwrap_or("{}")).map_err(|error| {
                    DbErr::Json(format!("the registry of handlers in `outbox_control` can't be read; restore that row: {error}"))
                })?;
            }
            _ => {}
        }
        if !matches!(kind, ControlKind::Program | ControlKind::Relay) {
            return Ok(());
        }
        // Ignores announcements that this version can't read.
        let announced = value.and_then(|text| serde_json::from_str::<StoredAnnouncement>(&text).ok());
        if let Some(announced) = announced {
            let StoredAnnouncement { program, handlers, publications, proceed, schedules, .. } = announced;
            control.announced_backfills.extend(announced.backfills);
            if kind == ControlKind::Program {
                control.programs.insert(name, handlers);
            } else {
                control.schedules.insert(name.clone(), schedules);
                control.backfill_definitions.extend(announced.backfill_definitions);
                control.relays.push(LiveRelay { name, program, handlers, publications, proceed });
            }
        }
        return Ok(());
    };
    let header = value.and_then(|value| serde_json::from_str(&value).ok()).map(Pause::Header);
    if let Some(pause) = header.or_else(|| Pause::from_parts(pause, &name)) {
        control.pauses.push(PauseEntry { pause, by: set_by.unwrap_or_default(), reason, since: updated_at });
    }
    Ok(())
}

/// Returns the tables that can have unfinished rows: the outbox, and the table of deliveries if any handler currently
/// uses it.
pub(super) fn tables(control: &Control) -> impl Iterator<Item = Table> + use<> {
    Table::ALL.into_iter().take(if control.queues.is_empty() { 1 } else { 2 })
}
