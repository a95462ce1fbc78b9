//! Renews leases, if the lease token still matches.
//!
//! A relay has few connections, and a purge or a mark that waits for a lock occupies one. A renewal that gets none in time borrows
//! one from the application's pool.

use crate::{
    connection::{GuardedTransaction, TransactionTimeouts, WatchedPool},
    store::{SeaOrmStore, convert::store_error, retried},
};
use outbox_core::{
    RowId, StoreError,
    spi::{LeaseToken, Renewal, RenewalReport, delivery::Table},
};
use sea_orm::{ConnectionTrait, DbErr, Statement};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

/// The longest wait for one of the relay's connections before a renewal also requests one of the application.
const MAX_CONNECTION_WAIT: Duration = Duration::from_millis(500);

const LOCK: &str = "SELECT id FROM {with_ids outbox} AND lease_token = :token ORDER BY id{skip_locked}";
const RENEW: &str =
    "UPDATE {outbox}{by_id} SET lease_expires_at = :lease_ends WHERE id {ids} AND lease_token = :token";
const HELD: &str = "SELECT id FROM {outbox} WHERE id {ids} AND lease_token = :token";

pub(in crate::store) async fn renew(
    store: &SeaOrmStore,
    renewal: &Renewal<'_>,
) -> Result<RenewalReport, StoreError> {
    let mut claims: BTreeMap<(LeaseToken, bool), BTreeSet<i64>> = BTreeMap::new();
    for (id, token) in renewal.rows {
        claims.entry((*token, id.is_delivery())).or_default().insert(Table::of(*id).id(*id).0);
    }
    let mut renewed = RenewalReport::default();
    let has_borrowed = AtomicBool::new(false);
    for ((token, is_delivery), rows) in claims {
        let table = if is_delivery { Table::Deliveries } else { Table::Outbox };
        let claim = || async {
            let failed = |error| store_error("renew leases", error);
            let tx = begin(store, renewal.lease, &has_borrowed).await.map_err(failed)?;
            renew_claim(&store.of(table), tx, renewal, token, &rows).await.map_err(failed)
        };
        let (lost, skipped) = retried(claim).await?;
        let key = |id| (table.id(RowId(id)), token);
        renewed.lost.extend(lost.into_iter().map(key));
        renewed.skipped.extend(skipped.into_iter().map(key));
    }
    Ok(renewed)
}

/// Begins a transaction on the relay's pool, or on the application's if that is faster after a short wait. There is no wait once
/// the renewal `has_borrowed` a connection.
async fn begin(
    store: &SeaOrmStore,
    lease: Duration,
    has_borrowed: &AtomicBool,
) -> Result<GuardedTransaction, DbErr> {
    let Some(pools) = store.db.own_pools().filter(|pools| store.db.is_server() && pools.are_used()) else {
        return store.begin().await;
    };
    let borrow = async {
        if !has_borrowed.load(Relaxed) {
            tokio::time::sleep(MAX_CONNECTION_WAIT.min(lease / 10)).await;
        }
        let application = WatchedPool::new(pools.application.clone());
        application.begin(TransactionTimeouts::DEFAULT, store.dialect.index_plans).await
    };
    tokio::select! {
        biased;
        own = store.begin() => own,
        Ok(borrowed) = Box::pin(borrow) => {
            has_borrowed.store(true, Relaxed);
            Ok(borrowed)
        }
    }
}

type LeasedIds = BTreeSet<i64>;

/// Renews the leases of one claim. Returns the rows whose lease is lost, and the rows that were skipped because another
/// transaction has locked them.
async fn renew_claim(
    store: &SeaOrmStore,
    tx: GuardedTransaction,
    renewal: &Renewal<'_>,
    token: LeaseToken,
    rows: &LeasedIds,
) -> Result<(LeasedIds, LeasedIds), DbErr> {
    let params = |ids: &LeasedIds| {
        let ids = store.dialect.ids(ids.iter().copied());
        store.now().with("ids", ids).with("token", token.0)
    };
    let locked = ids(&tx, store.statement(LOCK, &params(rows))).await?;
    if !locked.is_empty() {
        let params = params(&locked).with("lease_ends", store.later(renewal.lease));
        store.execute(&tx, RENEW, &params).await?;
    }
    let rest: LeasedIds = rows.difference(&locked).copied().collect();
    // A row that is locked isn't lost.
    let mut held = LeasedIds::new();
    if !rest.is_empty() {
        held = ids(&tx, store.statement(HELD, &params(&rest))).await?;
    }
    tx.commit().await?;
    Ok((rest.difference(&held).copied().collect(), held))
}

async fn ids(tx: &GuardedTransaction, select: Statement) -> Result<LeasedIds, DbErr> {
    tx.query_all_raw(select).await?.iter().map(|row| row.try_get("", "id")).collect()
}
