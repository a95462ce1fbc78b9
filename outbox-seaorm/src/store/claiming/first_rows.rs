//! Locks and reads the first rows of ordering keys: steps 3 and 4 of `claim_ordered`.

use super::{claim_unordered::bytes, turns::keys_params};
use crate::{
    connection::GuardedTransaction,
    sql::template::Param,
    store::{SeaOrmStore, convert::event_name},
};
use outbox_core::{
    RowId,
    spi::{ClaimRequest, LockedRow, delivery::event_type_of},
};
use sea_orm::{ConnectionTrait, DbErr, QueryResult};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// The select list from which [`FirstRows`] are read.
const STATE: &str = "id, ordering_key, event_type, event_version, payload_bytes, crashes,
        finished_at IS NOT NULL AS finished, status = 'dead' AND resolved_at IS NULL AS dead, replay > 0 AS is_replay,
        status = 'pending' AND available_at <= :now AS due, COALESCE(lease_expires_at > :now, FALSE) AS claimed,
        COALESCE(lease_expires_at <= :now, FALSE) AS expired, turn_at <= :now OR turn_at <= available_at AS has_turn";

/// Locks the listed rows and selects their current state. Skips rows that another transaction has locked.
const LOCK_ROWS: &str = "SELECT :columns FROM {with_ids outbox} ORDER BY id{skip_locked}";

/// The locked rows among which a claim chooses.
#[derive(Default)]
pub(super) struct FirstRows {
    pub(super) rows: Vec<LockedRow>,
    /// The keys to skip, because another transaction has locked or just deleted one of their rows.
    pub(super) held: BTreeSet<String>,
    /// The rows of each key whose locked rows are all unfinished and unclaimed, and have their turn.
    pub(super) with_turn: HashMap<String, Vec<RowId>>,
}

impl FirstRows {
    fn read(found: &[QueryResult], proceed: &[&str]) -> Result<Self, DbErr> {
        let mut first = Self::default();
        let mut unusual = Vec::new();
        for found in found {
            let row = locked_row(found, proceed)?;
            let is_free = !row.is_claimed && !row.is_expired && !found.try_get::<bool>("", "finished")?;
            if !row.is_replay && is_free && found.try_get("", "has_turn")? {
                first.with_turn.entry(row.key.clone()).or_default().push(row.id);
            } else {
                unusual.push(row.key.clone());
            }
            first.rows.push(row);
        }
        for key in &unusual {
            first.with_turn.remove(key);
        }
        Ok(first)
    }
}

/// Locks and returns the first `each + 1` unfinished rows of each key, and the rows in `replays`.
pub(super) async fn first_rows(
    tx: &GuardedTransaction,
    store: &SeaOrmStore,
    request: &ClaimRequest<'_>,
    keys: &[&String],
    replays: &[RowId],
    each: usize,
) -> Result<FirstRows, DbErr> {
    if keys.is_empty() && replays.is_empty() {
        return Ok(FirstRows::default());
    }
    let replays = replays.iter().map(|id| id.0);
    let params = keys_params(store.now(), keys.iter().copied(), request.proceed)
        .with("each", i64::try_from(each + 1).unwrap_or(i64::MAX))
        .with("columns", Param::Each(STATE, vec![store.now()]));

    // On PostgreSQL, one statement is enough if it could lock all the rows.
    if let Some(sql) = store.dialect.lock_runs {
        let params = params.clone().with("others", store.dialect.ids(replays.clone()));
        let rows = tx.query_all_raw(store.statement(sql, &params)).await?;
        let wanted = rows.first().map(|row| row.try_get::<i32>("", "wanted")).transpose()?;
        if wanted.is_some_and(|wanted| usize::try_from(wanted) == Ok(rows.len())) {
            return FirstRows::read(&rows, request.proceed);
        }
    }

    // Otherwise, find the rows first.
    let mut wanted = BTreeMap::new();
    if !keys.is_empty() {
        for row in tx.query_all_raw(store.statement(store.dialect.runs, &params)).await? {
            wanted.insert(row.try_get::<i64>("", "id")?, row.try_get::<String>("", "k")?);
        }
    }
    let ids: BTreeSet<_> = replays.chain(wanted.keys().copied()).collect();
    if ids.is_empty() {
        return Ok(FirstRows::default());
    }

    // Lock them. The rows that remain in `wanted` couldn't be locked.
    let params = params.with("ids", store.dialect.ids(ids.into_iter()));
    let found = tx.query_all_raw(store.statement(LOCK_ROWS, &params)).await?;
    let first = FirstRows::read(&found, request.proceed)?;
    for row in &first.rows {
        wanted.remove(&row.id.0);
    }
    Ok(FirstRows { held: wanted.into_values().collect(), ..first })
}

fn locked_row(row: &QueryResult, proceed: &[&str]) -> Result<LockedRow, DbErr> {
    let event = event_name(row)?;
    let blocks = row.try_get::<bool>("", "dead")? && !proceed.contains(&event_type_of(&event.name));
    Ok(LockedRow {
        id: RowId(row.try_get("", "id")?),
        key: row.try_get("", "ordering_key")?,
        event,
        bytes: bytes(row)?,
        crashes: u32::try_from(row.try_get::<i16>("", "crashes")?).unwrap_or(0),
        is_replay: row.try_get("", "is_replay")?,
        is_finished: row.try_get::<bool>("", "finished")? && !blocks,
        is_due: row.try_get("", "due")?,
        is_claimed: row.try_get("", "claimed")?,
        is_expired: row.try_get("", "expired")?,
    })
}
