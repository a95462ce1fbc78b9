//! The queries and actions of operators.

mod actions;
mod blocked;
mod erase;
mod filter;
mod list;
mod matches;
mod signals;
mod submissions;
mod tools;

use super::{MongoStore, control, effects};
use crate::{
    db::{Name, Result, Time, Update},
    rows::date,
    setup::{RESTORE_MAJORITY, missing_majority},
};
use async_trait::async_trait;
use chrono::SubsecRound;
use mongodb::bson::doc;
use outbox_core::{
    MessageId, OutboxOperator, OutboxStore, RowId, StoreError, StoreErrorKind,
    operate::{
        BlockedKey, BlockedSchedule, Effect, Erase, EventSignals, ListPage, ListRequest, ListedRow,
        OperateError, Pause, Repair, RowDetails, Signals,
    },
    spi::{
        LastFailure, candidates_of_both, delivery::Table, list_among_both, list_both, shown_effects,
        test_time,
    },
};

type Operated<T> = Result<T, OperateError>;

impl MongoStore {
    /// Returns the time at which a list evaluates its filter.
    async fn time_of(&self, request: &ListRequest<'_>) -> Result<Time> {
        match request.as_of {
            Some(time) => Ok(time.trunc_subsecs(3)),
            None => self.db.clock().await,
        }
    }

    /// Reads the outbox's status. Fails if no relay is visible and writes don't reach a majority of the replica set,
    /// because the heartbeats of running relays can't be read then.
    async fn read_signals(&self, limit: u32) -> Result<Signals> {
        let control = self.control().await?;
        if test_time().is_none()
            && control.relays.is_empty()
            && let Some(problem) = missing_majority(&self.db).await?
        {
            return Err(StoreError::new(
                StoreErrorKind::Unavailable,
                format!("{problem}; {RESTORE_MAJORITY}"),
            ));
        }
        let schedules = BlockedSchedule::find(self, &control).await?;
        let mut signals = signals::signals(&self.db, control, limit).await?;
        signals.blocked_schedules = schedules;
        Ok(signals)
    }
}

#[async_trait]
impl OutboxOperator for MongoStore {
    async fn repair_batch(&self, repair: Repair<'_>, ids: &[RowId]) -> Result<Vec<Operated<RowId>>> {
        actions::repair_batch(&self.db, repair, ids).await
    }

    async fn process_again(&self, id: RowId, by: &str, reason: Option<&str>) -> Operated<RowId> {
        actions::process_again(&self.db, id, by, reason).await
    }

    async fn erase_messages(&self, request: &Erase<'_>, messages: &[MessageId]) -> Result<u64> {
        let now = self.db.clock().await?;
        self.db.transaction(|tx| erase::erase(tx, request, messages, now)).await
    }

    async fn received_events(&self) -> Result<Option<Box<dyn OutboxOperator>>> {
        // A missing collection reads as an empty one.
        Ok(Some(Box::new(self.received())))
    }

    async fn release(&self, id: RowId) -> Operated<()> {
        actions::release(&self.db, id).await
    }

    async fn blocked_keys(&self, limit: u32) -> Result<Vec<BlockedKey>> {
        Ok(blocked::keys(&self.db, &self.control().await?, limit as usize).await?.0)
    }

    async fn signals(&self) -> Result<Signals> {
        self.read_signals(EventSignals::MAX_COUNTED).await
    }

    async fn list(&self, request: &ListRequest<'_>) -> Result<ListPage> {
        let now = self.time_of(request).await?;
        list_both(request, |table, request| list::page(&self.db, table, request, now)).await
    }

    async fn candidates(&self, request: &ListRequest<'_>) -> Result<Vec<RowId>> {
        let now = self.time_of(request).await?;
        candidates_of_both(request, |table, request| matches::candidates(&self.db, table, request, now)).await
    }

    async fn list_among(&self, request: &ListRequest<'_>, ids: &[RowId]) -> Result<ListPage> {
        let now = self.time_of(request).await?;
        list_among_both(request, ids, |table, ids| {
            matches::list_among(&self.db, table, request.filter, ids, now)
        })
        .await
    }

    async fn effects_of(&self, rows: &[ListedRow]) -> Operated<Vec<Vec<Effect>>> {
        let all = effects::of_messages(&self.db, rows.iter().map(|row| row.message_id).collect()).await?;
        let own = |row: &ListedRow| shown_effects(row, all.get(&row.message_id).cloned().unwrap_or_default());
        Ok(rows.iter().map(own).collect())
    }

    async fn show(&self, id: RowId, contents: bool) -> Operated<RowDetails> {
        let table = Table::of(id);
        Ok(table.shown(
            list::show(&self.db, table, table.id(id), contents).await?.ok_or(OperateError::NotFound(id))?,
        ))
    }

    async fn last_failures(&self, rows: &[RowId]) -> Result<Vec<LastFailure>> {
        list::last_failures(&self.db, rows).await
    }

    async fn pause(&self, pause: &Pause, by: &str, reason: Option<&str>) -> Operated<()> {
        OperateError::check_texts(by, reason)?;
        OperateError::check_pause(pause)?;
        let stored = self.control().await?;
        let id = control::id(control::PAUSE, &control::pause_name(&stored.stored_pause(pause)));
        let change = doc! { "$set": { "by": by, "reason": reason, "at": date(stored.at) } };
        Ok(self.db.update(Name::Control, vec![Update::upsert(id, change)]).await.map(drop)?)
    }

    async fn resume(&self, pause: &Pause) -> Operated<bool> {
        let stored = self.control().await?;
        let names: Vec<_> =
            stored.pauses_like(pause).map(|entry| control::pause_name(&entry.pause)).collect();
        let mut has_ended = false;
        for name in names {
            has_ended |= control::remove(&self.db, control::PAUSE, &name).await?;
        }
        Ok(has_ended)
    }
}
