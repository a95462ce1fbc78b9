//! Checks row-level security, the search path and the encoding on PostgreSQL. Other databases have none of these problems.

use super::{CheckTarget, SetupResult, risk};
use crate::sql::{
    Fault,
    access::{Access, access},
    fault,
    names::TABLES,
    setup as sql,
};
use outbox_core::{
    RiskSeverity, SetupRisk,
    spi::{code, shell},
};
use sea_orm::{ConnectionTrait, DbErr};

/// The tables without whose rows no relay works. Services that don't use a feature can do without the others.
const ESSENTIAL_TABLES: [&str; 4] = ["outbox", "outbox_deliveries", "outbox_lanes", "outbox_control"];

/// Reports row-level security policies that can hide rows from this login. With `all_logins`, it also checks other logins
/// that could run a relay.
pub(crate) async fn row_security(
    target: &CheckTarget<'_, impl ConnectionTrait>,
    all_logins: bool,
) -> SetupResult {
    let mut risks = Vec::new();
    if !target.is_postgres() {
        return Ok(risks);
    }
    let tables = [&TABLES.map(|(_, table)| table)[..], &["outbox_migrations"]].concat();
    let mut rows = Vec::new();
    for (name, suspect) in target.query_each(sql::MAY_HAVE_POLICIES, &tables).await? {
        if all_logins || suspect.try_get("", "is_own")? {
            rows.extend(target.query(sql::ROW_SECURITY, name).await?.into_iter().map(|row| (name, row)));
        }
    }
    for (name, row) in rows {
        let login: String = row.try_get("", "login")?;
        let has_policy: bool = row.try_get("", "has_policy")?;
        let hides = if has_policy { "can hide" } else { "hides" };
        let what =
            format!("row-level security {hides} rows of {} from the login {login}", target.quoted(name));
        let why = "a relay with this login can leave events undelivered, repeat their effects, or keep deleted data";
        let fix =
            format!("run {}, and drop restrictive policies", code(&row.try_get::<String>("", "remedy")?));
        let found = risk("row-security", &target.tables.raw(name), &what, why, &fix);
        if row.try_get("", "is_own")? {
            risks.push(if !has_policy && ESSENTIAL_TABLES.contains(&name) { found.fatal() } else { found });
        } else if all_logins {
            risks.push(found.warning());
        }
    }
    Ok(risks)
}

/// Whether a risk is a policy that seems to hide the whole outbox from this login. A relay is then unhealthy, even if the risk is
/// accepted. It still starts, because an outbox that a purge has emptied looks the same.
pub(crate) async fn hides_all_events(
    target: &CheckTarget<'_, impl ConnectionTrait>,
    risk: &SetupRisk,
) -> Result<bool, DbErr> {
    Ok((risk.code(), risk.severity()) == ("row-security", RiskSeverity::Error)
        && risk.subject().ends_with("outbox")
        && target.finds(sql::ALL_HIDDEN).await?)
}

/// Whether the first schema of a custom search path lacks the outbox, and this login could create it there. An outbox
/// that the connection finds then belongs to a later schema.
pub(crate) async fn is_only_in_later_schema(
    target: &CheckTarget<'_, impl ConnectionTrait>,
) -> Result<bool, DbErr> {
    Ok(target.is_postgres()
        && target.tables.schema_name().is_none()
        && target.finds(sql::NEEDS_OWN_TABLES).await?)
}

pub(super) async fn search_path(target: &CheckTarget<'_, impl ConnectionTrait>) -> SetupResult {
    let mut risks = Vec::new();
    if target.tables.schema_name().is_some() {
        return Ok(risks);
    }
    for (index, row) in target.query(sql::SCHEMAS, "outbox").await?.iter().enumerate() {
        let (schema, first, bare, has_tenants): (String, String, String, bool) =
            row.try_get_many_by_index()?;
        if index == 0 && schema != first {
            let what = format!(
                "the outbox is in the schema {schema}, not in {first}, which is first in the search path"
            );
            let why = "relays handle the events of all logins and tenants that find it there";
            let fix = format!(
                "if that is intended, name the schema in `TableNames`; otherwise run `outbox --schema {} migrate up`",
                shell(&first)
            );
            let found = risk("outbox-shared", &bare, &what, why, &fix);
            risks.push(if has_tenants { found } else { found.warning() });
        } else if index > 0 && is_abandoned(target, &bare, "TRUE").await? {
            let what = format!(
                "events wait in the outbox of the schema {schema}, which has no relay and is later in the search path"
            );
            let why = "relays with this search path don't deliver them";
            let fix = format!("run a relay with the schema {schema} in its `TableNames`");
            let found = risk("outbox-hidden", &bare, &what, why, &fix);
            risks.push(if is_abandoned(target, &bare, sql::IS_NO_RESTART).await? {
                found
            } else {
                found.warning()
            });
        }
    }
    Ok(risks)
}

/// Whether events or deliveries that meet a condition wait in a schema without a relay.
async fn is_abandoned(
    target: &CheckTarget<'_, impl ConnectionTrait>,
    schema: &str,
    condition: &str,
) -> Result<bool, DbErr> {
    let names = target.tables.for_backend(target.db.get_database_backend());
    let in_schema = |table| format!("{}.{}", names.quoted(schema), names.bare(table));
    for table in ["outbox", "outbox_deliveries"] {
        // An outbox that this login can't read belongs to another application.
        if access(target.db, Some(schema), &target.tables.raw(table), "finished_at").await?
            != Access::Readable
        {
            continue;
        }
        let query =
            sql::is_abandoned(&in_schema(table), &in_schema("outbox_control"), &names.fill(condition));
        match target.db.execute_unprepared(&sql::with_index_plans(&query)).await {
            Ok(found) if found.rows_affected() > 0 => return Ok(true),
            Err(error) if !matches!(fault(&error), Fault::Denied | Fault::Schema) => return Err(error),
            _ => {}
        }
    }
    Ok(false)
}

pub(super) async fn encoding(target: &CheckTarget<'_, impl ConnectionTrait>) -> SetupResult {
    let Some(row) = target.query(sql::NARROW_ENCODING, "outbox").await?.pop() else { return Ok(Vec::new()) };
    let what = format!("the encoding of the database is {}", row.try_get_by_index::<String>(0)?);
    let why = "events with other characters can't be saved, and such a message stops its consumer";
    Ok(vec![risk("encoding", "database", &what, why, "use a database with the encoding UTF8").warning()])
}
