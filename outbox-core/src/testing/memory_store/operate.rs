//! Operator actions and pauses.

use super::{HistoryEntry, MemoryStore, Tables, finish};
use crate::{
    event::MessageId,
    operate::{
        BlockedKey, Erase, ListPage, ListRequest, OperateError, OutboxOperator, PublishAgain, RowDetails,
        RowState, Signals, list_both, only_for_events,
    },
    row::{ErrorClass, FailedAttempt, HandlerState, OperatorAction, OutboxRow, RowId, Status},
    store::{EffectState, OutboxStore, Pause, PauseEntry, StoreError, delivery::Table, shown_as_uncertain},
};
use chrono::{DateTime, Utc};

impl MemoryStore {
    /// Runs an action on the table of a row, with its stored id.
    fn act<T>(
        &self,
        id: RowId,
        action: impl FnOnce(&mut Tables, RowId) -> Result<T, OperateError>,
    ) -> Result<T, OperateError> {
        let table = Table::of(id);
        action(&mut self.table(table), table.id(id)).map_err(|error| table.refused(error))
    }

    fn add_replay(
        &self,
        id: RowId,
        by: &str,
        reason: Option<&str>,
        all_handlers: bool,
    ) -> Result<RowId, OperateError> {
        OperateError::check_texts(by, reason)?;
        let now = self.now();
        let mut repeated = Vec::new();
        let replay = self.act(id, |tables, id| {
            let mut dead = tables.permitted(id, now, RowState::replay)?.clone();
            let shown = shown_as_uncertain(dead.last_error.map(|(class, _)| class), &dead.progress);
            repeated.extend(shown.into_iter().map(|handler| (dead.envelope.message_id, handler)));
            dead.progress.retain(|_, state| !all_handlers && *state != HandlerState::Refused);
            Ok(tables.insert(|id| OutboxRow {
                replay: dead.replay + 1,
                claims: dead.claims,
                progress: dead.progress,
                operated: Some(operated(by, reason)),
                ..OutboxRow::pending(id, dead.envelope, now)
            }))
        });
        self.lock()
            .effects
            .retain(|call, effect| effect.state != EffectState::Uncertain || !repeated.contains(call));
        replay.map(|new| Table::of(id).id(new))
    }
}

impl OutboxOperator for MemoryStore {
    async fn replay(&self, id: RowId, by: &str, reason: Option<&str>) -> Result<RowId, OperateError> {
        self.add_replay(id, by, reason, false)
    }

    async fn replay_all_handlers(
        &self,
        id: RowId,
        by: &str,
        reason: Option<&str>,
    ) -> Result<RowId, OperateError> {
        self.add_replay(id, by, reason, true)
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
        let old_id = old.envelope.message_id;
        let mut envelope = old.envelope.clone();
        (envelope.message_id, envelope.causation_id) = (MessageId::new(), Some(old_id));
        envelope.correlation_id.get_or_insert_with(|| old_id.to_string());
        if old.status == Status::Dead && old.resolved_at.is_none() {
            (old.resolved_at, old.operated) = (Some(now), Some(operated(by, reason)));
            tables.resolve_earlier(id, now);
        }
        Ok(tables.insert(|id| OutboxRow {
            operated: Some(operated(by, reason)),
            ..OutboxRow::pending(id, envelope, now)
        }))
    }

    async fn publish_again(
        &self,
        request: &PublishAgain<'_>,
        by: &str,
        reason: Option<&str>,
    ) -> Result<u64, OperateError> {
        request.catch_up(self, by, reason).await
    }

    async fn erase_messages(&self, request: &Erase<'_>, messages: &[MessageId]) -> Result<u64, StoreError> {
        Ok(self.erase_free(request, messages))
    }

    async fn skip_at(
        &self,
        id: RowId,
        by: &str,
        reason: Option<&str>,
        now: Option<DateTime<Utc>>,
    ) -> Result<(), OperateError> {
        OperateError::check_texts(by, reason)?;
        let now = self.at(now);
        let (message, shown) = self.act(id, |tables, id| {
            let row = tables.permitted(id, now, RowState::skip)?;
            if row.status != Status::Dead {
                finish(row, Status::Dead, now);
                row.last_error = Some((ErrorClass::Skipped, crate::row::SKIPPED.to_owned()));
            }
            let action = row.operated.as_ref().map(|earlier| earlier.followed_by(by, reason));
            row.operated = Some(action.unwrap_or_else(|| operated(by, reason)));
            row.resolved_at = Some(now);
            let (message, replay) = (row.envelope.clone(), row.replay);
            tables.resolve_earlier(id, now);
            let earlier = tables.of_message(&message).filter(|row| row.replay < replay);
            let shown = earlier.flat_map(|row| {
                shown_as_uncertain(row.last_error.as_ref().map(|(class, _)| *class), &row.progress)
            });
            Ok((message.message_id, shown.collect::<Vec<_>>()))
        })?;
        // The consent that a replay has given ends with that replay.
        for handler in shown {
            self.lock().forbid_call(message, &handler, now);
        }
        Ok(())
    }

    async fn retry_now_at(&self, id: RowId, now: Option<DateTime<Utc>>) -> Result<(), OperateError> {
        let now = self.at(now);
        self.act(id, |tables, id| {
            let row = tables.permitted(id, now, RowState::retry_now)?;
            (row.available_at, row.turn_at) = (row.available_at.min(now), row.turn_at.min(now));
            Ok(())
        })
    }

    async fn release_at(&self, id: RowId, now: Option<DateTime<Utc>>) -> Result<(), OperateError> {
        let now = self.at(now);
        self.act(id, |tables, id| {
            let row = tables.permitted(id, now, RowState::release)?;
            let relay = row.lease.take().map(|lease| lease.claimed_by).unwrap_or_default();
            row.status = Status::Pending;
            let entry = HistoryEntry::new(id, row.attempts, relay, FailedAttempt::lost(), now);
            tables.record([entry]);
            Ok(())
        })
    }

    async fn blocked_keys_at(
        &self,
        limit: u32,
        now: Option<DateTime<Utc>>,
    ) -> Result<Vec<BlockedKey>, StoreError> {
        let now = self.at(now);
        Ok(self.all_blocked_keys(&self.control(Some(now)).await?, now, limit as usize))
    }

    async fn signals_at(&self, now: Option<DateTime<Utc>>) -> Result<Signals, StoreError> {
        let now = self.at(now);
        let control = self.control(Some(now)).await?;
        Ok(self.snapshot(now, control))
    }

    async fn list(&self, request: &ListRequest<'_>) -> Result<ListPage, StoreError> {
        list_both(request, |table, request| std::future::ready(Ok(self.page(table, &request)))).await
    }

    async fn show(&self, id: RowId, contents: bool) -> Result<RowDetails, OperateError> {
        let table = Table::of(id);
        let details = self.shown(table, table.id(id), contents).map_err(|error| table.refused(error))?;
        let (tables, message) = (self.lock(), details.row.message_id);
        let effects = tables.effects.iter().filter(|((id, _), _)| *id == message);
        Ok(table.shown(details.with_effects(effects.map(|(_, effect)| effect.clone()).collect())))
    }

    async fn pause(&self, pause: &Pause, by: &str, reason: Option<&str>) -> Result<(), OperateError> {
        OperateError::check_texts(by, reason)?;
        OperateError::check_pause(pause)?;
        let (by, reason) = (by.to_owned(), reason.map(str::to_owned));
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

fn operated(by: &str, reason: Option<&str>) -> OperatorAction {
    OperatorAction { by: by.to_owned(), reason: reason.map(str::to_owned) }
}

impl Tables {
    fn permitted(
        &mut self,
        id: RowId,
        now: DateTime<Utc>,
        rule: fn(RowState) -> Result<(), &'static str>,
    ) -> Result<&mut OutboxRow, OperateError> {
        let replayed = self.rows.get(&id).is_some_and(|row| self.is_replayed(row));
        let row = self.rows.get_mut(&id).ok_or(OperateError::NotFound(id))?;
        let state = RowState {
            status: row.status,
            resolved: row.resolved_at.is_some(),
            replayed,
            lease_expired: super::is_expired(row, now),
        };
        match rule(state) {
            Ok(()) => Ok(row),
            Err(problem) => Err(OperateError::State { id, status: row.status, problem }),
        }
    }

    /// Stores a row under the next id.
    pub(super) fn insert(&mut self, row: impl FnOnce(RowId) -> OutboxRow) -> RowId {
        self.last_id += 1;
        let id = RowId(self.last_id);
        self.rows.insert(id, row(id));
        id
    }

    /// Resolves the dead letters that a row replays, and gives the turn of its key to the next row.
    pub(super) fn resolve_earlier(&mut self, id: RowId, now: DateTime<Utc>) {
        let Some(OutboxRow { envelope, replay, .. }) = self.rows.get(&id).cloned() else { return };
        let is_earlier = |row: &&mut OutboxRow| {
            row.envelope.message_id == envelope.message_id
                && row.envelope.event_type == envelope.event_type
                && row.replay < replay
        };
        for row in self.rows.values_mut().filter(is_earlier).filter(|row| row.resolved_at.is_none()) {
            (row.resolved_at, row.operated) = (Some(now), None);
        }
        if let Some(key) = &envelope.ordering_key {
            self.give_turn(key, now);
        }
    }
}
