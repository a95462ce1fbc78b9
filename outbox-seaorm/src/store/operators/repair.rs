//! Replays, skips or retries a batch of rows in one transaction. The number of statements doesn't depend on that of the rows.

use super::locked::{ActionRow, RowMessage, failed};
use crate::{
    connection::GuardedTransaction,
    sql::{
        lists::one_of,
        template::{Param, Params},
    },
    store::{
        SeaOrmStore,
        claiming::turns::pass_replay_turns,
        conflict::retried,
        convert::{commit_failed, progress},
        finishing::effects,
    },
};
use outbox_core::{
    ErrorClass, MessageId, RowId, Status, StoreError,
    operate::{HandlerState, OperateError, Repair, Repeat},
    spi::{Consent, Queue, SKIPPED, delivery::Table, moved_test_time, shown_as_uncertain},
};
use sea_orm::{ConnectionTrait, DbErr, QueryResult};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// The most bytes of payloads that one transaction copies, so that it holds its locks briefly.
const MAX_COPIED_BYTES: u64 = 8 * 1024 * 1024;

/// Inserts copies of the rows `o` of `:source`. `:identity` supplies the first six columns, which make a copy a redelivery of the
/// same message or a new message.
const COPY: &str = "INSERT INTO {outbox} (message_id, replay, correlation_id, causation_id, claims, handler_progress,
        event_type, event_version, aggregate_type, aggregate_id, aggregate_version, ordering_key, ordered, payload,
        payload_bytes, headers, occurred_at, operated_by, operator_reason:time_columns)
    SELECT :identity, o.event_type, o.event_version, o.aggregate_type, o.aggregate_id, o.aggregate_version, o.ordering_key,
           o.ordered, o.payload, o.payload_bytes, o.headers, o.occurred_at, :by, :reason:times
      FROM :source";

/// The `:identity` of a replay. It copies the counter `claims`, because receivers can use that as a fencing token.
const SAME_MESSAGE: &str =
    "o.message_id, r.replay, o.correlation_id, o.causation_id, o.claims, {json r.progress}";

/// The `:source` of replays. Their ids follow the order of the list.
const REPLAYED: &str = "{replayed_rows} ORDER BY r.n";

/// Selects the newest row of each row's message. `+ 0` keeps planners from searching the primary key for it.
const NEWEST: &str = "SELECT o.id, (SELECT{by_message r} MAX(r.id + 0) FROM {outbox} AS r
         WHERE r.message_id = o.message_id AND r.event_type = o.event_type) AS newest
      FROM {outbox} AS o{by_id} WHERE o.id {ids}";

pub(super) const RESOLVE_DEAD: &str =
    "UPDATE {outbox}{by_id} SET resolved_at = :now, operated_by = :by, operator_reason = :reason
     WHERE id {ids} AND status = 'dead' AND resolved_at IS NULL";

const SKIP_LIVE: &str = "UPDATE {outbox}{by_id}
       SET status = 'dead', finished_at = :now, resolved_at = :now, error_class = :class, last_error = :error,
           operated_by = :by, operator_reason = :reason, claimed_by = NULL, lease_token = NULL, lease_expires_at = NULL
     WHERE id {ids}";

const OF_MESSAGES: &str =
    "SELECT{by_message o} o.id, o.message_id, o.event_type, o.replay, o.ordering_key, o.error_class,
        {text o.handler_progress} AS handler_progress
      FROM {outbox} AS o WHERE o.message_id IN (:messages)";

const RETRY_NOW: &str =
    "UPDATE {outbox}{by_id} SET available_at = CASE WHEN available_at > :now THEN :now ELSE available_at END,
           turn_at = CASE WHEN turn_at > :now THEN :now ELSE turn_at END
     WHERE id {ids}";

type Results = Vec<Result<RowId, OperateError>>;

pub(super) async fn repair_batch(
    store: &SeaOrmStore,
    repair: Repair<'_>,
    ids: &[RowId],
) -> Result<Results, StoreError> {
    let Some(table) = ids.first().copied().map(Table::of) else { return Ok(Vec::new()) };
    let store = &*store.of(table);
    let ids: &[_] = &ids.iter().map(|id| table.id(*id)).collect::<Vec<_>>();
    let attempt = || async move {
        // The wait for a row is short, because the transaction keeps claims from its lanes meanwhile.
        let tx = store.begin_with_lock_timeout().await.map_err(failed)?;
        match store.repair_in(&tx, repair, ids).await {
            Ok(results) if results.iter().any(Result::is_ok) => {
                tx.commit().await.map_err(commit_failed).map(|()| results)
            }
            unchanged => {
                // A dropped transaction would keep its locks for a while, and claims would skip the rows.
                let undone = tx.rollback().await;
                unchanged.and_then(|results| undone.map(|()| results)).map_err(failed)
            }
        }
    };
    if ids.len() == 1 { retried(attempt).await } else { attempt().await }
}

impl SeaOrmStore {
    async fn repair_in(
        &self,
        tx: &GuardedTransaction,
        repair: Repair<'_>,
        ids: &[RowId],
    ) -> Result<Results, DbErr> {
        let targets = self.targets(tx, ids).await?;
        let bytes_of = |id| targets.get(&id).map_or(0, |row| row.payload_bytes);
        let ids = repair.fitting(ids, bytes_of, MAX_COPIED_BYTES);
        let checked = self.lock_rows(tx, ids, &targets, repair.rule()).await?;

        let rows: Vec<_> = checked.iter().flatten().collect();
        let mut replays = BTreeMap::new();
        match repair {
            _ if rows.is_empty() => {}
            Repair::Replay { repeat, by, reason } => {
                self.allow_repeats(tx, &rows, repeat).await?;
                replays = self.insert_replays(tx, &rows, by, reason).await?;
            }
            Repair::Skip { by, reason } => self.skip_rows(tx, &rows, by, reason).await?,
            Repair::RetryNow => {
                self.execute(tx, RETRY_NOW, &self.now().with("ids", self.ids_of(&rows))).await?;
            }
        }
        let result = |row: ActionRow| self.names.table.id(replays.get(&row.id).copied().unwrap_or(row.id));
        Ok(checked.into_iter().map(|row| row.map(result)).collect())
    }

    fn ids_of(&self, rows: &[&ActionRow]) -> Param {
        self.dialect.ids(rows.iter().map(|row| row.id.0))
    }

    async fn allow_repeats(
        &self,
        tx: &GuardedTransaction,
        rows: &[&ActionRow],
        repeat: Repeat,
    ) -> Result<(), DbErr> {
        let consents = rows.iter().map(|ActionRow { message, class, progress, .. }| {
            (message.id, Consent { repeat, event_type: &message.event_type, class: *class, progress })
        });
        effects::allow_repeats(self, tx, consents.collect()).await
    }

    /// Returns the replay of each row.
    async fn insert_replays(
        &self,
        tx: &GuardedTransaction,
        rows: &[&ActionRow],
        by: &str,
        reason: Option<&str>,
    ) -> Result<BTreeMap<RowId, RowId>, DbErr> {
        let mut list = Vec::new();
        for (n, row) in rows.iter().enumerate() {
            let mut progress = row.progress.clone();
            progress.retain(|_, state| *state != HandlerState::Refused);
            let mut entry = json!({ "n": n, "id": row.id.0, "replay": row.last_replay.saturating_add(1) });
            if !progress.is_empty() {
                entry["progress"] = json!(progress).to_string().into();
            }
            if let Some(reason) = row.combined_reason(by, reason) {
                entry["reason"] = reason.into();
            }
            list.push(entry);
        }
        let source = Param::Each(REPLAYED, vec![Params::default().with("rows", json!(list).to_string())]);
        self.copy(tx, Param::Sql(SAME_MESSAGE), source, by, Param::Sql("r.reason")).await?;

        let params = Params::default().with("ids", self.ids_of(rows));
        let pair = |row: &QueryResult| Ok((RowId(row.try_get("", "id")?), RowId(row.try_get("", "newest")?)));
        tx.query_all_raw(self.statement(NEWEST, &params)).await?.iter().map(pair).collect()
    }

    /// Runs [`COPY`].
    pub(super) async fn copy(
        &self,
        tx: &GuardedTransaction,
        identity: Param,
        source: Param,
        by: &str,
        reason: Param,
    ) -> Result<(), DbErr> {
        // An operator needs no privilege for these columns, whose defaults are the database's time.
        let (columns, times) = match moved_test_time() {
            Some(_) => (", created_at, available_at, turn_at", ", :now, :now, :now"),
            None => ("", ""),
        };
        let params = Params::default()
            .with("identity", identity)
            .with("source", source)
            .with("by", by)
            .with("reason", reason)
            .with("time_columns", Param::Sql(columns))
            .with("times", Param::Each(times, vec![self.now()]));
        self.execute(tx, COPY, &params).await.map(drop)
    }

    async fn skip_rows(
        &self,
        tx: &GuardedTransaction,
        rows: &[&ActionRow],
        by: &str,
        reason: Option<&str>,
    ) -> Result<(), DbErr> {
        // The reason includes the row's previous action, so there is a statement for each distinct one.
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for row in rows {
            let reason = row.combined_reason(by, reason);
            groups.entry((row.status == Status::Dead, reason)).or_default().push(*row);
        }
        for ((is_dead, reason), rows) in groups {
            let params = self
                .now()
                .with("ids", self.ids_of(&rows))
                .with("by", by)
                .with("reason", reason)
                .with("class", ErrorClass::Skipped.as_str())
                .with("error", SKIPPED);
            self.execute(tx, if is_dead { RESOLVE_DEAD } else { SKIP_LIVE }, &params).await?;
        }

        // An operator's consent covers only one replay. Otherwise a later catch-up could repeat the effect.
        let calls = self.resolve_earlier(tx, rows.iter().map(|row| &row.message).collect()).await?;
        effects::forbid_calls(self, tx, calls).await?;
        let replays = rows.iter().filter(|row| row.message.replay > 0);
        let keys: BTreeSet<_> = replays.filter_map(|row| row.message.key.as_ref()).collect();
        pass_replay_turns(tx, self, &Vec::from_iter(keys), &Queue::default()).await.map(drop)
    }

    /// Resolves the dead letters that precede the `ended` rows of their messages, and makes the next row of each ordering key
    /// claimable. The caller must have locked the lanes of the keys. Returns the uncertain calls of the messages.
    pub(in crate::store) async fn resolve_earlier(
        &self,
        tx: &GuardedTransaction,
        ended: Vec<&RowMessage>,
    ) -> Result<BTreeSet<(MessageId, String)>, DbErr> {
        let keys: BTreeSet<_> = ended.iter().filter_map(|message| message.key.clone()).collect();
        self.give_turns(tx, &Vec::from_iter(keys)).await?;
        let replays = ended.into_iter().filter(|message| message.replay > 0);
        let replays: BTreeMap<_, _> = replays.map(|own| ((own.id, &*own.event_type), own.replay)).collect();
        if replays.is_empty() {
            return Ok(BTreeSet::new());
        }
        let params = Params::default().with("messages", one_of(replays.keys().map(|(id, _)| id.as_uuid())));
        let mut earlier = Vec::new();
        let mut calls = BTreeSet::new();
        for row in tx.query_all_raw(self.statement(OF_MESSAGES, &params)).await? {
            let message = RowMessage::read(&row)?;
            let Some(last) = replays.get(&(message.id, &*message.event_type)).copied() else { continue };
            let id = row.try_get("", "id")?;
            earlier.extend((message.replay < last).then_some(id));
            let class =
                row.try_get::<Option<String>>("", "error_class")?.and_then(|class| class.parse().ok());
            let handlers = shown_as_uncertain(class, &progress(&row, RowId(id)).unwrap_or_default());
            calls.extend(handlers.into_iter().map(|handler| (message.id, handler)));
        }

        // On a resolved row, `operated_by` means that an operator has skipped it.
        let nobody = self.now().with("by", None::<String>).with("reason", None::<String>);
        for ids in earlier.chunks(Repair::MAX_BATCH_ROWS) {
            let params = nobody.clone().with("ids", self.dialect.ids(ids.iter().copied()));
            self.execute(tx, RESOLVE_DEAD, &params).await?;
        }
        Ok(calls)
    }
}
