//! Checks the tables: migrations, indexes, required rows and size.

use super::{CheckResult, Diagnosis, Finding, SqlDoctorContext, server::pragma};
use crate::{
    migration::{expected, migration_states},
    sql::{
        doctor::{BackendSql, MySql, Postgres, Sqlite},
        template::Params,
    },
    store::{convert::count, operators::aggregate_index},
};
use chrono::{DateTime, Utc};
use outbox_core::{
    OutboxTools, StoreError,
    spi::{
        code,
        doctor::{no_aggregate_index, purge_behind, time},
        prose, shell,
        store_rules::before,
    },
};
use sea_orm::ConnectionTrait;
use std::time::Duration;

/// The limit at which the doctor stops counting old rows that a purge should have deleted.
const MAX_COUNTED: i64 = 10_000;
/// The tables that grow: their names in our SQL templates and in the database.
const GROWING_TABLES: [(&str, &str); 5] = [
    ("outbox", "outbox"),
    ("attempts", "outbox_attempts"),
    ("inbox", "outbox_inbox"),
    ("deliveries", "outbox_deliveries"),
    ("delivery_attempts", "outbox_delivery_attempts"),
];
/// Index size per live row above which an index counts as bloated; an entry has about 80 bytes.
const MAX_BYTES_PER_ROW: u64 = 2_000;

pub(super) async fn check(cx: &SqlDoctorContext<'_>, diagnosis: &mut Diagnosis) {
    diagnosis.add("the tables", Ok(Vec::new()));
    diagnosis.add("migrations", migrations(cx).await);
    diagnosis.add("indexes", indexes(cx).await);
    diagnosis.suggest("optional indexes", offer_aggregate_index(cx).await);
    diagnosis.add("rows that locks need", seeds(cx).await);
    diagnosis.add("purges", purges(cx).await);
    match &cx.store.dialect.doctor.backend {
        BackendSql::Postgres(sql) => {
            diagnosis.add("dead row versions", versions(cx, sql).await);
            diagnosis.add("growth of the live index", index_size(cx, sql).await);
        }
        BackendSql::MySql(sql) => diagnosis.add("free space", free_in_tables(cx, sql).await),
        BackendSql::Sqlite(sql) => diagnosis.add("free space", free_in_file(cx, sql).await),
    }
}

pub(super) async fn missing(cx: &SqlDoctorContext<'_>, error: &StoreError) -> Finding {
    let create = format!("run your Migrator, or `{}`", cx.store.command("migrate up"));
    let fix = match other_prefixes(cx).await.as_slice() {
        [] => create,
        found => format!(
            "use one of the outboxes that this database has, with {}; to create another one, {create}",
            found
                .iter()
                .map(|prefix| format!("`--prefix {}`", shell(prefix)))
                .collect::<Vec<_>>()
                .join(" or ")
        ),
    };
    Finding::error(
        "tables-missing",
        error.to_string(),
        "nothing can be saved in these tables, and relays don't start",
        fix,
    )
}

/// Returns the table name prefixes of other outboxes in the same schema. The operator may have forgotten to pass a
/// prefix.
async fn other_prefixes(cx: &SqlDoctorContext<'_>) -> Vec<String> {
    let sql = cx.store.dialect.doctor.outboxes;
    let found = cx.store.db.query_all_raw(cx.store.statement(sql, &Params::default())).await;
    let names =
        found.unwrap_or_default().into_iter().filter_map(|row| row.try_get::<String>("", "name").ok());
    let ours = cx.store.names.names().raw("outbox_lanes");
    let others = names.filter(|name| !name.eq_ignore_ascii_case(&ours));
    others
        .filter_map(|name| Some(name.strip_suffix("outbox_lanes")?.to_owned()))
        .filter(|prefix| !prefix.is_empty())
        .collect()
}

async fn migrations(cx: &SqlDoctorContext<'_>) -> CheckResult {
    let states = migration_states(cx.store.connection(), cx.store.names.names()).await?;
    // The tables exist, so if no migration is recorded, a Migrator records them elsewhere.
    let unrecorded = states.iter().filter(|state| state.recorded_in.is_none());
    let missing: Vec<_> = unrecorded.map(|state| state.name.as_str()).collect();
    if missing.is_empty() || missing.len() == states.len() {
        return Ok(Vec::new());
    }
    Ok(vec![Finding::error(
        "migration-missing",
        format!("migrations not recorded as applied: {}", missing.join(", ")),
        "the tables are outdated",
        format!("run `{}`, or `migrate` in your service", cx.store.command("migrate up")),
    )])
}

/// An index in the database.
struct ExistingIndex {
    table: &'static str,
    name: String,
    columns: String,
    definition: String,
    is_valid: bool,
}

async fn indexes(cx: &SqlDoctorContext<'_>) -> CheckResult {
    let mut existing = Vec::new();
    for (table, name) in
        GROWING_TABLES.into_iter().chain([("keys", "outbox_keys"), ("effects", "outbox_effects")])
    {
        let rows = cx.store.db.query_all_raw(
            cx.store.statement(cx.store.dialect.doctor.indexes, &cx.store.catalogue_params(name)),
        );
        for row in rows.await? {
            existing.push(ExistingIndex {
                table,
                name: row.try_get("", "name")?,
                columns: row.try_get::<Option<String>>("", "columns")?.unwrap_or_default(),
                definition: row.try_get("", "definition")?,
                is_valid: row.try_get("", "is_valid")?,
            });
        }
    }
    let expected = expected::indexes(cx.store.dialect.backend);
    let mut findings: Vec<_> = expected.iter().filter_map(|index| compared(cx, index, &existing)).collect();
    let names = cx.store.names.names();
    let is_ours = |name: &str| expected.iter().any(|index| names.raw(&index.name).eq_ignore_ascii_case(name));
    let foreign = existing
        .iter()
        .filter(|index| matches!(index.table, "outbox" | "deliveries") && !is_ours(&index.name));
    findings.extend(foreign.filter_map(|index| prevents_hot(cx, index)));
    Ok(findings)
}

fn compared(
    cx: &SqlDoctorContext<'_>,
    index: &expected::Index,
    existing: &[ExistingIndex],
) -> Option<Finding> {
    let raw = cx.store.names.names().raw(&index.name);
    let mut create = cx.store.names.fill(&index.create);
    if let BackendSql::Postgres(sql) = &cx.store.dialect.doctor.backend {
        let (from, to) = sql.create_online;
        create = create.replace(from, to);
    }
    // SeaORM's schema sync creates the unique index with a name of its own.
    let is_same = |found: &&ExistingIndex| {
        found.name.eq_ignore_ascii_case(&raw)
            || (index.name == "outbox_message_id" && found.columns == index.columns)
    };
    let found = existing.iter().filter(|found| found.table == index.table).find(is_same);
    let Some(found) = found else {
        return Some(Finding::error(
            "index-missing",
            format!("index {raw} on ({}) is missing", index.columns),
            "queries read the whole table instead, or duplicates are no longer rejected",
            create,
        ));
    };
    if let BackendSql::Postgres(sql) = &cx.store.dialect.doctor.backend
        && !found.is_valid
    {
        return Some(Finding::error(
            "index-invalid",
            format!("index {raw} is invalid, because its creation was interrupted"),
            "the database maintains it but can't use it",
            format!("{}{}", sql.rebuild, cx.store.names.qualified(&index.name)),
        ));
    }
    let plain = |columns: &str| columns.replace(['"', '`', ' '], "").to_ascii_lowercase();
    (plain(&found.columns) != plain(&index.columns)).then(|| {
        Finding::error(
            "index-differs",
            format!("index {raw} is on ({}) instead of ({})", found.columns, index.columns),
            "queries read the whole table instead, or duplicates are no longer rejected",
            format!("drop index {}, then {}", prose(raw), code(&create)),
        )
    })
}

/// Columns changed by a claim.
const CHANGED_BY_CLAIMS: [&str; 7] =
    ["status", "attempts", "claims", "claimed_by", "lease_token", "lease_expires_at", "crashes"];

/// Finds an index that prevents PostgreSQL's HOT updates, so that every claim writes to all indexes.
fn prevents_hot(cx: &SqlDoctorContext<'_>, index: &ExistingIndex) -> Option<Finding> {
    let BackendSql::Postgres(sql) = &cx.store.dialect.doctor.backend else { return None };
    let words = index.definition.split(|c: char| !c.is_alphanumeric() && c != '_');
    let named = words.skip_while(|word| *word != "USING").find(|word| CHANGED_BY_CLAIMS.contains(word))?;
    Some(Finding::warning(
        "index-ends-hot",
        format!("index {} contains {named}, which every claim changes", index.name),
        "each claim and mark writes to all indexes of the table, which grow",
        format!("{}{}", sql.drop_online, cx.store.names.in_schema(&index.name)),
    ))
}

/// Offers the index of aggregates for a large outbox whose newest events have some.
async fn offer_aggregate_index(cx: &SqlDoctorContext<'_>) -> CheckResult {
    const WITH_AGGREGATE: &str =
        "SELECT id FROM (SELECT id, aggregate_id FROM {outbox} ORDER BY id DESC LIMIT 1000) AS newest
         WHERE aggregate_id IS NOT NULL LIMIT 1";
    let store = cx.store;
    let estimate = store.statement(store.dialect.doctor.outbox_rows, &store.catalogue_params("outbox"));
    let rows = store.db.query_one_raw(estimate).await?.map_or(Ok(0), |row| count(&row, "n"))?;
    if rows < cx.options.large_table
        || aggregate_index::exists(store).await?
        || store.search(WITH_AGGREGATE, &Params::default()).await?.is_empty()
    {
        return Ok(Vec::new());
    }
    Ok(vec![no_aggregate_index(
        rows,
        store.statement(store.dialect.doctor.create_aggregate_index, &Params::default()).sql,
    )])
}

async fn number(cx: &SqlDoctorContext<'_>, sql: &str) -> Result<i64, super::CheckFailed> {
    let row = cx.store.db.query_one_raw(cx.store.statement(sql, &Params::default())).await?;
    Ok(row.map_or(Ok(0), |row| row.try_get("", "n"))?)
}

async fn seeds(cx: &SqlDoctorContext<'_>) -> CheckResult {
    let mut findings = Vec::new();
    let seed = |table| expected::seed(&cx.store.names, cx.store.dialect.backend, table).unwrap_or_default();
    let lock = "SELECT COUNT(*) AS n FROM {control} WHERE kind = {kind lock} AND name = 'purge'";
    if number(cx, lock).await? == 0 {
        findings.push(Finding::error(
            "purge-lock-missing",
            format!("{} has no row ('lock', 'purge')", cx.store.names.qualified("outbox_control")),
            "every purge assumes that another one is running, so nothing is purged",
            seed("control"),
        ));
    }
    let lanes = number(cx, "SELECT COUNT(*) AS n FROM {lanes}").await?;
    if lanes != 256 {
        findings.push(Finding::error(
            "lanes-missing",
            format!("{} has {lanes} rows instead of 256", cx.store.names.qualified("outbox_lanes")),
            "ordered rows of a missing lane are never claimed",
            seed("lanes"),
        ));
    }
    Ok(findings)
}

async fn purges(cx: &SqlDoctorContext<'_>) -> CheckResult {
    let sql = "SELECT COUNT(*) AS n, MIN(finished_at) AS since
          FROM (SELECT finished_at FROM {outbox}
                 WHERE finished_at < :before AND status = 'dispatched'
                 ORDER BY finished_at
                 LIMIT :limit) AS old";
    let day = Duration::from_hours(24);
    let before = before(cx.at, cx.options.retention.saturating_add(day));
    let params = Params::default().with("before", cx.store.dialect.time(before)).with("limit", MAX_COUNTED);
    let Some(row) = cx.store.search(sql, &params).await?.pop() else { return Ok(Vec::new()) };
    let n: i64 = row.try_get("", "n")?;
    let since: Option<DateTime<Utc>> = row.try_get("", "since")?;
    Ok(Vec::from_iter(since.map(|since| purge_behind(cx, n.unsigned_abs(), n == MAX_COUNTED, since))))
}

async fn versions(cx: &SqlDoctorContext<'_>, sql: &Postgres) -> CheckResult {
    let mut findings = Vec::new();
    for (_, name) in GROWING_TABLES {
        let statement = cx.store.statement(sql.versions, &cx.store.catalogue_params(name));
        let Some(row) = cx.store.db.query_one_raw(statement).await? else { continue };
        let cleaned: Option<DateTime<Utc>> = row.try_get("", "cleaned")?;
        let live = count(&row, "live")?;
        let dead = count(&row, "dead")?;
        if dead > cx.options.dead_versions && dead > live {
            let table = cx.store.names.qualified(name);
            findings.push(Finding::warning(
                "dead-row-versions",
                format!(
                    "table {table} has {dead} dead row versions and {live} live ones; last cleanup: {}",
                    cleaned.map_or_else(|| "never".to_owned(), time)
                ),
                "they slow down claims; autovacuum is off, too slow, or blocked by an old transaction",
                format!("{}{table}", sql.vacuum),
            ));
        }
    }
    Ok(findings)
}

async fn index_size(cx: &SqlDoctorContext<'_>, sql: &Postgres) -> CheckResult {
    let mut findings = Vec::new();
    for name in ["outbox_live", "outbox_live_key", "outbox_deliveries_live", "outbox_deliveries_live_key"] {
        let index = cx.store.names.qualified(name);
        let params = Params::default().with("index", index.as_str());
        let statement = cx.store.statement(sql.index_size, &params);
        let Some(row) = cx.store.db.query_one_raw(statement).await? else { continue };
        let size = count(&row, "bytes")?;
        let rows = count(&row, "n")?;
        if size > cx.options.bytes && size > rows.saturating_mul(MAX_BYTES_PER_ROW) {
            findings.push(Finding::warning(
                "index-grown",
                format!("index {index} has {size} bytes for about {rows} live rows"),
                "it grew with a past backlog, and slows down claims",
                format!("{}{index}", sql.rebuild),
            ));
        }
    }
    Ok(findings)
}

async fn free_in_tables(cx: &SqlDoctorContext<'_>, sql: &MySql) -> CheckResult {
    let mut findings = Vec::new();
    for (_, name) in GROWING_TABLES {
        let statement = cx.store.statement(sql.free, &cx.store.catalogue_params(name));
        let Some(row) = cx.store.db.query_one_raw(statement).await? else { continue };
        let table = cx.store.names.qualified(name);
        let space = (count(&row, "used")?, count(&row, "free")?);
        findings.extend(unused(cx, &format!("table {table}"), space, format!("{}{table}", sql.shrink)));
    }
    Ok(findings)
}

async fn free_in_file(cx: &SqlDoctorContext<'_>, sql: &Sqlite) -> CheckResult {
    let mut numbers = [0; 3];
    for (number, sql) in numbers.iter_mut().zip(sql.pages) {
        let row = pragma(cx, sql).await?;
        *number = row.map_or(Ok(0), |row| row.try_get_by_index::<i64>(0))?.unsigned_abs();
    }
    let [size, pages, free] = numbers;
    let space = (pages.saturating_sub(free).saturating_mul(size), free.saturating_mul(size));
    Ok(unused(cx, "the database file", space, sql.shrink.to_owned()).into_iter().collect())
}

/// Reports space that deleted rows have left, if it is more than the used space.
fn unused(cx: &SqlDoctorContext<'_>, what: &str, (used, free): (u64, u64), fix: String) -> Option<Finding> {
    (free > cx.options.bytes && free > used).then(|| {
        Finding::warning(
            "free-space",
            format!("{what} uses {used} bytes and has {free} bytes free"),
            "deleted rows left this space; the database reuses it but doesn't return it to the system",
            fix,
        )
    })
}
