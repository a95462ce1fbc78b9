//! Detects Citus, on which a change and its event can commit separately.

use super::{CheckTarget, SetupResult, risk};
use crate::sql::{
    names::TABLES,
    setup::{CITUS, CITUS_DISTRIBUTES, CITUS_MANAGES},
};
use sea_orm::ConnectionTrait;

const FIX: &str = "keep the outbox and the tables that change with its events on one plain PostgreSQL, or give each shard an \
    outbox of its own";

pub(super) async fn citus(target: &CheckTarget<'_, impl ConnectionTrait>) -> SetupResult {
    if !target.finds(CITUS).await? {
        return Ok(Vec::new());
    }
    let tables = TABLES.map(|(_, table)| table);
    let managed = |(table, _)| {
        let what = format!("Citus manages the table {}", target.quoted(table));
        let why = "claims fail, and events can be lost or reordered";
        let fix = format!("undo that with `undistribute_table`, and {FIX}");
        risk("citus-table", &target.tables.raw(table), &what, why, &fix).fatal()
    };
    let mut risks: Vec<_> =
        target.query_each(CITUS_MANAGES, &tables).await?.into_iter().map(managed).collect();
    if target.finds(CITUS_DISTRIBUTES).await? {
        let what = "the database has distributed tables of Citus, which isn't supported";
        let why = "a lost reply to a commit can leave a change without its event, or repeat an effect of `Tx`: Citus commits on one \
            worker and on the coordinator separately";
        risks.push(risk("citus", "database", what, why, FIX));
    }
    Ok(risks)
}
