//! Finds idle sessions that hold locks on outbox rows, such as that of a relay whose machine has vanished.

use super::{CheckResult, Finding, SqlDoctorContext};
use crate::{
    sql::{Fault, doctor::Sessions, fault, template::Params},
    store::SeaOrmStore,
};
use outbox_core::{RowId, spi::delivery::Table};
use sea_orm::{ConnectionTrait, DbErr};
use std::{collections::BTreeSet, time::Duration};

/// Selects the unfinished rows whose locks are checked, claimed rows first.
const ROWS: &str =
    "SELECT id FROM {outbox} WHERE finished_at IS NULL ORDER BY lease_token IS NULL, id LIMIT 500";
const FREE_ROWS: &str = "SELECT id FROM {with_ids outbox}{skip_locked}";
const FREE_LANES: &str = "SELECT {bigint lane} AS id FROM {lanes}{by_id} WHERE lane {ids}{skip_locked}";

/// The delay between the two checks for locked rows. A working relay releases its locks within this time.
const RECHECK_DELAY: Duration = Duration::from_millis(300);

type LockIds = BTreeSet<i64>;

pub(super) async fn idle_sessions(cx: &SqlDoctorContext<'_>, sql: &Sessions) -> CheckResult {
    let names = &cx.store.names;
    let params = Params::default()
        .with("table", names.qualified("outbox"))
        .with("deliveries", names.qualified("outbox_deliveries"))
        .with("lanes", names.qualified("outbox_lanes"));
    let sessions = cx.store.db.query_all_raw(cx.store.statement(sql.idle_with_locks, &params)).await?;
    if sessions.is_empty() {
        return Ok(Vec::new());
    }
    let (held, rows) = match locked(cx).await {
        Ok((rows, lanes)) if rows.is_empty() && lanes.is_empty() => return Ok(Vec::new()),
        Ok((rows, _)) => ("rows of the outbox stay locked", rows),
        Err(error) if fault(&error) == Fault::Denied => {
            ("it may have locked rows of the outbox", LockIds::new())
        }
        Err(error) => return Err(error.into()),
    };
    let subject = rows.into_iter().take(10).map(RowId).collect::<Vec<_>>();
    let mut findings = Vec::new();
    for row in sessions {
        let session: i64 = row.try_get("", "session")?;
        let age: i64 = row.try_get("", "age")?;
        let who: String = row.try_get("", "who")?;
        let end = sql.end_session.replace("{}", &session.to_string());
        let finding = Finding::warning(
            "rows-locked",
            format!("session {session} of {who} has been idle in a transaction for {age} s, and {held}"),
            "these events and later ones of their ordering keys wait until the transaction ends",
            format!(
                "the server soon ends the session of a vanished relay; end any other in its application, or run `{end}`"
            ),
        );
        findings.push(finding.about(subject.clone()));
    }
    Ok(findings)
}

/// Returns the ids of the event rows, and of the lanes, that are locked in two consecutive checks.
async fn locked(cx: &SqlDoctorContext<'_>) -> Result<(LockIds, LockIds), DbErr> {
    let [outbox, deliveries] = Table::ALL.map(|table| cx.store.of(table));
    let db = &cx.store.db;
    let tx = cx.store.begin().await?;
    let mut rows = [
        select(&outbox, &tx, ROWS, &LockIds::new()).await?,
        select(&deliveries, &tx, ROWS, &LockIds::new()).await?,
    ];
    tx.commit().await?;
    let mut lanes: LockIds = (0..256).collect();
    for pause in [Duration::ZERO, RECHECK_DELAY] {
        tokio::time::sleep(pause).await;
        let tx = cx.store.begin().await?;
        let [events, queued] = &mut rows;
        for (store, sql, ids) in [
            (&outbox, FREE_ROWS, events),
            (&deliveries, FREE_ROWS, queued),
            (&outbox, FREE_LANES, &mut lanes),
        ] {
            if !ids.is_empty() {
                *ids = &*ids - &select(store, &tx, sql, ids).await?;
            }
        }
        tx.rollback().await?;
    }
    let mut held = LockIds::new();
    for (table, ids) in Table::ALL.into_iter().zip(rows) {
        // A deleted row also appears to be locked, so keep only rows that still exist.
        if !ids.is_empty() {
            let kept =
                select(&cx.store.of(table), db, "SELECT id FROM {outbox} WHERE id {ids}", &ids).await?;
            held.extend(kept.into_iter().map(|id| table.id(RowId(id)).0));
        }
    }
    Ok((held, lanes))
}

async fn select(
    store: &SeaOrmStore,
    db: &impl ConnectionTrait,
    sql: &str,
    ids: &LockIds,
) -> Result<LockIds, DbErr> {
    let params = Params::default().with("ids", store.dialect.ids(ids.iter().copied()));
    db.query_all_raw(store.statement(sql, &params)).await?.iter().map(|row| row.try_get("", "id")).collect()
}
