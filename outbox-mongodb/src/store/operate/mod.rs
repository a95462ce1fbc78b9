//! The queries and actions of operators.

mod actions;
mod blocked;
mod erase;
mod filter;
mod list;
mod signals;
mod tools;

use super::{MongoStore, control};
use crate::{
    db::{Name, Result, Time, Update},
    rows::date,
    setup::{RESTORE_MAJORITY, missing_majority},
};
use async_trait::async_trait;
use mongodb::bson::doc;
use outbox_core::{
    MessageId, OutboxOperator, OutboxStore, RowId, StoreError, StoreErrorKind,
    operate::{
        BlockedKey, BlockedSchedule, Erase, EventSignals, ListPage, ListRequest, OperateError, Pause,
        RowDetails, Signals,
    },
    spi::{LastFailure, delivery::Table, list_both},
};

type Operated<T> = Result<T, OperateError>;

impl MongoStore {
    /// Reads the outbox's status. Fails if no relay is visible and writes don't reach a majority of the replica set,
    /// because the heartbeats of running relays can't be read then.
    async fn read_signals(&self, now: Option<Time>, limit: u32) -> Result<Signals> {
        let control = self.control(now).await?;
        if now.is_none()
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
    async fn replay(&self, id: RowId, by: &str, reason: Option<&str>) -> Operated<RowId> {
        actions::replay(&self.db, id, by, reason).await
    }

    async fn process_again(&self, id: RowId, by: &str, reason: Option<&str>) -> Operated<RowId> {
        actions::process_again(&self.db, id, by, reason).await
    }

    async fn erase_messages(&self, request: &Erase<'_>, messages: &[MessageId]) -> Result<u64> {
        let now = self.db.clock(request.now).await?;
        self.db.transaction(|tx| erase::erase(tx, request, messages, now)).await
    }

    async fn skip_at(&self, id: RowId, by: &str, reason: Option<&str>, now: Option<Time>) -> Operated<()> {
        actions::skip(&self.db, id, by, reason, now).await
    }

    async fn retry_now_at(&self, id: RowId, now: Option<Time>) -> Operated<()> {
        actions::retry_now(&self.db, id, now).await
    }

    async fn release_at(&self, id: RowId, now: Option<Time>) -> Operated<()> {
        actions::release(&self.db, id, now).await
    }

    async fn blocked_keys_at(&self, limit: u32, now: Option<Time>) -> Result<Vec<BlockedKey>> {
        Ok(blocked::keys(&self.db, &self.control(now).await?, limit as usize).await?.0)
    }

    async fn signals_at(&self, now: Option<Time>) -> Result<Signals> {
        self.read_signals(now, EventSignals::MAX_COUNTED).await
    }

    async fn list(&self, request: &ListRequest<'_>) -> Result<ListPage> {
        let now = self.db.clock(request.now).await?;
        list_both(request, |table, request| list::page(&self.db, table, request, now)).await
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
        let stored = self.control(None).await?;
        let id = control::id(control::PAUSE, &control::pause_name(&stored.stored_pause(pause)));
        let change = doc! { "$set": { "by": by, "reason": reason, "at": date(stored.at) } };
        Ok(self.db.update(Name::Control, vec![Update::upsert(id, change)]).await.map(drop)?)
    }

    async fn resume(&self, pause: &Pause) -> Operated<bool> {
        let stored = self.control(None).await?;
        let names: Vec<_> =
            stored.pauses_like(pause).map(|entry| control::pause_name(&entry.pause)).collect();
        let mut has_ended = false;
        for name in names {
            has_ended |= control::remove(&self.db, control::PAUSE, &name).await?;
        }
        Ok(has_ended)
    }
}
