//! Checks the database server: clocks, settings, and other transactions.

use super::{CheckFailed, CheckResult, Diagnosis, Finding, SqlDoctorContext};
use crate::{
    sql::{
        Fault, LONGEST_AGE,
        doctor::{BackendSql, Postgres, Sessions, Sqlite},
        fault,
        template::Params,
    },
    store::{clock::clock, upkeep::check::isolation},
};
use chrono::{DateTime, Utc};
use outbox_core::StoreError;
use sea_orm::{ConnectionTrait, DbBackend, DbErr, QueryResult, Statement, TransactionTrait};
use std::{error::Error, time::Duration};

pub(super) const LONG_TRANSACTIONS: &str = "long transactions";

pub(super) async fn check(cx: &SqlDoctorContext<'_>, diagnosis: &mut Diagnosis) {
    diagnosis.add("clocks", clocks(cx).await);
    match &cx.store.dialect.doctor.backend {
        BackendSql::Postgres(sql) => {
            sessions(cx, &sql.sessions, diagnosis).await;
            // Reported only if some transactions may be invisible.
            if let Err(error) = sees_all(cx, sql).await {
                diagnosis.add("long transactions of other logins", Err(error));
            }
            diagnosis.add("prepared transactions", prepared(cx, sql).await);
            diagnosis.add("replication slots", slots(cx, sql).await);
        }
        BackendSql::MySql(sql) => sessions(cx, &sql.sessions, diagnosis).await,
        BackendSql::Sqlite(sql) => {
            diagnosis.add("journal mode", journal_mode(cx, sql).await);
            diagnosis.add("the log", log(cx, sql).await);
            diagnosis.add("the write lock", write_lock(cx).await);
        }
    }
}

async fn sessions(cx: &SqlDoctorContext<'_>, sql: &Sessions, diagnosis: &mut Diagnosis) {
    diagnosis.add("isolation level", level(cx, sql).await);
    diagnosis.add(LONG_TRANSACTIONS, transactions(cx, sql).await);
}

/// Returns this machine's current time.
pub(super) fn local_time() -> DateTime<Utc> {
    Utc::now()
}

async fn clocks(cx: &SqlDoctorContext<'_>) -> CheckResult {
    let before = local_time();
    let database = clock(cx.store).await?;
    let after = local_time();
    // The query took its time somewhere between `before` and `after`; the error is at most half of that span.
    let local = before + (after - before) / 2;
    let skew = (database - local).abs().to_std().unwrap_or_default();
    let uncertainty = ((after - before) / 2).to_std().unwrap_or_default();
    if skew <= cx.options.clock_skew.saturating_add(uncertainty) {
        return Ok(Vec::new());
    }
    let direction = if database > local { "ahead of" } else { "behind" };
    Ok(vec![Finding::warning(
        "clock-skew",
        format!("the database's clock is {:.1} s {direction} this machine's", skew.as_secs_f64()),
        "due times stay correct because they use the database's clock, but `occurred_at` and logs don't match them",
        "synchronize both machines with a time server (check with `chronyc tracking` or `timedatectl`)"
            .to_owned(),
    )])
}

async fn level(cx: &SqlDoctorContext<'_>, sql: &Sessions) -> CheckResult {
    let level = isolation(cx.store).await?.unwrap_or_default().to_ascii_uppercase().replace('-', " ");
    let is_strict = sql.strict_levels.contains(&&*level);
    let finding = || {
        Finding::warning(
            "isolation",
            format!("the default isolation level of this login is {level}"),
            "relays set their own level, but concurrent saves fail or block each other more often",
            sql.set_read_committed.to_owned(),
        )
    };
    Ok(is_strict.then(finding).into_iter().collect())
}

/// Returns a finding if the error shows that a pooler loses prepared statements. No other check is reliable then.
pub(super) fn pooler(error: &StoreError) -> Option<Finding> {
    let source = error.source()?.downcast_ref()?;
    (fault(source) == Fault::Pooler).then(|| {
        Finding::error(
            "pooler",
            format!("a pooler in front of PostgreSQL loses prepared statements ({source})"),
            "statements of saves and relays fail, or run in place of others",
            "connect to the server itself, or use PgBouncer 1.21 or newer with `max_prepared_statements`"
                .to_owned(),
        )
    })
}

fn seconds(span: Duration) -> i64 {
    i64::try_from(span.min(LONGEST_AGE).as_secs()).unwrap_or(i64::MAX)
}

async fn query(cx: &SqlDoctorContext<'_>, sql: &str) -> Result<Vec<QueryResult>, DbErr> {
    let bytes = i64::try_from(cx.options.bytes).unwrap_or(i64::MAX);
    let params = Params::default().with("seconds", seconds(cx.options.long_transaction)).with("bytes", bytes);
    cx.store.db.query_all_raw(cx.store.statement(sql, &params)).await
}

async fn transactions(cx: &SqlDoctorContext<'_>, sql: &Sessions) -> CheckResult {
    let mut findings = Vec::new();
    for row in query(cx, sql.transactions).await? {
        let session: i64 = row.try_get("", "session")?;
        let who = row.try_get::<Option<String>>("", "who")?.filter(|who| !who.is_empty());
        let who = who.map_or_default(|who| format!(" of {who}"));
        let state = row.try_get::<Option<String>>("", "state")?.unwrap_or_default();
        let age: i64 = row.try_get("", "age")?;
        let fix = match &cx.store.dialect.doctor.backend {
            BackendSql::MySql(sql) if session == 0 => sql.end_orphan.to_owned(),
            _ => {
                let end = sql.end_session.replace("{}", &session.to_string());
                format!("end it in its application, or run `{end}`")
            }
        };
        findings.push(Finding::warning(
            "long-transaction",
            format!("session {session}{who} has had a transaction open for {age} s ({state})"),
            "the database keeps all old row versions that this transaction may read, so claims get slower",
            fix,
        ));
    }
    Ok(findings)
}

async fn sees_all(cx: &SqlDoctorContext<'_>, sql: &Postgres) -> Result<(), CheckFailed> {
    let row = cx.store.db.query_one_raw(Statement::from_string(DbBackend::Postgres, sql.sees_all)).await?;
    if row.map_or(Ok(false), |row| row.try_get("", "sees_all"))? {
        return Ok(());
    }
    Err(CheckFailed("this login can't see them; grant it `pg_read_all_stats`".to_owned()))
}

async fn prepared(cx: &SqlDoctorContext<'_>, sql: &Postgres) -> CheckResult {
    let mut findings = Vec::new();
    for row in query(cx, sql.prepared).await? {
        let name: String = row.try_get("", "name")?;
        let age: i64 = row.try_get("", "age")?;
        findings.push(Finding::warning(
            "prepared-transaction",
            format!("the prepared transaction {name:?} has been open for {age} s"),
            "it keeps its locks without a session, and prevents the cleanup of all tables",
            sql.end_prepared.replace("{}", &quoted(&name)),
        ));
    }
    Ok(findings)
}

async fn slots(cx: &SqlDoctorContext<'_>, sql: &Postgres) -> CheckResult {
    let mut findings = Vec::new();
    for row in query(cx, sql.slots).await? {
        let name: String = row.try_get("", "name")?;
        let bytes: i64 = row.try_get("", "bytes")?;
        if row.try_get("", "has_reader")? {
            findings.push(Finding::warning(
                "replication-slot",
                format!("the replication slot {name:?} holds {bytes} bytes of the write-ahead log"),
                "its reader is too slow, or doesn't confirm what it has read; the log grows until the disk is full",
                "check that its reader works; Debezium also needs a heartbeat query (heartbeat.action.query)".to_owned(),
            ));
            continue;
        }
        let why = if row.try_get("", "holds_rows")? {
            "it prevents the cleanup of all tables, and keeps the write-ahead log until the disk is full"
        } else {
            "it keeps the write-ahead log until the disk is full"
        };
        findings.push(Finding::warning(
            "replication-slot",
            format!("the replication slot {name:?} has no reader"),
            why,
            format!(
                "start its reader. If that is gone for good, run `{}`; a replica or connector that still needs the slot must then be set up again",
                sql.drop_slot.replace("{}", &quoted(&name))
            ),
        ));
    }
    Ok(findings)
}

/// Returns the SQLite command `sql` with the name of the outbox's schema (attached database) filled in.
fn on_schema(cx: &SqlDoctorContext<'_>, sql: &str) -> String {
    let schema = cx.store.names.quoted_schema().map_or_default(|schema| format!("{schema}."));
    sql.replace("{schema}", &schema)
}

pub(super) async fn pragma(cx: &SqlDoctorContext<'_>, sql: &str) -> Result<Option<QueryResult>, DbErr> {
    let statement = Statement::from_string(DbBackend::Sqlite, on_schema(cx, sql));
    cx.store.db.query_one_raw(statement).await
}

async fn journal_mode(cx: &SqlDoctorContext<'_>, sql: &Sqlite) -> CheckResult {
    // A connection that hasn't read the file yet reports a wrong mode, so it runs `touch` first.
    let tx = cx.store.connection().begin().await?;
    let mut row = None;
    for sql in [sql.touch, sql.journal_mode] {
        row = tx.query_one_raw(Statement::from_string(DbBackend::Sqlite, on_schema(cx, sql))).await?;
    }
    tx.rollback().await?;
    let mode: String = row.map_or(Ok(String::new()), |row| row.try_get_by_index(0))?;
    let finding = || {
        Finding::warning(
            "journal-mode",
            format!("the journal mode is {mode}"),
            "readers and the writer block each other, so saves fail as busy while a relay works",
            format!("{} = WAL", on_schema(cx, sql.journal_mode)),
        )
    };
    // An in-memory database supports only `memory`.
    Ok((!["wal", "memory"].contains(&&*mode.to_ascii_lowercase())).then(finding).into_iter().collect())
}

/// Checks for a write-ahead log that can't be checkpointed because of an old reader.
async fn log(cx: &SqlDoctorContext<'_>, sql: &Sqlite) -> CheckResult {
    const PAGE: u64 = 4_096;
    let Some(row) = pragma(cx, sql.checkpoint).await? else { return Ok(Vec::new()) };
    let pages: i64 = row.try_get_by_index(1)?;
    let moved: i64 = row.try_get_by_index(2)?;
    let left = u64::try_from(pages - moved).unwrap_or(0);
    let finding = || {
        Finding::warning(
            "log-grows",
            format!("{left} pages of the write-ahead log cannot be moved into the file"),
            "a transaction has been open for too long; until it ends, the log grows and reads get slower",
            format!("end that transaction or its program, then run `{}`", sql.truncate_log),
        )
    };
    Ok((left > 0 && left.saturating_mul(PAGE) > cx.options.bytes).then(finding).into_iter().collect())
}

async fn write_lock(cx: &SqlDoctorContext<'_>) -> CheckResult {
    match cx.store.db.begin_plain().await {
        Ok(tx) => {
            tx.rollback().await?;
            Ok(Vec::new())
        }
        Err(error) if fault(&error) == Fault::Conflict => Ok(vec![Finding::warning(
            "write-lock-held",
            "another connection held the write lock until this one timed out".to_owned(),
            "until it is released, nothing can be saved or delivered",
            "end that transaction or its program (find it with `lsof` on the database file)".to_owned(),
        )]),
        Err(error) => Err(error.into()),
    }
}

/// Quotes a text for SQL.
fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}
