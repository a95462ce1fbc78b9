//! Claims rows without an ordering key whose relay has stopped without reporting.

use super::{Claim, after_reset, unordered::free};
use crate::{
    db::{Name, Result, Time},
    rows::{Fields, Reader, Stored, date, queue_of},
    store::leases::add_renewals,
};
use chrono::TimeDelta;
use mongodb::bson::doc;
use outbox_core::spi::{Claimed, MAX_WINDOW, Recovery, Selection, store_rules::is_expired};
use std::collections::HashMap;

pub(in crate::store) async fn recover(claim: &Claim<'_>, recovery: Recovery) -> Result<Claimed> {
    let mut selection = Selection::new(claim.request, recovery);
    let mut chosen = Vec::new();
    for stored in abandoned_rows(claim).await? {
        let crashes = stored.row.crashes;
        let is_expired = stored.row.lease.is_some();
        if chosen.len() < claim.request.limit as usize && selection.recover(stored.id(), crashes, is_expired)
        {
            chosen.push(stored);
        }
    }
    let expired: Vec<_> =
        chosen.iter().filter(|stored| stored.row.lease.is_some()).map(|stored| vec![stored]).collect();
    claim.reset_expired(&expired, &selection.crashed, &selection.reset).await?;
    let pending: Vec<_> = chosen.iter().map(|stored| after_reset(stored, &selection.crashed)).collect();
    let pending: Vec<_> = pending.iter().collect();
    claim.take(&pending).await?;
    let mut won = claim.won(&pending, Fields::All).await?;
    won.sort_by_key(|stored| (stored.row.turn_at, stored.id()));
    claim.result(won, Claimed { needs_idle_relay: selection.needs_idle_relay, ..Claimed::default() }).await
}

/// Returns the unordered rows of crashed relays, oldest first. It scans only up to the first claimable row of
/// each event type, so a backlog adds no cost.
async fn abandoned_rows(claim: &Claim<'_>) -> Result<Vec<Stored>> {
    let firsts = first_free(claim).await?;
    let mut ranges = Vec::new();
    let mut others = Vec::new();
    for event in claim.request.routes {
        let Some((turn, id)) = firsts.get(&queue_of(event, false)) else {
            others.push(event.clone());
            continue;
        };
        // Any number of rows can have the same `turn_at`, so the id breaks ties.
        let earlier = doc! { "turn_at": claim.turns_until(*turn - TimeDelta::milliseconds(1)) };
        ranges.extend(
            [earlier, doc! { "turn_at": date(*turn), "_id": { "$lt": id } }]
                .map(|range| (vec![event.clone()], range)),
        );
    }
    ranges.push((others, doc! {}));
    let suspect = doc! { "lease": { "$exists": false }, "crashes": { "$gt": 0 } };
    let mut rows = Vec::new();
    for (events, mut filter) in ranges {
        filter.insert("$or", vec![doc! { "lease.until": { "$lte": date(claim.now) } }, suspect.clone()]);
        rows.extend(claim.oldest(&events, false, &filter, MAX_WINDOW, Fields::State).await?);
    }
    add_renewals(claim.db, claim.table, &mut rows, Some(claim.now)).await?;
    rows.retain(|stored| stored.row.lease.is_none() || is_expired(&stored.row, claim.now));
    rows.sort_by_key(|stored| (stored.row.turn_at, stored.id()));
    Ok(rows)
}

/// Returns the position in claim order (`turn_at` and id) of each event type's first claimable row without an ordering
/// key.
async fn first_free(claim: &Claim<'_>) -> Result<HashMap<String, (Time, i64)>> {
    let mut is_free = free();
    is_free.insert("turn_at", claim.turns_until(claim.now));
    let first = vec![
        doc! { "$match": is_free },
        doc! { "$sort": { "queue": 1, "turn_at": 1, "_id": 1 } },
        doc! { "$limit": 1 },
        doc! { "$project": { "queue": 1, "turn_at": 1 } },
    ];
    let queues = claim.request.routes.iter().map(|event| queue_of(event, false)).collect();
    let firsts = claim.db.for_each(Name::Rows(claim.table), "queue", queues, first).all().await?;
    let position = |row: Reader<'_>| Some((row.text("queue")?, (row.time("turn_at")?, row.number("_id")?)));
    Ok(firsts.iter().map(Reader::new).filter_map(position).collect())
}
