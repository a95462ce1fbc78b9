//! Locks the rows of an operator's action, and checks that their states allow it.

use crate::{
    connection::GuardedTransaction,
    sql::{is_lock_conflict, template::Params},
    store::{
        SeaOrmStore,
        convert::{progress, store_error},
    },
};
use outbox_core::{
    ErrorClass, MessageId, RowId, Status, StoreError, StoreErrorKind,
    operate::{OperateError, OperatorAction, Progress},
    spi::{RowState, lane, store_rules::Rule},
};
use sea_orm::{ConnectionTrait, DbErr, QueryResult};
use std::collections::BTreeMap;
use uuid::Uuid;

const TARGETS: &str = "SELECT id, ordering_key, {bigint payload_bytes} AS bytes FROM {with_ids outbox}";

const MESSAGES: &str = "SELECT id, message_id, event_type, replay, ordering_key FROM {with_ids outbox}";

const LOCK: &str = "SELECT id FROM {with_ids outbox} ORDER BY id{lock}";

const STATES: &str = "SELECT o.id, o.message_id, o.event_type, o.replay, o.ordering_key, o.status,
        o.resolved_at IS NOT NULL AS resolved, COALESCE(o.lease_expires_at <= :now, FALSE) AS lease_expired,
        COALESCE((SELECT{by_message r} 1 FROM {outbox} AS r WHERE {open_replay o}), 0) = 1 AS replayed,
        (SELECT{by_message r} MAX(r.replay) FROM {outbox} AS r WHERE r.message_id = o.message_id AND r.event_type = o.event_type) AS last_replay,
        {text o.handler_progress} AS handler_progress, o.error_class, o.operated_by, o.operator_reason
      FROM {outbox} AS o{by_id} WHERE o.id {ids}";

/// The columns that identify a row's message, with its replay number (0 for the original row) and ordering key.
pub(in crate::store) struct RowMessage {
    pub(super) id: MessageId,
    /// The event name as stored. For a delivery, the name includes the handler's id.
    pub(super) event_type: String,
    pub(super) replay: i16,
    pub(super) key: Option<String>,
}

impl RowMessage {
    pub(super) fn read(row: &QueryResult) -> Result<Self, DbErr> {
        Ok(Self {
            id: row.try_get::<Uuid>("", "message_id")?.into(),
            event_type: row.try_get("", "event_type")?,
            replay: row.try_get("", "replay")?,
            key: row.try_get("", "ordering_key")?,
        })
    }
}

/// What an action reads of a row before it takes locks. These columns never change.
pub(super) struct TargetRow {
    pub(super) key: Option<String>,
    pub(super) payload_bytes: u64,
}

/// A row that an operator's action has locked.
pub(super) struct ActionRow {
    /// The id as it is stored.
    pub(super) id: RowId,
    pub(super) status: Status,
    pub(super) progress: Progress,
    pub(super) class: Option<ErrorClass>,
    pub(super) message: RowMessage,
    /// How often this message has been replayed, which is the highest `replay` value among its rows.
    pub(super) last_replay: i16,
    /// The previous action of an operator on this row.
    pub(super) earlier: Option<OperatorAction>,
}

impl ActionRow {
    /// Returns the reason that a new action stores. It includes the row's previous action, whose own record doesn't last.
    pub(super) fn combined_reason(&self, by: &str, reason: Option<&str>) -> Option<String> {
        let combined = self.earlier.as_ref().and_then(|earlier| earlier.followed_by(by, reason).reason);
        combined.or_else(|| reason.map(str::to_owned))
    }
}

impl SeaOrmStore {
    /// Reads those of the rows that exist.
    pub(super) async fn targets(
        &self,
        tx: &GuardedTransaction,
        ids: &[RowId],
    ) -> Result<BTreeMap<RowId, TargetRow>, DbErr> {
        let params = Params::default().with("ids", self.dialect.ids(ids.iter().map(|id| id.0)));
        let target = |row: &QueryResult| {
            let payload_bytes = row.try_get::<i64>("", "bytes")?.unsigned_abs();
            Ok((
                RowId(row.try_get("", "id")?),
                TargetRow { key: row.try_get("", "ordering_key")?, payload_bytes },
            ))
        };
        tx.query_all_raw(self.statement(TARGETS, &params)).await?.iter().map(target).collect()
    }

    /// Reads the messages of rows, and locks the lanes of their ordering keys. Call it before locking the rows.
    pub(in crate::store) async fn lock_messages(
        &self,
        tx: &GuardedTransaction,
        ids: Vec<i64>,
    ) -> Result<BTreeMap<RowId, RowMessage>, DbErr> {
        let mut messages = BTreeMap::new();
        if !ids.is_empty() {
            let params = Params::default().with("ids", self.dialect.ids(ids.into_iter()));
            for row in tx.query_all_raw(self.statement(MESSAGES, &params)).await? {
                messages.insert(RowId(row.try_get("", "id")?), RowMessage::read(&row)?);
            }
        }
        self.lock_lanes(tx, messages.values().filter_map(|own| own.key.as_deref()).map(lane).collect())
            .await?;
        Ok(messages)
    }

    /// Locks the rows `ids`, which must be distinct. Returns each in that order, or the reason why `rule` refuses it.
    pub(super) async fn lock_rows(
        &self,
        tx: &GuardedTransaction,
        ids: &[RowId],
        targets: &BTreeMap<RowId, TargetRow>,
        rule: Rule,
    ) -> Result<Vec<Result<ActionRow, OperateError>>, DbErr> {
        // Like claims, lock the lanes first.
        let keys = ids.iter().filter_map(|id| targets.get(id)?.key.as_deref());
        self.lock_lanes(tx, keys.map(lane).collect()).await?;
        let mut sorted: Vec<_> = ids.iter().map(|id| id.0).collect();
        sorted.sort_unstable();
        let params = self.now().with("ids", self.dialect.ids(sorted.into_iter()));
        tx.query_all_raw(self.statement(LOCK, &params)).await?;

        // A new statement, so that it also sees other rows as they are after the locks were taken.
        let mut states = BTreeMap::new();
        for row in tx.query_all_raw(self.statement(STATES, &params)).await? {
            states.insert(RowId(row.try_get("", "id")?), row);
        }
        let checked = |id: &RowId| {
            let row = states.get(id).ok_or(OperateError::NotFound(*id));
            row.and_then(|row| permitted(*id, row, rule)).map_err(|refusal| self.names.table.refused(refusal))
        };
        Ok(ids.iter().map(checked).collect())
    }
}

fn permitted(id: RowId, row: &QueryResult, rule: Rule) -> Result<ActionRow, OperateError> {
    let unreadable = |error: DbErr| {
        let message = format!("outbox row {id} cannot be read; a newer version may have written it");
        StoreError::new(StoreErrorKind::UnreadableRow, message).with_source(error)
    };
    let status = row.try_get::<String>("", "status").map_err(unreadable)?;
    let status = status.parse().map_err(|error| {
        let message = format!("outbox row {id} has an unknown status; a newer version may have written it");
        StoreError::new(StoreErrorKind::UnreadableRow, message).with_source(error)
    })?;
    let flag = |column| row.try_get::<bool>("", column).map_err(unreadable);
    let state = RowState {
        status,
        resolved: flag("resolved")?,
        replayed: flag("replayed")?,
        lease_expired: flag("lease_expired")?,
    };
    rule(state).map_err(|problem| OperateError::State { id, status, problem })?;

    let text = |column| row.try_get::<Option<String>>("", column).map_err(unreadable);
    let reason = text("operator_reason")?;
    Ok(ActionRow {
        id,
        status,
        progress: progress(row, id)?,
        class: text("error_class")?.and_then(|class| class.parse().ok()),
        message: RowMessage::read(row).map_err(unreadable)?,
        last_replay: row.try_get("", "last_replay").map_err(unreadable)?,
        earlier: text("operated_by")?.map(|by| OperatorAction { by, reason }),
    })
}

pub(super) fn failed(error: DbErr) -> StoreError {
    if is_lock_conflict(&error) {
        let text = "another transaction keeps the row or its key locked; try again when that has ended, and run `outbox doctor` if it doesn't";
        return StoreError::new(StoreErrorKind::Conflict, text).with_source(error);
    }
    store_error("carry out the operator's action", error)
}
