//! The actions of operators. Each locks its row and checks that the row's state allows it, before it writes.

use crate::{
    connection::GuardedTransaction,
    save::insert::lock_keys,
    sql::template::{Param, Params},
    store::{
        SeaOrmStore,
        conflict::{retried, retried_action},
        control::{self, with_pause},
        convert::{commit_failed, progress, store_error},
        finishing::effects,
        history::record,
    },
};
use async_trait::async_trait;
use chrono::{DateTime, Utc};
use outbox_core::{
    ErrorClass, MessageId, OutboxOperator, OutboxStore, RowId, Status, StoreError, StoreErrorKind,
    operate::{
        BlockedKey, Erase, HandlerState, ListPage, ListRequest, OperateError, OperatorAction, Pause,
        Progress, RowDetails, Signals,
    },
    spi::{
        FailedAttempt, LastFailure, Refusal, RowState, SKIPPED, delivery::Table, list_both, only_for_events,
        shown_as_uncertain,
    },
};
use sea_orm::{ConnectionTrait, DbErr};

const LOCK: &str = "SELECT id FROM {outbox} WHERE id = :id{lock}";

const STATE: &str = "SELECT o.status, o.resolved_at IS NOT NULL AS resolved,
        COALESCE(o.lease_expires_at <= :now, FALSE) AS lease_expired,
        EXISTS (SELECT{by_message r} 1 FROM {outbox} AS r WHERE {open_replay o}) AS replayed,
        (SELECT{by_message r} MAX(r.replay) FROM {outbox} AS r WHERE r.message_id = o.message_id AND r.event_type = o.event_type) AS last_replay,
        {text o.handler_progress} AS handler_progress, o.error_class, o.operated_by, o.operator_reason
      FROM {outbox} AS o WHERE o.id = :id";

/// Inserts a copy of a row. `:identity` supplies the first six columns, which make the copy a redelivery of the same
/// message or a new message.
const COPY: &str = "INSERT INTO {outbox} (message_id, replay, correlation_id, causation_id, claims, handler_progress,
        event_type, event_version, aggregate_type, aggregate_id, aggregate_version, ordering_key, ordered, payload,
        payload_bytes, headers, occurred_at, operated_by, operator_reason)
    SELECT :identity, event_type, event_version, aggregate_type, aggregate_id, aggregate_version, ordering_key, ordered,
           payload, payload_bytes, headers, occurred_at, :by, :reason
      FROM {outbox} WHERE id = :id";

/// The values for the `:identity` placeholder of [`COPY`] that make the copy a redelivery of the same message. It
/// copies the counter `claims`, because receivers can use that as a fencing token.
const SAME_MESSAGE: &str = "message_id, :replay, correlation_id, causation_id, claims, {json :progress}";

const NEW_MESSAGE: &str = ":message_id, 0, COALESCE(correlation_id, :conversation), message_id, 0, NULL";

/// Marks a message's dead letters from before a given redelivery as resolved, meaning that they need no more attention.
/// It clears `operated_by`, which on a resolved row means that an operator has skipped it.
const RESOLVE: &str = "UPDATE {outbox} SET resolved_at = :now, operated_by = NULL, operator_reason = NULL
     WHERE message_id = :message_id AND event_type = :event_type AND replay < :replay AND status = 'dead' AND resolved_at IS NULL";

const RESOLVE_DEAD: &str =
    "UPDATE {outbox} SET resolved_at = :now, operated_by = :by, operator_reason = :reason
     WHERE id = :id AND status = 'dead' AND resolved_at IS NULL";

/// Skips an unfinished row, if it is pending or its lease has expired.
const SKIP_LIVE: &str = "UPDATE {outbox}
       SET status = 'dead', finished_at = :now, resolved_at = :now, error_class = :class, last_error = :error,
           operated_by = :by, operator_reason = :reason, claimed_by = NULL, lease_token = NULL, lease_expires_at = NULL
     WHERE id = :id AND (status = 'pending' OR lease_expires_at <= :now)";

const UNCERTAIN: &str = "SELECT id, {text handler_progress} AS handler_progress FROM {outbox}
     WHERE message_id = :message_id AND event_type = :event_type AND error_class = 'uncertain'";

const RETRY_NOW: &str =
    "UPDATE {outbox} SET available_at = CASE WHEN available_at > :now THEN :now ELSE available_at END,
           turn_at = CASE WHEN turn_at > :now THEN :now ELSE turn_at END
     WHERE id = :id AND status = 'pending'";

const RELEASE: &str = "UPDATE {outbox}
       SET status = 'pending', claimed_by = NULL, lease_token = NULL, lease_expires_at = NULL
     WHERE id = :id AND lease_expires_at <= :now";

/// The columns that identify a row's message, with its replay number (0 for the original row) and ordering key.
pub(in crate::store) struct RowMessage {
    id: MessageId,
    /// The event name as stored. For a delivery, the name includes the handler's id.
    event_type: String,
    replay: i16,
    pub(in crate::store) key: Option<String>,
}

/// The row that an operator's action has locked.
struct ActionRow {
    status: Status,
    progress: Progress,
    class: Option<ErrorClass>,
    message: RowMessage,
    /// How often this message has been replayed, which is the highest `replay` value among its rows.
    last_replay: i16,
    /// The previous action of an operator on this row.
    earlier: Option<OperatorAction>,
}

type StateCheck = fn(RowState) -> Result<(), Refusal>;

impl SeaOrmStore {
    /// Forbids repeating at-most-once handler calls with an unknown outcome again, when an operator skips the replay
    /// (redelivery) that would have repeated them. An operator's consent to repeat such a call covers only that replay;
    /// otherwise a later catch-up could repeat the effect.
    async fn withdraw_consent(
        &self,
        tx: &GuardedTransaction,
        message: &RowMessage,
    ) -> Result<(), StoreError> {
        let params = Params::default()
            .with("message_id", message.id.as_uuid())
            .with("event_type", &*message.event_type);
        for row in tx.query_all_raw(self.statement(UNCERTAIN, &params)).await.map_err(failed)? {
            let progress = progress(&row, RowId(row.try_get("", "id").map_err(failed)?)).unwrap_or_default();
            let shown = shown_as_uncertain(Some(ErrorClass::Uncertain), &progress);
            effects::forbid_calls(self, tx, message.id, shown).await.map_err(failed)?;
        }
        Ok(())
    }
}

#[async_trait]
impl OutboxOperator for SeaOrmStore {
    async fn replay(&self, id: RowId, by: &str, reason: Option<&str>) -> Result<RowId, OperateError> {
        OperateError::check_texts(by, reason)?;
        let table = Table::of(id);
        let store = &*self.of(Table::of(id));
        let id = table.id(id);
        retried_action(|| async move {
            let (tx, ActionRow { mut progress, class, message, last_replay, .. }) =
                store.begin_action(id, RowState::replay, false).await?;
            let shown = shown_as_uncertain(class, &progress);
            effects::allow_repeats(store, &tx, message.id, &shown).await.map_err(failed)?;
            progress.retain(|_, state| *state != HandlerState::Refused);
            let progress = (!progress.is_empty()).then(|| serde_json::json!(progress).to_string());
            let identity = (
                SAME_MESSAGE,
                Params::default().with("progress", progress).with("replay", last_replay.saturating_add(1)),
            );
            let params = self.now().with("id", id.0).with("by", by).with("reason", reason);
            let new = store.copy(&tx, &message, identity, params).await.map_err(failed)?;
            tx.commit().await.map_err(commit_failed)?;
            Ok(table.id(new))
        })
        .await
    }

    async fn process_again(&self, id: RowId, by: &str, reason: Option<&str>) -> Result<RowId, OperateError> {
        OperateError::check_texts(by, reason)?;
        if id.is_delivery() {
            let status = self.show(id, false).await?.row.known_status();
            return Err(only_for_events(id, status.unwrap_or(Status::Pending)));
        }
        retried_action(|| async move {
            let (tx, ActionRow { message, .. }) =
                self.begin_action(id, RowState::process_again, true).await?;
            let new_id = MessageId::new();
            let conversation = message.id.to_string();
            let identity =
                Params::default().with("message_id", new_id.as_uuid()).with("conversation", conversation);
            let params = self.now().with("id", id.0).with("by", by).with("reason", reason);
            let copy =
                RowMessage { id: new_id, event_type: message.event_type.clone(), replay: 0, key: None };
            let new = self.copy(&tx, &copy, (NEW_MESSAGE, identity), params.clone()).await.map_err(failed)?;
            self.resolve(&tx, RESOLVE_DEAD, &params, &message).await.map_err(failed)?;
            tx.commit().await.map_err(commit_failed)?;
            Ok(new)
        })
        .await
    }

    async fn erase_messages(&self, request: &Erase<'_>, messages: &[MessageId]) -> Result<u64, StoreError> {
        let store = self.at(request.now);
        let failed = |error| store_error("erase events", error);
        retried(|| async { super::erase::erase(&store, request, messages).await.map_err(failed) }).await
    }

    async fn skip_at(
        &self,
        id: RowId,
        by: &str,
        reason: Option<&str>,
        now: Option<DateTime<Utc>>,
    ) -> Result<(), OperateError> {
        OperateError::check_texts(by, reason)?;
        let store = &*self.view(Table::of(id), now);
        let id = Table::of(id).id(id);
        retried_action(|| async move {
            let (tx, ActionRow { status, message, earlier, .. }) =
                store.begin_action(id, RowState::skip, false).await?;
            let action = earlier.map(|earlier| earlier.followed_by(by, reason));
            let reason = action.and_then(|action| action.reason).or(reason.map(str::to_owned));
            let params = store
                .now()
                .with("id", id.0)
                .with("by", by)
                .with("reason", reason)
                .with("class", ErrorClass::Skipped.as_str())
                .with("error", SKIPPED);
            let sql = if status == Status::Dead { RESOLVE_DEAD } else { SKIP_LIVE };
            store.resolve(&tx, sql, &params, &message).await.map_err(failed)?;
            if message.replay > 0 {
                store.withdraw_consent(&tx, &message).await?;
            }
            Ok(tx.commit().await.map_err(commit_failed)?)
        })
        .await
    }

    async fn retry_now_at(&self, id: RowId, now: Option<DateTime<Utc>>) -> Result<(), OperateError> {
        let store = &*self.view(Table::of(id), now);
        let id = Table::of(id).id(id);
        retried_action(|| async move {
            let (tx, _) = store.begin_action(id, RowState::retry_now, false).await?;
            let params = store.now().with("id", id.0);
            store.execute(&tx, RETRY_NOW, &params).await.map_err(failed)?;
            Ok(tx.commit().await.map_err(commit_failed)?)
        })
        .await
    }

    async fn release_at(&self, id: RowId, now: Option<DateTime<Utc>>) -> Result<(), OperateError> {
        let store = &*self.view(Table::of(id), now);
        let id = Table::of(id).id(id);
        retried_action(|| async move {
            let (tx, _) = store.begin_action(id, RowState::release, false).await?;
            record(store, &tx, &[(id, &FailedAttempt::lost())]).await.map_err(failed)?;
            let params = store.now().with("id", id.0);
            store.execute(&tx, RELEASE, &params).await.map_err(failed)?;
            Ok(tx.commit().await.map_err(commit_failed)?)
        })
        .await
    }

    async fn blocked_keys_at(
        &self,
        limit: u32,
        now: Option<DateTime<Utc>>,
    ) -> Result<Vec<BlockedKey>, StoreError> {
        crate::store::claiming::blocked::blocked_keys(self, limit, now).await
    }

    async fn signals_at(&self, now: Option<DateTime<Utc>>) -> Result<Signals, StoreError> {
        super::signals::signals(self, now, outbox_core::operate::EventSignals::MAX_COUNTED).await
    }

    async fn list(&self, request: &ListRequest<'_>) -> Result<ListPage, StoreError> {
        list_both(request, |table, request| async move { super::list::list(&self.of(table), &request).await })
            .await
    }

    async fn show(&self, id: RowId, contents: bool) -> Result<RowDetails, OperateError> {
        let table = Table::of(id);
        let shown = super::list::show(&self.of(table), table.id(id), contents).await;
        shown.map(|row| table.shown(row)).map_err(|error| table.refused(error))
    }

    async fn last_failures(&self, rows: &[RowId]) -> Result<Vec<LastFailure>, StoreError> {
        crate::store::history::last_failures(self, rows)
            .await
            .map_err(|error| store_error("read failed attempts", error))
    }

    async fn pause(&self, pause: &Pause, by: &str, reason: Option<&str>) -> Result<(), OperateError> {
        OperateError::check_texts(by, reason)?;
        OperateError::check_pause(pause)?;
        let stored = self.control(None).await?;
        let params = with_pause(self.dialect.at(None), &stored.stored_pause(pause))
            .with("by", by)
            .with("reason", reason);
        self.write(control::PAUSE, &params, false).await.map_err(failed)?;
        Ok(())
    }

    async fn resume(&self, pause: &Pause) -> Result<bool, OperateError> {
        let stored = self.control(None).await?;
        let mut ended = 0;
        for pause in stored.pauses_like(pause).map(|entry| &entry.pause).collect::<Vec<_>>() {
            let params = with_pause(Params::default(), pause);
            ended += self.write(control::RESUME, &params, false).await.map_err(failed)?;
        }
        Ok(ended > 0)
    }
}

impl SeaOrmStore {
    /// Begins a transaction and locks the row in it, if its state allows the action. `appends` is true for an action
    /// that stores an event.
    async fn begin_action(
        &self,
        id: RowId,
        rule: StateCheck,
        appends: bool,
    ) -> Result<(GuardedTransaction, ActionRow), OperateError> {
        let tx = self.begin().await.map_err(failed)?;
        match self.lock_if_permitted(&tx, id, rule, appends).await {
            Ok(locked) => Ok((tx, locked)),
            Err(refusal) => {
                // A dropped transaction would keep its locks for a while, and claims would skip the row.
                tx.rollback().await.map_err(failed)?;
                Err(self.names.table.refused(refusal))
            }
        }
    }

    async fn lock_if_permitted(
        &self,
        tx: &GuardedTransaction,
        id: RowId,
        rule: StateCheck,
        appends: bool,
    ) -> Result<ActionRow, OperateError> {
        let params = self.now().with("id", id.0);
        let message = self.message_of(tx, id).await.map_err(failed)?.ok_or(OperateError::NotFound(id))?;
        if appends && let Some(key) = message.key.as_deref() {
            // Like everything that stores an ordered event, so that its id follows the order of the commits.
            lock_keys(tx, self.names.names(), &[key]).await.map_err(failed)?;
        }
        // Like claims, lock the lane first.
        self.lock_key(tx, message.key.as_deref()).await.map_err(failed)?;
        // A new statement, so that it also sees other rows as they are after the lock was taken.
        tx.query_one_raw(self.statement(LOCK, &params)).await.map_err(failed)?;
        let found = tx.query_one_raw(self.statement(STATE, &params)).await.map_err(failed)?;
        let Some(row) = found else { return Err(OperateError::NotFound(id)) };
        let status = row.try_get::<String>("", "status").map_err(failed)?;
        let status = status.parse().map_err(|error| {
            let message =
                format!("outbox row {id} has an unknown status; a newer version may have written it");
            StoreError::new(StoreErrorKind::UnreadableRow, message).with_source(error)
        })?;
        let flag = |column| row.try_get::<bool>("", column).map_err(failed);
        let state = RowState {
            status,
            resolved: flag("resolved")?,
            replayed: flag("replayed")?,
            lease_expired: flag("lease_expired")?,
        };
        rule(state).map_err(|problem| OperateError::State { id, status, problem })?;
        let text = |column| row.try_get::<Option<String>>("", column).map_err(failed);
        let reason = text("operator_reason")?;
        let earlier = text("operated_by")?.map(|by| OperatorAction { by, reason });
        let last_replay = row.try_get("", "last_replay").map_err(failed)?;
        let class = text("error_class")?.and_then(|class| class.parse().ok());
        Ok(ActionRow { status, progress: progress(&row, id)?, class, message, last_replay, earlier })
    }

    /// Reads the message id, event name, replay number and ordering key of a row. Returns `None` if the row doesn't
    /// exist.
    pub(in crate::store) async fn message_of(
        &self,
        tx: &GuardedTransaction,
        id: RowId,
    ) -> Result<Option<RowMessage>, DbErr> {
        let params = Params::default().with("id", id.0);
        let sql = "SELECT message_id, event_type, replay, ordering_key FROM {outbox} WHERE id = :id";
        let Some(row) = tx.query_one_raw(self.statement(sql, &params)).await? else { return Ok(None) };
        let id = row.try_get::<uuid::Uuid>("", "message_id")?.into();
        let event_type = row.try_get("", "event_type")?;
        Ok(Some(RowMessage {
            id,
            event_type,
            replay: row.try_get("", "replay")?,
            key: row.try_get("", "ordering_key")?,
        }))
    }

    /// Inserts a copy of a row under the id of `message`, and returns the id of the new row.
    async fn copy(
        &self,
        tx: &GuardedTransaction,
        message: &RowMessage,
        (identity, values): (&'static str, Params),
        params: Params,
    ) -> Result<RowId, DbErr> {
        let params = params.with("identity", Param::Each(identity, vec![values]));
        self.execute(tx, COPY, &params).await?;
        let newest = Params::default()
            .with("message_id", message.id.as_uuid())
            .with("event_type", &*message.event_type);
        let sql = "SELECT id FROM {outbox} WHERE message_id = :message_id AND event_type = :event_type ORDER BY replay DESC LIMIT 1";
        let row = tx.query_one_raw(self.statement(sql, &newest)).await?;
        row.ok_or(DbErr::RecordNotInserted)?.try_get("", "id").map(RowId)
    }

    /// Runs `sql` to finish a skipped row or a dispatched replay (redelivery of a dead letter). Then marks the
    /// message's earlier dead letters as needing no more attention, and makes the next row of its ordering key
    /// claimable. Returns whether `sql` matched a row.
    pub(in crate::store) async fn resolve(
        &self,
        tx: &GuardedTransaction,
        sql: &str,
        params: &Params,
        message: &RowMessage,
    ) -> Result<bool, DbErr> {
        if self.execute(tx, sql, params).await? == 0 {
            return Ok(false);
        }
        let earlier = self
            .now()
            .with("message_id", message.id.as_uuid())
            .with("replay", message.replay)
            .with("event_type", &*message.event_type);
        self.execute(tx, RESOLVE, &earlier).await?;
        self.give_turns(tx, message.key.as_slice()).await?;
        Ok(true)
    }
}

fn failed(error: DbErr) -> StoreError {
    store_error("carry out the operator's action", error)
}
