//! Checks row-level security, the search path and the encoding on PostgreSQL. Other databases have none of these problems.

use super::{CheckTarget, Impact, SetupProblem, SetupResult};
use crate::sql::{Fault, fault, setup as sql};
use outbox_core::spi::{code, shell};
use sea_orm::{ConnectionTrait, DbErr};

/// Reports row-level security policies that can hide rows from this login. With `all_logins`, it also checks other logins
/// that could run a relay.
pub(crate) async fn row_security(
    target: &CheckTarget<'_, impl ConnectionTrait>,
    all_logins: bool,
) -> SetupResult {
    let mut problems = Vec::new();
    if !target.is_postgres() {
        return Ok(problems);
    }
    let tables = ["outbox", "outbox_deliveries", "outbox_lanes", "outbox_control"];
    for (name, row) in target.query_each(sql::ROW_SECURITY, &tables).await? {
        let login: String = row.try_get("", "login")?;
        let is_own: bool = row.try_get("", "is_own")?;
        if !is_own && !all_logins {
            continue;
        }
        let table = target.quoted(name);
        let has_policy: bool = row.try_get("", "has_policy")?;
        let impact = match (is_own, has_policy) {
            (true, false) => Impact::Fatal,
            (true, true) if name == "outbox" && target.finds(sql::ALL_HIDDEN).await? => Impact::Unhealthy,
            (true, true) => Impact::Risk,
            (false, _) => Impact::Warning,
        };
        let hides = if has_policy && impact != Impact::Unhealthy { "can hide" } else { "hides" };
        problems.push(SetupProblem {
            code: "row-security",
            subject: target.tables.raw(name),
            impact,
            what: format!("row-level security {hides} rows of {table} from the login {login}"),
            why: "a relay with this login doesn't deliver their events",
            fix: format!(
                "run {}, and drop restrictive policies",
                code(&format!("CREATE POLICY relay ON {table} TO {login} USING (true)"))
            ),
        });
    }
    Ok(problems)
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

pub(crate) async fn search_path(target: &CheckTarget<'_, impl ConnectionTrait>) -> SetupResult {
    let mut problems = Vec::new();
    if !target.is_postgres() || target.tables.schema_name().is_some() {
        return Ok(problems);
    }
    for (index, row) in target.query(sql::SCHEMAS, "outbox").await?.iter().enumerate() {
        let schema: String = row.try_get("", "name")?;
        let first: String = row.try_get("", "first")?;
        if index == 0 && schema != first {
            problems.push(SetupProblem {
                code: "outbox-shared",
                subject: row.try_get("", "bare")?,
                impact: if row.try_get("", "has_tenants")? { Impact::Risk } else { Impact::Warning },
                what: format!("the outbox is in the schema {schema}, not in {first}, which is first in the search path"),
                why: "relays handle the events of all logins and tenants that find it there",
                fix: format!("if that is intended, name the schema in `TableNames`; otherwise run `outbox --schema {} migrate up`", shell(&first)),
            });
        } else if index > 0 && is_abandoned(target, &schema).await? {
            problems.push(SetupProblem {
                code: "outbox-hidden",
                subject: row.try_get("", "bare")?,
                impact: Impact::Warning,
                what: format!("events wait in the outbox of the schema {schema}, which has no relay and is later in the search path"),
                why: "relays with this search path don't deliver them",
                fix: format!("run a relay with the schema {schema} in its `TableNames`"),
            });
        }
    }
    Ok(problems)
}

async fn is_abandoned(
    target: &CheckTarget<'_, impl ConnectionTrait>,
    quoted_schema: &str,
) -> Result<bool, DbErr> {
    let names = target.tables.for_backend(target.db.get_database_backend());
    let [outbox, control] =
        ["outbox", "outbox_control"].map(|table| format!("{quoted_schema}.{}", names.bare(table)));
    match target.db.execute_unprepared(&sql::with_index_plans(&sql::is_abandoned(&outbox, &control))).await {
        // An outbox that this login can't read belongs to another application.
        Err(error) if matches!(fault(&error), Fault::Denied | Fault::Schema) => Ok(false),
        found => Ok(found?.rows_affected() > 0),
    }
}

pub(crate) async fn encoding(target: &CheckTarget<'_, impl ConnectionTrait>) -> SetupResult {
    if !target.is_postgres() {
        return Ok(Vec::new());
    }
    let Some(row) = target.query(sql::NARROW_ENCODING, "outbox").await?.pop() else { return Ok(Vec::new()) };
    Ok(vec![SetupProblem {
        code: "encoding",
        subject: "database".to_owned(),
        impact: Impact::Warning,
        what: format!("the encoding of the database is {}", row.try_get_by_index::<String>(0)?),
        why: "events with other characters can't be saved, and such a message stops its consumer",
        fix: "use a database with the encoding UTF8".to_owned(),
    }])
}
