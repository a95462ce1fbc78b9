//! Operator actions on a single row, such as replay and skip.

use super::Operated;
use crate::{
    db::{Db, Name, Result, Time},
    rows::{Fields, Stored, by_ids, insert, of_messages, touched},
    store::{effects, history, leases::lock_expired, mark::resolve_earlier},
};
use mongodb::bson::doc;
use outbox_core::{
    OutboxRow, RowId,
    operate::OperateError,
    spi::{
        RowState,
        delivery::Table,
        only_for_events,
        store_rules::{self, Rule, is_replayed, is_unresolved, operated, permit, uncertain_handlers},
    },
};

/// A row whose state permits an operator's action, with the transaction that has locked it.
struct Locked {
    tx: Db,
    table: Table,
    stored: Stored,
    /// All rows with the same message id as the locked row.
    copies: Vec<Stored>,
    now: Time,
}

impl Locked {
    /// Changes the row, and returns it with the result of the change.
    async fn change<T>(&self, change: impl FnOnce(&mut OutboxRow) -> T) -> Result<(OutboxRow, T)> {
        let mut row = self.stored.row.clone();
        let result = change(&mut row);
        self.tx.update(Name::Rows(self.table), Vec::from_iter(self.stored.changed_to(&row))).await?;
        Ok((row, result))
    }

    /// Inserts a row derived from the locked row, such as its replay. Returns the new id as operators see it, which is
    /// negative for a delivery.
    async fn insert(&self, row: OutboxRow) -> Result<RowId> {
        // Copying a row that this version can't fully parse would lose data.
        self.stored.clone().into_row()?;
        Ok(self.table.id(insert(&self.tx, self.table, vec![row]).await?[0]))
    }
}

async fn act<T, F>(
    db: &Db,
    id: RowId,
    rule: Rule,
    now: Option<Time>,
    action: impl Fn(Locked) -> F,
) -> Operated<T>
where
    F: Future<Output = Result<T>>,
{
    let table = Table::of(id);
    let now = db.clock(now).await?;
    let action = &action;
    let run = |tx: Db| async move {
        let mut rows = by_ids(&tx, table, vec![table.id(id)], doc! {}, Fields::All).await?;
        lock_expired(&tx, table, &mut rows, now).await?;
        let Some(stored) = rows.pop() else { return Ok(Err(OperateError::NotFound(id))) };
        let copies = of_messages(&tx, table, vec![stored.row.envelope.message_id]).await?;
        if let Err(refusal) =
            permit(&stored.row, is_replayed(&stored.row, &Stored::copies(&copies, &stored.row)), now, rule)
        {
            return Ok(Err(table.refused(refusal)));
        }
        // Lock the row: a replay doesn't change its dead letter, but must still conflict with a concurrent
        // skip.
        tx.update(Name::Rows(table), vec![touched([stored.id()])]).await?;
        action(Locked { tx, table, stored, copies, now }).await.map(Ok)
    };
    db.transaction(run).await?
}

pub(super) async fn replay(db: &Db, id: RowId, by: &str, reason: Option<&str>) -> Operated<RowId> {
    OperateError::check_texts(by, reason)?;
    let replay = |locked: Locked| async move {
        let dead = &locked.stored.row;
        effects::allow_repeats(&locked.tx, dead.envelope.message_id, &uncertain_handlers(dead)).await?;
        locked.insert(store_rules::new_replay(dead, operated(by, reason), locked.now)).await
    };
    act(db, id, RowState::replay, None, replay).await
}

pub(super) async fn process_again(db: &Db, id: RowId, by: &str, reason: Option<&str>) -> Operated<RowId> {
    OperateError::check_texts(by, reason)?;
    if id.is_delivery() {
        let delivery = by_ids(db, Table::Deliveries, vec![Table::Deliveries.id(id)], doc! {}, Fields::State)
            .await?
            .pop();
        return Err(
            delivery.map_or(OperateError::NotFound(id), |stored| only_for_events(id, stored.row.status))
        );
    }
    let again = |locked: Locked| async move {
        let (old, new) =
            locked.change(|old| store_rules::process_again(old, operated(by, reason), locked.now)).await?;
        if is_unresolved(&locked.stored.row) {
            resolve_earlier(&locked.tx, locked.table, &[old], locked.now).await?;
        }
        locked.insert(new).await
    };
    act(db, id, RowState::process_again, None, again).await
}

pub(super) async fn skip(
    db: &Db,
    id: RowId,
    by: &str,
    reason: Option<&str>,
    now: Option<Time>,
) -> Operated<()> {
    OperateError::check_texts(by, reason)?;
    let skip = |locked: Locked| async move {
        let (row, ()) = locked.change(|row| store_rules::skip(row, by, reason, locked.now)).await?;
        // A replay permits repeating uncertain calls. Skipping the replay withdraws that permission.
        let earlier =
            Stored::copies(&locked.copies, &row).into_iter().filter(|copy| copy.replay < row.replay);
        let shown: Vec<_> = earlier.flat_map(uncertain_handlers).collect();
        effects::forbid_calls(&locked.tx, row.envelope.message_id, &shown, locked.now).await?;
        resolve_earlier(&locked.tx, locked.table, &[row], locked.now).await
    };
    act(db, id, RowState::skip, now, skip).await
}

pub(super) async fn retry_now(db: &Db, id: RowId, now: Option<Time>) -> Operated<()> {
    let retry = |locked: Locked| async move {
        locked.change(|row| store_rules::make_due(row, locked.now)).await.map(drop)
    };
    act(db, id, RowState::retry_now, now, retry).await
}

pub(super) async fn release(db: &Db, id: RowId, now: Option<Time>) -> Operated<()> {
    let release = |locked: Locked| async move {
        let (_, entry) = locked.change(|row| store_rules::lose_attempt(row, locked.now)).await?;
        history::record(&locked.tx, locked.table, vec![entry]).await
    };
    act(db, id, RowState::release, now, release).await
}
