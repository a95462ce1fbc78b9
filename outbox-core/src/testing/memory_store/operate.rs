//! Operator actions and pauses.

use super::{MemoryStore, Tables};
use crate::{
    event::MessageId,
    operate::{
        BlockedKey, BlockedSchedule, Erase, ListPage, ListRequest, OperateError, OutboxOperator, Repair,
        RowDetails, Signals,
        allowed::RowState,
        both_tables::{list_both, only_for_events},
    },
    row::{OperatorAction, OutboxRow, RowId},
    store::{OutboxStore, Pause, PauseEntry, Repeat, StoreError, delivery::Table},
    store_rules::{
        Rule, consent, is_unresolved, lose_attempt, make_due, new_replay, operated, permit, process_again,
        resolve_if_earlier, skip, uncertain_handlers,
    },
};
use async_trait::async_trait;
use chrono::{DateTime, Utc};

impl MemoryStore {
    /// Locks the table that holds the row `id`, and calls `action` with the row's id within that table.
    fn act<T>(
        &self,
        id: RowId,
        action: impl FnOnce(&mut Tables, RowId) -> Result<T, OperateError>,
    ) -> Result<T, OperateError> {
        let table = Table::of(id);
        action(&mut self.table(table), table.id(id)).map_err(|error| table.refused(error))
    }

    fn replay_row(
        &self,
        id: RowId,
        repeat: Repeat,
        action: OperatorAction,
        now: DateTime<Utc>,
    ) -> Result<RowId, OperateError> {
        let (dead, new) = self.act(id, |tables, id| {
            let dead = tables.permitted(id, now, RowState::replay)?.clone();
            let new = tables.insert(new_replay(&dead, action, now));
            Ok((dead, new))
        })?;
        let consent = consent(&dead, repeat);
        self.lock()
            .effects
            .retain(|(message, _), effect| *message != dead.envelope.message_id || !consent.covers(effect));
        Ok(Table::of(id).id(new))
    }

    fn skip_row(
        &self,
        id: RowId,
        by: &str,
        reason: Option<&str>,
        now: DateTime<Utc>,
    ) -> Result<(), OperateError> {
        let (message, shown) = self.act(id, |tables, id| {
            let row = tables.permitted(id, now, RowState::skip)?;
            skip(row, by, reason, now);
            let message = row.envelope.clone();
            let replay = row.replay;
            tables.resolve_earlier(id, now);
            let earlier = tables.of_message(&message).filter(|row| row.replay < replay);
            Ok((message.message_id, earlier.flat_map(uncertain_handlers).collect::<Vec<_>>()))
        })?;
        // The consent that a replay has given ends with that replay.
        for handler in shown {
            self.lock().forbid_call(message, &handler, now);
        }
        Ok(())
    }
}

#[async_trait]
impl OutboxOperator for MemoryStore {
    async fn repair_batch(
        &self,
        repair: Repair<'_>,
        ids: &[RowId],
    ) -> Result<Vec<Result<RowId, OperateError>>, StoreError> {
        let now = self.now();
        let result = |id: RowId| match repair {
            Repair::Replay { repeat, by, reason } => self.replay_row(id, repeat, operated(by, reason), now),
            Repair::Skip { by, reason } => self.skip_row(id, by, reason, now).map(|()| id),
            Repair::RetryNow => self.act(id, |tables, stored| {
                make_due(tables.permitted(stored, now, RowState::retry_now)?, now);
                Ok(id)
            }),
        };
        Ok(ids.iter().copied().map(result).collect())
    }

    async fn process_again(&self, id: RowId, by: &str, reason: Option<&str>) -> Result<RowId, OperateError> {
        OperateError::check_texts(by, reason)?;
        let now = self.now();
        if id.is_delivery() {
            return Err(only_for_events(
                id,
                self.act(id, |tables, id| Ok(tables.permitted(id, now, |_| Ok(()))?.status))?,
            ));
        }
        let mut tables = self.lock();
        let old = tables.permitted(id, now, RowState::process_again)?;
        let was_unresolved = is_unresolved(old);
        let new = process_again(old, operated(by, reason), now);
        if was_unresolved {
            tables.resolve_earlier(id, now);
        }
        Ok(tables.insert(new))
    }

    async fn erase_messages(&self, request: &Erase<'_>, messages: &[MessageId]) -> Result<u64, StoreError> {
        Ok(self.erase_rows(request, messages))
    }

    async fn received_events(&self) -> Result<Option<Box<dyn OutboxOperator>>, StoreError> {
        Ok(None)
    }

    async fn release(&self, id: RowId) -> Result<(), OperateError> {
        let now = self.now();
        self.act(id, |tables, id| {
            let entry = lose_attempt(tables.permitted(id, now, RowState::release)?, now);
            tables.record([entry]);
            Ok(())
        })
    }

    async fn blocked_keys(&self, limit: u32) -> Result<Vec<BlockedKey>, StoreError> {
        let now = self.now();
        Ok(self.all_blocked_keys(&self.control().await?, now, limit as usize))
    }

    async fn signals(&self) -> Result<Signals, StoreError> {
        let now = self.now();
        let control = self.control().await?;
        let blocked_schedules = BlockedSchedule::find(self, &control).await?;
        Ok(Signals { blocked_schedules, ..self.snapshot(now, control) })
    }

    async fn list(&self, request: &ListRequest<'_>) -> Result<ListPage, StoreError> {
        list_both(request, |table, request| std::future::ready(Ok(self.page(table, &request)))).await
    }

    async fn show(&self, id: RowId, contents: bool) -> Result<RowDetails, OperateError> {
        let table = Table::of(id);
        let details = self.shown(table, table.id(id), contents).map_err(|error| table.refused(error))?;
        let tables = self.lock();
        let message = details.row.message_id;
        let effects = tables.effects.iter().filter(|((id, _), _)| *id == message);
        Ok(table.shown(details.with_effects(effects.map(|(_, effect)| effect.clone()).collect())))
    }

    async fn pause(&self, pause: &Pause, by: &str, reason: Option<&str>) -> Result<(), OperateError> {
        OperateError::check_texts(by, reason)?;
        OperateError::check_pause(pause)?;
        let by = by.to_owned();
        let reason = reason.map(str::to_owned);
        let since = self.now();
        let mut tables = self.lock();
        let pause = tables.control(since).stored_pause(pause);
        tables.pauses.insert(pause.clone(), PauseEntry { pause, by, reason, since });
        Ok(())
    }

    async fn resume(&self, pause: &Pause) -> Result<bool, OperateError> {
        let now = self.now();
        let mut tables = self.lock();
        let control = tables.control(now);
        Ok(control.pauses_like(pause).filter_map(|entry| tables.pauses.remove(&entry.pause)).count() > 0)
    }
}

impl Tables {
    fn permitted(
        &mut self,
        id: RowId,
        now: DateTime<Utc>,
        rule: Rule,
    ) -> Result<&mut OutboxRow, OperateError> {
        let replayed = self.rows.get(&id).is_some_and(|row| self.is_replayed(row));
        let row = self.rows.get_mut(&id).ok_or(OperateError::NotFound(id))?;
        permit(row, replayed, now, rule).map(|()| row)
    }

    /// Stores a row under the next id.
    pub(super) fn insert(&mut self, row: OutboxRow) -> RowId {
        self.last_id += 1;
        let id = RowId(self.last_id);
        self.rows.insert(id, OutboxRow { id, ..row });
        id
    }

    /// Marks the dead letters that the row `id` replays as needing no more attention, and unblocks the next row of its
    /// ordering key.
    pub(super) fn resolve_earlier(&mut self, id: RowId, now: DateTime<Utc>) {
        let Some(OutboxRow { envelope, replay, .. }) = self.rows.get(&id).cloned() else { return };
        let is_copy = |row: &&mut OutboxRow| {
            row.envelope.message_id == envelope.message_id && row.envelope.event_type == envelope.event_type
        };
        self.rows.values_mut().filter(is_copy).for_each(|row| resolve_if_earlier(row, replay, now));
        if let Some(key) = &envelope.ordering_key {
            self.give_turn(key, now);
            self.give_replay_turns(&[key], now);
        }
    }
}
