//! Detects Citus, on which a change and its event can commit separately.

use super::{CheckTarget, Impact, SetupProblem, SetupResult};
use crate::sql::{
    names::TABLES,
    setup::{CITUS, CITUS_DISTRIBUTES, CITUS_MANAGES},
};
use sea_orm::ConnectionTrait;

const FIX: &str = "keep the outbox and the tables that change with its events on one plain PostgreSQL, or give each shard an \
    outbox of its own";

pub(crate) async fn citus(target: &CheckTarget<'_, impl ConnectionTrait>) -> SetupResult {
    if !target.is_postgres() || !target.finds(CITUS).await? {
        return Ok(Vec::new());
    }
    let tables = TABLES.map(|(_, table)| table);
    let managed = |(table, _)| SetupProblem {
        code: "citus-table",
        subject: target.tables.raw(table),
        impact: Impact::Fatal,
        what: format!("Citus manages the table {}", target.quoted(table)),
        why: "claims fail, and events can be lost or reordered",
        fix: format!("undo that with `undistribute_table`, and {FIX}"),
    };
    let mut problems: Vec<_> =
        target.query_each(CITUS_MANAGES, &tables).await?.into_iter().map(managed).collect();
    if target.finds(CITUS_DISTRIBUTES).await? {
        problems.push(SetupProblem {
            code: "citus",
            subject: "database".to_owned(),
            impact: Impact::Risk,
            what: "the database has distributed tables of Citus, which isn't supported".to_owned(),
            why: "a lost reply to a commit can leave a change without its event, or repeat an effect of `Tx`: Citus commits on one \
                worker and on the coordinator separately",
            fix: FIX.to_owned(),
        });
    }
    Ok(problems)
}
