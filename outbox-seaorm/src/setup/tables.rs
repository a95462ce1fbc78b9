//! Detects tables that other tools have changed or emptied.

use super::{CheckTarget, Impact, SetupProblem, SetupResult};
use crate::sql::{Dialect, names::TABLES, setup};
use outbox_core::spi::code;
use sea_orm::{ConnectionTrait, DbBackend, DbErr};

const LACKS_LANES: &str = "SELECT n FROM (SELECT COUNT(*) AS n FROM {lanes}) AS lanes WHERE n < 256";

const LACKS_CONTROL: &str = "SELECT n FROM (
        SELECT COUNT(*) AS n FROM {control}
         WHERE (kind = {kind lock} AND name = 'purge') OR (kind = {kind version} AND name = 'relays')) AS control
     WHERE n < 2";

/// Whether rows are missing that the migrations insert.
pub(crate) async fn lacks_rows(target: &CheckTarget<'_, impl ConnectionTrait>) -> Result<bool, DbErr> {
    target.finds(&format!("{LACKS_LANES} UNION ALL {LACKS_CONTROL}")).await
}

pub(crate) async fn lanes(target: &CheckTarget<'_, impl ConnectionTrait>) -> SetupResult {
    let problem = || SetupProblem {
        code: "lanes-missing",
        subject: target.tables.raw("outbox_lanes"),
        impact: Impact::Fatal,
        what: format!("rows of {} were deleted", target.quoted("outbox_lanes")),
        why: "ordered events are never claimed",
        fix: "run `outbox migrate up` as the owner of the tables".to_owned(),
    };
    Ok(target.finds(LACKS_LANES).await?.then(problem).into_iter().collect())
}

pub(crate) async fn unique_index(target: &CheckTarget<'_, impl ConnectionTrait>) -> SetupResult {
    let sql = Dialect::of(target.db.get_database_backend())?.doctor.indexes;
    let mut problems = Vec::new();
    let wanted = [("outbox", "message_id, replay"), ("outbox_deliveries", "message_id, event_type, replay")];
    let indexes = target.query_each(sql, &wanted.map(|(table, _)| table)).await?;
    for (table, unique) in wanted {
        let own = indexes.iter().filter(|(name, _)| *name == table);
        let columns: Vec<Option<String>> =
            own.map(|(_, index)| index.try_get("", "columns")).collect::<Result<_, _>>()?;
        // An empty list means that the login can't see the indexes.
        if !columns.is_empty() && !columns.contains(&Some(unique.to_owned())) {
            problems.push(SetupProblem {
                code: "index-missing",
                subject: target.tables.raw(table),
                impact: Impact::Fatal,
                what: format!("{} has lost its unique index on ({unique})", target.quoted(table)),
                why: "a message can be stored and handled twice",
                fix: "create it with the statement that `outbox doctor` prints".to_owned(),
            });
        }
    }
    Ok(problems)
}

/// Reports MySQL tables with a non-transactional storage engine, which keep a relay from starting.
pub(crate) async fn other_engines(target: &CheckTarget<'_, impl ConnectionTrait>) -> SetupResult {
    if target.is_postgres() { Ok(Vec::new()) } else { storage(target).await }
}

/// Reports unlogged PostgreSQL tables.
pub(crate) async fn unlogged_tables(target: &CheckTarget<'_, impl ConnectionTrait>) -> SetupResult {
    if target.is_postgres() { storage(target).await } else { Ok(Vec::new()) }
}

/// Reports tables that don't take part in transactions, or don't survive a crash.
pub(crate) async fn storage(target: &CheckTarget<'_, impl ConnectionTrait>) -> SetupResult {
    let (sql, impact, why, change) = match target.db.get_database_backend() {
        DbBackend::Postgres => {
            (setup::UNLOGGED, Impact::Risk, "a crash or a failover empties it", "SET LOGGED")
        }
        DbBackend::MySql => {
            (setup::OTHER_ENGINE, Impact::Fatal, "it has no rollback and no row locks", "ENGINE = InnoDB")
        }
        _ => return Ok(Vec::new()),
    };
    let mut problems = Vec::new();
    for (name, row) in target.query_each(sql, &TABLES.map(|(_, table)| table)).await? {
        let table = target.quoted(name);
        let kind = row.try_get_by_index::<String>(0)?;
        let what = format!("table {table} is {kind}");
        let fix = format!("run {}", code(&format!("ALTER TABLE {table} {change}")));
        problems.push(SetupProblem {
            code: "table-unsafe",
            subject: target.tables.raw(name),
            impact,
            what,
            why,
            fix,
        });
    }
    Ok(problems)
}
