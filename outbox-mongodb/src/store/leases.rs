//! Renews leases, and ends those that have expired.
//!
//! A claim writes the initial expiry time into the row. A renewal must not write the row, because the
//! transaction of a running handler would then conflict when it stores its progress. Instead, a renewal
//! writes a separate document, and then checks that the row still has its token. A transaction that ends an
//! expired lease writes the same document, so in a race at least one side detects the other.

use crate::{
    db::{Db, Name, Result, Time, Update},
    rows::{Fields, Reader, Stored, binary, by_ids, date},
};
use mongodb::bson::doc;
use outbox_core::{
    RowId,
    spi::{
        LeaseToken, Renewal, RenewalReport,
        delivery::Table,
        store_rules::{after, is_expired},
    },
};
use std::collections::{BTreeSet, HashMap};

/// Returns the id of the document that stores a lease's renewed expiry time. `row` is the id as operators see it, which
/// is negative for a delivery.
fn lease_id(row: RowId, token: LeaseToken) -> String {
    format!("{row}:{}", token.0)
}

fn id_of(table: Table, stored: &Stored) -> Option<String> {
    Some(lease_id(table.id(stored.id()), stored.row.lease.as_ref()?.token))
}

fn extend_until(id: String, until: Time) -> Update {
    Update::upsert(id, doc! { "$max": { "until": date(until) }, "$inc": { "writes": 1 } })
}

pub(super) async fn renew(db: &Db, renewal: &Renewal<'_>) -> Result<RenewalReport> {
    let until = after(db.clock().await?, renewal.lease);
    let renewals = renewal.rows.iter().map(|(row, token)| extend_until(lease_id(*row, *token), until));
    db.update(Name::Leases, renewals.collect()).await?;
    let tokens: BTreeSet<_> = renewal.rows.iter().map(|(_, token)| token.0).collect();
    let filter = doc! { "lease.token": { "$in": tokens.into_iter().map(binary).collect::<Vec<_>>() } };
    let mut held = BTreeSet::new();
    for table in Table::ALL {
        let own = renewal
            .rows
            .iter()
            .filter(|(row, _)| Table::of(*row) == table)
            .map(|(row, _)| table.id(*row))
            .collect();
        for Stored { row, .. } in by_ids(db, table, own, filter.clone(), Fields::State).await? {
            held.extend(row.lease.map(|lease| (table.id(row.id), lease.token)));
        }
    }
    let lost = renewal.rows.iter().filter(|lease| !held.contains(lease)).copied().collect();
    Ok(RenewalReport { lost, skipped: Vec::new() })
}

/// Updates the lease expiry times in `rows` with their renewals, which are stored in a separate collection. If
/// `expired_at` is set, only leases that appear expired at that time are looked up.
pub(super) async fn add_renewals(
    db: &Db,
    table: Table,
    rows: &mut [Stored],
    expired_at: Option<Time>,
) -> Result<()> {
    let is_wanted = |stored: &&Stored| expired_at.is_none_or(|now| is_expired(&stored.row, now));
    let ids: Vec<_> = rows.iter().filter(is_wanted).filter_map(|stored| id_of(table, stored)).collect();
    if ids.is_empty() {
        return Ok(());
    }
    let renewals = db.query(Name::Leases, doc! { "_id": { "$in": ids } }).all().await?;
    let renewals: HashMap<_, _> = renewals
        .iter()
        .map(Reader::new)
        .filter_map(|lease| lease.text("_id").zip(lease.time("until")))
        .collect();
    for stored in rows {
        let until = id_of(table, stored).and_then(|id| renewals.get(&id));
        if let Some((lease, until)) = stored.row.lease.as_mut().zip(until) {
            lease.expires_at = lease.expires_at.max(*until);
        }
    }
    Ok(())
}

/// Applies stored renewals to `rows`, and locks the leases that are still expired, so that they can't be
/// renewed until the transaction ends.
pub(super) async fn lock_expired(tx: &Db, table: Table, rows: &mut [Stored], now: Time) -> Result<()> {
    add_renewals(tx, table, rows, Some(now)).await?;
    let expired = rows.iter().filter(|stored| is_expired(&stored.row, now));
    let held = expired.filter_map(|stored| {
        Some(extend_until(id_of(table, stored)?, stored.row.lease.as_ref()?.expires_at))
    });
    tx.update(Name::Leases, held.collect()).await.map(drop)
}
