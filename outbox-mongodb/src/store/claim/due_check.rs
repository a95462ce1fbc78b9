//! Checks whether a claim or a recovery could find a row, for a relay with many event types.

use crate::{
    db::{Db, Name, Result},
    rows::{date, live_queues, queued_event},
    setup::index,
    store::Shared,
};
use mongodb::bson::doc;
use outbox_core::{
    EventName,
    spi::{MANY_ROUTES, delivery::Table},
};

/// Reads only the queues that have unfinished rows. For a few event types it returns true, because a poll costs no more.
pub(in crate::store) async fn may_have_due_rows(
    db: &Db,
    shared: &Shared,
    routes: &[EventName],
) -> Result<bool> {
    if routes.len() <= MANY_ROUTES {
        return Ok(true);
    }
    for table in Table::ALL {
        let mut queues = live_queues(db, table).await?;
        queues.retain(|queue| queued_event(queue).is_some_and(|event| routes.contains(&event)));
        if queues.is_empty() {
            continue;
        }
        let now = date(shared.placement.clock(db, table).await?);
        // A lease that seems to have expired can have been renewed, which only makes the relay poll.
        let due = doc! { "queue": { "$exists": true, "$in": queues }, "turn_at": { "$lte": &now }, "lease.until": { "$not": { "$gt": &now } } };
        if db.query(Name::Rows(table), due).index(index::QUEUE).exists().await? {
            return Ok(true);
        }
    }
    Ok(false)
}
