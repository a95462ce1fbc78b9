//! Holds, which stop relays from claiming the ordering keys that a catch-up step is working on. Saves with
//! these keys aren't blocked.
//!
//! The step stores a hold before it takes its snapshot, and deletes it with its commit. A claim reads the holds after it has written
//! its leases, and releases the rows of these keys. So either the step sees the lease, or the claim sees the hold or the deliveries.

use super::control;
use crate::{
    db::{Db, Name, Result, Time, Update},
    rows::{Reader, date},
};
use mongodb::bson::{Bson, doc, oid::ObjectId};
use outbox_core::{
    StoreError, StoreErrorKind,
    spi::{
        delivery::{Table, queue_key},
        store_rules::after,
    },
};
use std::{collections::BTreeSet, time::Duration};

const HOLD: &str = "hold";

/// How long a catch-up (resending past events to a handler) can reserve ordering keys. A claim deletes an expired
/// reservation, whose process may have died, and the catch-up's current batch then can't commit.
const HOLD_TTL: Duration = Duration::from_secs(30);

/// A reservation of ordering keys while one batch of past events is resent to a handler. It blocks claims of these keys
/// in the outbox and in the handler's own queue.
pub(super) struct Hold {
    id: String,
    pub(super) keys: BTreeSet<String>,
}

fn field(table: Table) -> &'static str {
    if table == Table::Outbox { "events" } else { "deliveries" }
}

impl Hold {
    pub(super) async fn begin(db: &Db, handler: &str, keys: BTreeSet<String>, now: Time) -> Result<Self> {
        let id = control::id(HOLD, &ObjectId::new().to_hex());
        if !keys.is_empty() {
            let (events, deliveries): (Vec<_>, Vec<_>) =
                keys.iter().map(|key| (key, queue_key(handler, key))).unzip();
            let fields = doc! { field(Table::Outbox): events, field(Table::Deliveries): deliveries, "until": date(after(now, HOLD_TTL)) };
            db.update(Name::Control, vec![Update::upsert(&id, doc! { "$set": fields })]).await?;
        }
        Ok(Self { id, keys })
    }

    /// Deletes this reservation of ordering keys. Fails with a conflict if a claim has already deleted it as expired,
    /// because that claim may have leased rows of the keys.
    pub(super) async fn end(&self, db: &Db) -> Result<()> {
        if self.keys.is_empty() || db.delete(Name::Control, vec![Bson::from(&self.id)], doc! {}).await? == 1 {
            return Ok(());
        }
        Err(StoreError::new(
            StoreErrorKind::Conflict,
            "a step of the catch-up took too long to keep its ordering keys",
        ))
    }
}

/// Returns the ordering keys that can't be claimed because they are reserved for resending past events. Deletes expired
/// reservations.
pub(super) async fn held_keys(db: &Db, table: Table, now: Time) -> Result<BTreeSet<String>> {
    let mut keys = BTreeSet::new();
    for hold in db.query(Name::Control, control::of_kind(HOLD)).all().await? {
        let id = Vec::from_iter(hold.get("_id").cloned());
        // In a transaction, the delete fails instead of waiting for a step that is committing.
        let delete = |tx: Db| async move { tx.delete(Name::Control, id, doc! {}).await };
        if Reader::new(&hold).time("until") > Some(now) || db.try_transaction(delete).await.is_err() {
            let own = hold.get(field(table)).and_then(Bson::as_array).into_iter().flatten();
            keys.extend(own.filter_map(Bson::as_str).map(str::to_owned));
        }
    }
    Ok(keys)
}
