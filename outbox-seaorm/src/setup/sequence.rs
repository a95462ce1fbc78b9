//! Checks the sequences that give rows their ids on PostgreSQL. The ids of a key have to follow the order of its commits.

use super::{CheckTarget, MIGRATE, SetupResult, risk};
use crate::sql::setup as sql;
use chrono::{DateTime, Utc};
use outbox_core::{SetupRisk, spi::code};
use sea_orm::{ConnectionTrait, DbErr};

/// The tables whose ids come from sequences.
const SEQUENCE_TABLES: [&str; 4] =
    ["outbox", "outbox_attempts", "outbox_deliveries", "outbox_delivery_attempts"];

/// The tables whose ids determine the order of events within a key.
const ORDERED_TABLES: [&str; 2] = ["outbox", "outbox_deliveries"];

const REORDERS: &str = "new events can be delivered before older ones of their key";

/// The sequence that gives a table its ids.
pub(crate) struct Sequence {
    pub(crate) table: &'static str,
    pub(crate) name: String,
    cache: i64,
    is_owned: bool,
    /// Whether the next value isn't above the table's highest id. `None` if the login can't read the sequence.
    pub(crate) is_behind: Option<bool>,
    read_by: Option<CheckingSession>,
}

impl Sequence {
    fn is_cached(&self) -> bool {
        self.cache > 1 && ORDERED_TABLES.contains(&self.table)
    }

    /// Whether it has a cache that reorders events, and the login may turn that off.
    pub(crate) fn has_repairable_cache(&self) -> bool {
        self.is_cached() && self.is_owned
    }
}

/// The session of the server in which a check has read the sequences.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CheckingSession {
    pub(crate) pid: i32,
    pub(crate) server_started_at: DateTime<Utc>,
    pub(crate) read_at: DateTime<Utc>,
}

/// Reads the sequences from the catalogue, without comparing them with their tables.
async fn list(
    target: &CheckTarget<'_, impl ConnectionTrait>,
    tables: &[&'static str],
) -> Result<Vec<Sequence>, DbErr> {
    let mut sequences = Vec::new();
    if !target.is_postgres() {
        return Ok(sequences);
    }
    for (table, row) in target.query_each(sql::SEQUENCE, tables).await? {
        let server_started_at = row.try_get("", "server_started_at")?;
        let read_at = row.try_get("", "read_at")?;
        let pid: Option<i32> = row.try_get("", "session")?;
        sequences.push(Sequence {
            table,
            name: row.try_get("", "name")?,
            cache: row.try_get("", "cache")?,
            is_owned: row.try_get("", "is_owned")?,
            is_behind: row.try_get::<bool>("", "is_readable")?.then_some(false),
            read_by: pid.map(|pid| CheckingSession { pid, server_started_at, read_at }),
        });
    }
    Ok(sequences)
}

/// Reports the sequences whose cache reorders events. It needs no privileges.
pub(super) async fn caches(target: &CheckTarget<'_, impl ConnectionTrait>) -> SetupResult {
    let found = |Sequence { table, name, cache, .. }| {
        let what = format!("each session takes {cache} ids at a time from the sequence {name}");
        let fix = format!("run {}", code(&format!("ALTER SEQUENCE {name} CACHE 1")));
        risk("sequence-cached", &target.tables.raw(table), &what, REORDERS, &fix)
    };
    Ok(list(target, &ORDERED_TABLES).await?.into_iter().filter(Sequence::is_cached).map(found).collect())
}

/// Reads all sequences, and compares them with their tables as far as the login may.
pub(crate) async fn read_sequences(
    target: &CheckTarget<'_, impl ConnectionTrait>,
) -> Result<Vec<Sequence>, DbErr> {
    let mut sequences = list(target, &SEQUENCE_TABLES).await?;
    let mut readable: Vec<_> = sequences.iter_mut().filter(|sequence| sequence.is_behind.is_some()).collect();
    let conditions: Vec<_> = readable
        .iter()
        .map(|sequence| sql::is_behind(&sequence.name, &target.quoted(sequence.table)))
        .collect();
    if !conditions.is_empty() && holds(target, &conditions.join(" OR ")).await? {
        for (sequence, condition) in readable.iter_mut().zip(&conditions) {
            sequence.is_behind = Some(holds(target, condition).await?);
        }
    }
    Ok(sequences)
}

/// Evaluates a SQL condition. The statement isn't prepared, because a plan that was cached for an empty table would
/// scan all rows.
async fn holds(target: &CheckTarget<'_, impl ConnectionTrait>, condition: &str) -> Result<bool, DbErr> {
    Ok(target.db.execute_unprepared(&format!("SELECT 1 WHERE {condition}")).await?.rows_affected() > 0)
}

/// Whether the outbox's highest id was assigned after a time, which shows that its sequence isn't behind.
pub(crate) async fn has_grown_since(
    target: &CheckTarget<'_, impl ConnectionTrait>,
    time: DateTime<Utc>,
) -> Result<bool, DbErr> {
    holds(target, &sql::has_grown_since(&target.quoted("outbox"), time)).await
}

/// The result of checking the id sequences.
pub(crate) struct SequenceReport {
    /// The risks of sequences that are behind, and determine the order of events.
    pub(crate) behind: Vec<SetupRisk>,
    /// Whether a repair would change any sequence, including those that don't affect the order of events.
    pub(crate) needs_repair: bool,
    /// Whether the login can't read the outbox's sequence, so that only new rows can show that it is behind.
    pub(crate) is_inferred: bool,
    pub(crate) read_by: Option<CheckingSession>,
}

/// Checks all id sequences. The login needs the privileges of a relay.
pub(crate) async fn ids(target: &CheckTarget<'_, impl ConnectionTrait>) -> Result<SequenceReport, DbErr> {
    let sequences = read_sequences(target).await?;
    let mut behind = Vec::new();
    for sequence in sequences.iter().filter(|sequence| ORDERED_TABLES.contains(&sequence.table)) {
        behind.extend(lag(target, sequence).await?);
    }
    let needs_repair =
        |sequence: &Sequence| sequence.is_behind == Some(true) || sequence.has_repairable_cache();
    Ok(SequenceReport {
        behind,
        needs_repair: sequences.iter().any(needs_repair),
        is_inferred: sequences
            .iter()
            .any(|sequence| sequence.table == "outbox" && sequence.is_behind.is_none()),
        read_by: sequences.first().and_then(|sequence| sequence.read_by),
    })
}

async fn has_newer_rows_first(target: &CheckTarget<'_, impl ConnectionTrait>) -> Result<bool, DbErr> {
    let query = target.tables.for_backend(target.db.get_database_backend()).fill(sql::NEWER_ROWS_FIRST);
    Ok(target.db.execute_unprepared(&sql::with_index_plans(&query)).await?.rows_affected() > 0)
}

async fn lag(
    target: &CheckTarget<'_, impl ConnectionTrait>,
    sequence: &Sequence,
) -> Result<Option<SetupRisk>, DbErr> {
    let Sequence { table, name, is_behind, .. } = sequence;
    let mut fix = MIGRATE.to_owned();
    let is_behind = if let Some(is_behind) = is_behind {
        *is_behind
    } else {
        fix = format!(
            "{fix}. If only the server's clock was set back, run {} this login",
            code(&format!("GRANT SELECT ON {name} TO"))
        );
        // Deliveries have the times of their events, so they leave no such traces.
        *table == "outbox" && has_newer_rows_first(target).await?
    };
    let what =
        format!("the sequence {name} is behind the ids of the {table} table, as after logical replication");
    Ok(is_behind.then(|| risk("sequence-behind", &target.tables.raw(table), &what, REORDERS, &fix).fatal()))
}
