//! Operator actions on rows, such as replay and skip.

use super::Operated;
use crate::{
    db::{Db, MAX_TRANSACTION_BYTES, Name, Result, Time, is_retryable},
    rows::{Fields, Stored, by_ids, insert, of_messages, touched},
    store::{effects, history, leases::lock_expired, mark::resolve_earlier, turns},
};
use mongodb::bson::doc;
use outbox_core::{
    OutboxRow, RowId, StoreErrorKind,
    operate::{OperateError, Repair, Repeat},
    spi::{
        Queue, RowState,
        delivery::Table,
        only_for_events,
        store_rules::{self, Rule, is_replayed, is_unresolved, operated, permit, uncertain_handlers},
    },
};
use std::collections::{BTreeMap, BTreeSet};

/// The rows whose state permits an operator's action, with the transaction that has locked them.
struct Locked {
    tx: Db,
    table: Table,
    rows: Vec<Stored>,
    /// All rows with the same message id as a locked row.
    copies: Vec<Stored>,
    now: Time,
}

impl Locked {
    /// Locks the rows that `rule` permits, in the order of their stored `ids`. Also returns the result of each row's check. Only
    /// rows that are read with [`Fields::All`] can be copied.
    async fn take(
        tx: Db,
        (table, ids): (Table, &[RowId]),
        rule: Rule,
        fields: Fields,
        now: Time,
    ) -> Result<(Self, Vec<Operated<()>>)> {
        let mut found = by_ids(&tx, table, ids.to_vec(), doc! {}, fields).await?;
        lock_expired(&tx, table, &mut found, now).await?;
        let messages = found.iter().map(|stored| stored.row.envelope.message_id).collect();
        let copies = of_messages(&tx, table, messages).await?;

        let mut found: BTreeMap<_, _> = found.into_iter().map(|stored| (stored.id(), stored)).collect();
        let mut rows = Vec::new();
        let mut check = |id: RowId| -> Operated<()> {
            let stored = found.remove(&id).ok_or(OperateError::NotFound(id))?;
            permit(&stored.row, is_replayed(&stored.row, &Stored::copies(&copies, &stored.row)), now, rule)?;
            if fields == Fields::All {
                // Copying a row that this version can't fully parse would lose data.
                stored.clone().into_row()?;
            }
            rows.push(stored);
            Ok(())
        };
        let checks = ids.iter().map(|id| check(*id).map_err(|refusal| table.refused(refusal))).collect();

        if !rows.is_empty() {
            // A replay doesn't change its dead letter, but must still conflict with a concurrent skip.
            tx.update(Name::Rows(table), vec![touched(rows.iter().map(Stored::id))]).await?;
        }
        Ok((Self { tx, table, rows, copies, now }, checks))
    }

    /// Changes the rows, and returns them with the results of the changes.
    async fn change<T>(&self, change: impl Fn(&mut OutboxRow) -> T) -> Result<(Vec<OutboxRow>, Vec<T>)> {
        let mut rows: Vec<_> = self.rows.iter().map(|stored| stored.row.clone()).collect();
        let results = rows.iter_mut().map(change).collect();
        let updates =
            self.rows.iter().zip(&rows).filter_map(|(stored, row)| stored.changed_to(row)).collect();
        self.tx.update(Name::Rows(self.table), updates).await?;
        Ok((rows, results))
    }

    /// Returns the stored ids of the replays.
    async fn replay(&self, repeat: Repeat, by: &str, reason: Option<&str>) -> Result<Vec<RowId>> {
        let mut consents = Vec::new();
        let mut replays = Vec::new();
        for Stored { row, .. } in &self.rows {
            consents.push((row.envelope.message_id, store_rules::consent(row, repeat)));
            replays.push(store_rules::new_replay(row, operated(by, reason), self.now));
        }
        effects::allow_repeats(&self.tx, consents).await?;
        insert(&self.tx, self.table, replays).await
    }

    async fn skip(&self, by: &str, reason: Option<&str>) -> Result<()> {
        let (rows, _) = self.change(|row| store_rules::skip(row, by, reason, self.now)).await?;
        // A replay permits repeating uncertain calls. Skipping the replay withdraws that permission.
        let mut calls = Vec::new();
        for row in &rows {
            let earlier =
                Stored::copies(&self.copies, row).into_iter().filter(|copy| copy.replay < row.replay);
            calls.extend(
                earlier.flat_map(uncertain_handlers).map(|handler| (row.envelope.message_id, handler)),
            );
        }
        effects::forbid_calls(&self.tx, calls, self.now).await?;
        let replays = rows.iter().filter(|row| row.replay > 0);
        let keys: BTreeSet<_> = replays.filter_map(|row| row.envelope.ordering_key.as_ref()).collect();
        turns::pass_on_replays(&self.tx, self.table, &Vec::from_iter(keys), &Queue::default(), self.now)
            .await?;
        resolve_earlier(&self.tx, self.table, &rows, self.now).await
    }
}

pub(super) async fn repair_batch(db: &Db, repair: Repair<'_>, ids: &[RowId]) -> Result<Vec<Operated<RowId>>> {
    let Some(table) = ids.first().copied().map(Table::of) else { return Ok(Vec::new()) };
    let now = db.clock().await?;
    let ids: Vec<_> = ids.iter().map(|id| table.id(*id)).collect();
    let is_replay = matches!(repair, Repair::Replay { .. });
    let mut sizes = BTreeMap::new();
    if is_replay && ids.len() > 1 {
        let rows = by_ids(db, table, ids.clone(), doc! {}, Fields::Size).await?;
        sizes.extend(rows.iter().map(|stored| (stored.id(), stored.bytes)));
    }
    let ids = repair.fitting(&ids, |id| sizes.get(&id).copied().unwrap_or(0), MAX_TRANSACTION_BYTES);

    let fields = if is_replay { Fields::All } else { Fields::WithoutPayload };
    let run = |tx: Db| async move {
        let (locked, checks) = Locked::take(tx, (table, ids), repair.rule(), fields, now).await?;
        let mut replays = Vec::new();
        match repair {
            Repair::Replay { repeat, by, reason } => replays = locked.replay(repeat, by, reason).await?,
            Repair::Skip { by, reason } => locked.skip(by, reason).await?,
            Repair::RetryNow => drop(locked.change(|row| store_rules::make_due(row, now)).await?),
        }
        let mut replays = replays.into_iter();
        let results = ids.iter().zip(checks);
        Ok(results.map(|(id, check)| check.map(|()| table.id(replays.next().unwrap_or(*id)))).collect())
    };
    match db.try_transaction(&run).await {
        // The caller splits a batch that meets another transaction.
        Err(error)
            if is_retryable(&error) && (ids.len() == 1 || error.kind() != StoreErrorKind::Conflict) =>
        {
            db.transaction(run).await
        }
        done => done,
    }
}

/// Runs `action` in a transaction that has locked one row.
async fn act<T, F>(
    db: &Db,
    id: RowId,
    (rule, fields): (Rule, Fields),
    action: impl Fn(Locked) -> F,
) -> Operated<T>
where
    F: Future<Output = Result<T>>,
{
    let table = Table::of(id);
    let now = db.clock().await?;
    let action = &action;
    let run = |tx: Db| async move {
        let (locked, mut checks) = Locked::take(tx, (table, &[table.id(id)]), rule, fields, now).await?;
        match checks.swap_remove(0) {
            Ok(()) => action(locked).await.map(Ok),
            Err(refusal) => Ok(Err(refusal)),
        }
    };
    db.transaction(run).await?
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
        if is_unresolved(&locked.rows[0].row) {
            resolve_earlier(&locked.tx, locked.table, &old, locked.now).await?;
        }
        insert(&locked.tx, locked.table, new).await.map(|ids| ids[0])
    };
    act(db, id, (RowState::process_again, Fields::All), again).await
}

pub(super) async fn release(db: &Db, id: RowId) -> Operated<()> {
    let release = |locked: Locked| async move {
        let (_, entries) = locked.change(|row| store_rules::lose_attempt(row, locked.now)).await?;
        history::record(&locked.tx, locked.table, entries).await
    };
    act(db, id, (RowState::release, Fields::WithoutPayload), release).await
}
