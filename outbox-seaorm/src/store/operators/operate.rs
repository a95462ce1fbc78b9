//! The actions of operators. Each locks its row and checks that the row's state allows it, before it writes.

use super::{
    locked::{ActionRow, failed},
    matches,
    repair::{RESOLVE_DEAD, repair_batch},
};
use crate::{
    connection::GuardedTransaction,
    save::insert::lock_keys,
    sql::template::{Param, Params},
    store::{
        SeaOrmStore,
        conflict::{retried, retried_action},
        control::{self, with_pause},
        convert::{commit_failed, store_error},
        finishing::effects,
        history::record,
    },
};
use async_trait::async_trait;
use outbox_core::{
    MessageId, OutboxOperator, OutboxStore, RowId, Status, StoreError,
    operate::{
        BlockedKey, Effect, Erase, ListPage, ListRequest, ListedRow, OperateError, Pause, Repair, RowDetails,
        Signals,
    },
    spi::{
        FailedAttempt, LastFailure, RowState, candidates_of_both, delivery::Table, list_among_both,
        list_both, only_for_events, shown_effects, store_rules::Rule,
    },
};
use sea_orm::{ConnectionTrait, DbErr};

/// The first columns of a copy that is a new message.
const NEW_MESSAGE: &str = ":message_id, 0, COALESCE(o.correlation_id, :conversation), o.message_id, 0, NULL";

const RELEASE: &str = "UPDATE {outbox}
       SET status = 'pending', claimed_by = NULL, lease_token = NULL, lease_expires_at = NULL
     WHERE id = :id AND lease_expires_at <= :now";

#[async_trait]
impl OutboxOperator for SeaOrmStore {
    async fn repair_batch(
        &self,
        repair: Repair<'_>,
        ids: &[RowId],
    ) -> Result<Vec<Result<RowId, OperateError>>, StoreError> {
        repair_batch(self, repair, ids).await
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
            let new = self.copy_as_new(&tx, id, message.id, by, reason).await.map_err(failed)?;
            let ids = self.dialect.ids([id.0].into_iter());
            let params = self.now().with("ids", ids).with("by", by).with("reason", reason);
            if self.execute(&tx, RESOLVE_DEAD, &params).await.map_err(failed)? > 0 {
                self.resolve_earlier(&tx, vec![&message]).await.map_err(failed)?;
            }
            tx.commit().await.map_err(commit_failed)?;
            Ok(new)
        })
        .await
    }

    async fn check_erasure(&self) -> Result<(), StoreError> {
        super::erase::check(self).await
    }

    async fn erase_messages(&self, request: &Erase<'_>, messages: &[MessageId]) -> Result<u64, StoreError> {
        let failed = |error| store_error("erase events", error);
        retried(|| async { super::erase::erase(self, request, messages).await.map_err(failed) }).await
    }

    async fn received_events(&self) -> Result<Option<Box<dyn OutboxOperator>>, StoreError> {
        let received = super::erase::received(self).await;
        let received = received.map_err(|error| store_error("find the received events", error))?;
        Ok(received.map(|store| Box::new(store) as _))
    }

    async fn release(&self, id: RowId) -> Result<(), OperateError> {
        let store = &*self.of(Table::of(id));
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

    async fn blocked_keys(&self, limit: u32) -> Result<Vec<BlockedKey>, StoreError> {
        crate::store::claiming::blocked::blocked_keys(self, limit).await
    }

    async fn signals(&self) -> Result<Signals, StoreError> {
        super::signals::signals(self, outbox_core::operate::EventSignals::MAX_COUNTED).await
    }

    async fn list(&self, request: &ListRequest<'_>) -> Result<ListPage, StoreError> {
        list_both(request, |table, request| async move { super::list::list(&self.of(table), &request).await })
            .await
    }

    async fn candidates(&self, request: &ListRequest<'_>) -> Result<Vec<RowId>, StoreError> {
        candidates_of_both(request, |table, request| async move {
            let found = matches::candidates(&self.of(table), &request).await;
            found.map_err(|error| store_error("find rows", error))
        })
        .await
    }

    async fn list_among(&self, request: &ListRequest<'_>, ids: &[RowId]) -> Result<ListPage, StoreError> {
        let list = |table, ids| async move { matches::list_among(&self.of(table), request, ids).await };
        list_among_both(request, ids, list).await
    }

    async fn effects_of(&self, rows: &[ListedRow]) -> Result<Vec<Vec<Effect>>, OperateError> {
        let messages: Vec<_> = rows.iter().map(|row| row.message_id).collect();
        let all = effects::of_messages(self, &messages).await;
        let all = all.map_err(|error| store_error("read recorded calls", error))?;
        let own = |row: &ListedRow| shown_effects(row, all.get(&row.message_id).cloned().unwrap_or_default());
        Ok(rows.iter().map(own).collect())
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
        let stored = self.control().await?;
        let params =
            with_pause(self.now(), &stored.stored_pause(pause)).with("by", by).with("reason", reason);
        self.write(control::PAUSE, &params, false).await.map_err(failed)?;
        Ok(())
    }

    async fn resume(&self, pause: &Pause) -> Result<bool, OperateError> {
        let stored = self.control().await?;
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
        rule: Rule,
        appends: bool,
    ) -> Result<(GuardedTransaction, ActionRow), OperateError> {
        let tx = self.begin().await.map_err(failed)?;
        match self.lock_if_permitted(&tx, id, rule, appends).await {
            Ok(locked) => Ok((tx, locked)),
            Err(refusal) => {
                // A dropped transaction would keep its locks for a while, and claims would skip the row.
                tx.rollback().await.map_err(failed)?;
                Err(refusal)
            }
        }
    }

    async fn lock_if_permitted(
        &self,
        tx: &GuardedTransaction,
        id: RowId,
        rule: Rule,
        appends: bool,
    ) -> Result<ActionRow, OperateError> {
        let targets = self.targets(tx, &[id]).await.map_err(failed)?;
        if appends && let Some(key) = targets.get(&id).and_then(|row| row.key.as_deref()) {
            // Like everything that stores an ordered event, so that its id follows the order of the commits.
            lock_keys(tx, self.names.names(), &[key]).await.map_err(failed)?;
        }
        self.lock_rows(tx, &[id], &targets, rule).await.map_err(failed)?.swap_remove(0)
    }

    /// Inserts a copy of a row as a new message that `cause` has caused, and returns the id of the new row.
    async fn copy_as_new(
        &self,
        tx: &GuardedTransaction,
        id: RowId,
        cause: MessageId,
        by: &str,
        reason: Option<&str>,
    ) -> Result<RowId, DbErr> {
        let new = Params::default()
            .with("message_id", MessageId::new().as_uuid())
            .with("conversation", cause.to_string());
        let source = Param::Each("{outbox} AS o WHERE o.id = :id", vec![Params::default().with("id", id.0)]);
        self.copy(tx, Param::Each(NEW_MESSAGE, vec![new.clone()]), source, by, reason.into()).await?;

        let sql = "SELECT id FROM {outbox} WHERE message_id = :message_id";
        let row = tx.query_one_raw(self.statement(sql, &new)).await?;
        row.ok_or(DbErr::RecordNotInserted)?.try_get("", "id").map(RowId)
    }
}
