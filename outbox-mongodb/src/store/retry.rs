//! Makes rows due early: those of a handler that works again, and those that were stored while the clock was ahead.

use crate::{
    db::{Db, Name, Result, Time, Update},
    rows::{Fields, Stored, date, live_queues, queues_of, read},
    setup::index,
};
use mongodb::bson::doc;
use outbox_core::{
    ErrorClass,
    spi::{
        CLOCK_TOLERANCE, RetryFailing, RetryReport,
        delivery::Table,
        store_rules::{after, before, is_ahead, make_due, retry_early},
    },
};

/// The maximum number of not yet due rows to scan per queue, when searching for rows that were stored while the
/// database's clock was ahead. A queue can have millions of scheduled rows.
const MAX_SCAN_ROWS: i32 = 1_000;

pub(super) async fn retry_failing(db: &Db, request: &RetryFailing<'_>) -> Result<RetryReport> {
    let table = Table::of_events(request.events);
    let now = db.clock().await?;
    let only_wait: Vec<_> =
        ErrorClass::ALL.iter().filter(|class| class.uses_no_attempt()).map(|class| class.as_str()).collect();
    let of_outage = doc! {
        "error.class": { "$ne": ErrorClass::Delayed.as_str() }, "failing_since": { "$gte": date(before(now, request.failing_for)) },
    };
    // These are the conditions of `retry_early`, so that other rows don't fill the limit.
    let filter = doc! {
        "queue": { "$in": queues_of(request.events) },
        "turn_at": { "$gt": date(now), "$lte": date(after(now, request.longest_delay)) },
        "$expr": { "$eq": ["$turn_at", "$available_at"] },
        "$or": [{ "error.class": { "$in": only_wait } }, of_outage],
        "progress": { "$not": { "$elemMatch": { "handler": request.handler, "state": { "$ne": "again" } } } },
    };
    let query = db.query(Name::Rows(table), filter).index(index::QUEUE).limit(request.limit);
    let found = read(query, Fields::WithoutPayload).await?;
    let retried = |stored: &Stored| {
        let mut row = stored.row.clone();
        retry_early(&mut row, request, now).then(|| stored.changed_to(&row))?
    };
    let rows = db.update(Name::Rows(table), found.iter().filter_map(retried).collect()).await?;
    Ok(RetryReport { rows, is_complete: found.len() < request.limit as usize })
}

/// Finds rows that were stored while the database's clock was ahead. Only the next [`MAX_SCAN_ROWS`]
/// upcoming rows of each queue are scanned, so it can miss some.
pub(super) async fn stored_ahead(db: &Db, table: Table, now: Time) -> Result<Vec<Stored>> {
    let soon = date(after(now, CLOCK_TOLERANCE));
    let is_new = doc! { "available_at": { "$gt": &soon }, "error": { "$exists": false }, "lease": { "$exists": false } };
    let mut stages = vec![
        doc! { "$match": { "turn_at": { "$gt": soon } } },
        doc! { "$sort": { "queue": 1, "turn_at": 1, "_id": 1 } },
        doc! { "$limit": MAX_SCAN_ROWS },
        doc! { "$match": is_new },
    ];
    stages.extend(Fields::WithoutPayload.stage());
    let queues = live_queues(db, table).await?;
    let mut rows = read(db.for_each(Name::Rows(table), "queue", queues, stages), Fields::All).await?;
    rows.retain(|stored| is_ahead(&stored.row, table, now));
    Ok(rows)
}

pub(super) async fn correct_due_times(db: &Db, now: Time) -> Result<u64> {
    let mut corrected = 0;
    for table in Table::ALL {
        let due = |stored: &Stored| {
            let mut row = stored.row.clone();
            make_due(&mut row, now);
            stored.changed_to(&row)
        };
        let updates: Vec<Update> = stored_ahead(db, table, now).await?.iter().filter_map(due).collect();
        corrected += db.update(Name::Rows(table), updates).await?;
    }
    Ok(corrected)
}
