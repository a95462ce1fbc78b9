//! Detects tables that other tools have changed or emptied.

use super::{CheckTarget, MIGRATE, SetupResult, risk};
use crate::sql::{
    Dialect,
    entity_table::{EntityTable, UNLOGGED, storing_tables, unsafe_tables},
    names::TABLES,
};
use sea_orm::{ConnectionTrait, DbErr};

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
    let what = format!("rows of {} were deleted", target.quoted("outbox_lanes"));
    let why = "ordered events are never claimed";
    let found = risk("lanes-missing", &target.tables.raw("outbox_lanes"), &what, why, MIGRATE).fatal();
    Ok(Vec::from_iter(target.finds(LACKS_LANES).await?.then_some(found)))
}

pub(crate) async fn unique_index(target: &CheckTarget<'_, impl ConnectionTrait>) -> SetupResult {
    let sql = Dialect::of(target.db.get_database_backend())?.doctor.indexes;
    let mut risks = Vec::new();
    let wanted = [("outbox", "message_id, replay"), ("outbox_deliveries", "message_id, event_type, replay")];
    let indexes = target.query_each(sql, &wanted.map(|(table, _)| table)).await?;
    for (table, unique) in wanted {
        let own = indexes.iter().filter(|(name, _)| *name == table);
        let columns: Vec<Option<String>> =
            own.map(|(_, index)| index.try_get("", "columns")).collect::<Result<_, _>>()?;
        // An empty list means that the login can't see the indexes.
        if !columns.is_empty() && !columns.contains(&Some(unique.to_owned())) {
            let what = format!("{} has lost its unique index on ({unique})", target.quoted(table));
            let why = "a message can be stored and handled twice";
            let fix = "create it with the statement that `outbox doctor` prints";
            risks.push(risk("index-missing", &target.tables.raw(table), &what, why, fix).fatal());
        }
    }
    Ok(risks)
}

/// Reports tables that don't take part in transactions, or don't survive a crash.
pub(super) async fn storage(target: &CheckTarget<'_, impl ConnectionTrait>) -> SetupResult {
    let own = TABLES.map(|(_, table)| EntityTable::of_outbox(target.tables, table));
    let storing = storing_tables(target.db, own.into()).await?;
    let checked = storing.keys().cloned().collect();
    let mut risks = Vec::new();
    for (table, kind, fix) in unsafe_tables(target.db, &checked).await? {
        let what = format!("table {} is {kind}", table.quoted(target.db.get_database_backend()));
        let why = if kind == UNLOGGED {
            "a crash or a failover empties it"
        } else {
            "its changes don't commit or roll back with others"
        };
        for own in &storing[table] {
            let found = risk("table-unsafe", &own.name, &what, why, &fix);
            risks.push(if target.is_postgres() { found } else { found.fatal() });
        }
    }
    Ok(risks)
}
