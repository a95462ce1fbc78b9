//! The inbox remembers handled messages, so that a repeated message has no second effect.

mod consumer;
mod error;
mod purge;

pub use error::InboxError;

use crate::{
    save::{
        OutboxTransaction, Transaction,
        commit_guard::{Arming, CommitGuard},
        running::around_saves,
        savepoint::require_open,
        transaction::{has_ended, restore_savepoints},
    },
    sql::{
        Dialect, Fault, fault,
        lists::statement_parts,
        names::TableNames,
        template::{Param, Params, statement},
    },
    store::conflict::retry_conflicts,
};
use consumer::check_name;
use outbox_core::MessageId;
use sea_orm::{
    ConnectionTrait, DatabaseConnection, DbBackend, DbErr, TransactionSession, TransactionTrait, Value,
};
use std::collections::BTreeSet;

/// It differs from the name for saves, so that its rollback also undoes a save that the effect has cancelled.
const SAVEPOINT: &str = "outbox_once";

/// The result of an effect that happens at most once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "a duplicate had no effect"]
pub enum Once<T> {
    /// The effect ran now and returned this value.
    Done(T),
    /// The consumer had already handled the message, so the effect didn't run.
    Duplicate,
}

impl<T> Once<T> {
    /// Whether the message was a duplicate.
    pub fn is_duplicate(&self) -> bool {
        matches!(self, Self::Duplicate)
    }

    /// Returns the effect's value, or `None` for a duplicate.
    pub fn done(self) -> Option<T> {
        match self {
            Self::Done(value) => Some(value),
            Self::Duplicate => None,
        }
    }
}

/// Deduplicates messages for consumers.
///
/// Messages are delivered at least once. If the effect of a message is a change in this database, the inbox makes it happen
/// exactly once: it stores the effect and a record of the message in one transaction.
///
/// ```no_run
/// use outbox_seaorm::{HandlerError, Inbox, MessageContext, Once, SaveError};
/// use sea_orm::{ConnectionTrait, DatabaseConnection};
///
/// async fn count_order(db: &DatabaseConnection, cx: &MessageContext) -> Result<(), HandlerError> {
///     let counted = Inbox::new()
///         .once_in(db, "statistics", cx.message_id(), async |tx| {
///             tx.execute_unprepared("UPDATE statistics SET orders = orders + 1").await?;
///             Ok::<_, SaveError>(())
///         })
///         .await?;
///     if counted == Once::Duplicate {
///         // Already handled.
///     }
///     Ok(())
/// }
/// ```
///
/// # Rules
///
/// * **The effect must use the transaction that it receives.** Anything it does on a pool or outside the database happens
///   again when the message is repeated.
/// * **Each consumer has a name** and handles each message once. The name is stored, so keep it when you rename code. It has
///   1 to 200 bytes, no control characters, and no white space at its ends (MySQL can't distinguish `"a "` from `"a"`).
/// * **Concurrent copies** run the effect once: the second waits for the transaction of the first, and runs the effect if
///   that rolls back.
/// * **Keep records longer than a message can be repeated;** see [`purge`](Self::purge).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Inbox {
    pub(crate) tables: TableNames,
}

impl Inbox {
    /// Creates an inbox with the default table names. For other names, call [`TableNames::inbox`].
    pub const fn new() -> Self {
        Self { tables: TableNames::new() }
    }

    /// Runs an effect in the caller's transaction, unless the consumer has already handled the message.
    ///
    /// Record and effect share a savepoint. If the effect fails, both are rolled back and the caller may go on.
    ///
    /// Two conflicts roll back the caller's whole transaction, which you then have to repeat
    /// ([`once_in`](Self::once_in) does so itself): on MySQL, copies that wait for one which rolls back can deadlock; on
    /// PostgreSQL above READ COMMITTED, a copy that was handled since the transaction began is a serialization failure
    /// (40001).
    ///
    /// # Errors
    ///
    /// [`InboxError`] as `E`, or the effect's error. Then nothing is recorded.
    ///
    /// # Cancel safety
    ///
    /// If it is dropped half-way, roll the transaction back. As after a cancelled save, a commit stores both the record and
    /// the effect, or neither. A plain transaction on MySQL is the exception: its commit can store the record alone.
    pub async fn once<C, T, E>(
        self,
        tx: &C,
        consumer: &str,
        message_id: MessageId,
        effect: impl AsyncFnOnce(&C) -> Result<T, E>,
    ) -> Result<Once<T>, E>
    where
        C: Transaction + TransactionTrait<Transaction = C>,
        E: From<InboxError>,
    {
        self.once_many(tx, consumer, &[message_id], async |tx, _| effect(tx).await).await
    }

    /// Runs an effect in a new transaction, unless the consumer has already handled the message. The commit wakes the relays
    /// of this process.
    ///
    /// If recording the message conflicts with another copy (a deadlock, a busy SQLite), it starts again a few times, before
    /// it runs the effect.
    ///
    /// # Errors
    ///
    /// [`InboxError`] as `E`, or the effect's error. Then nothing is stored, unless only the response to the COMMIT was
    /// lost. In both cases it is safe to handle the message again.
    ///
    /// # Cancel safety
    ///
    /// If it is dropped before the COMMIT is sent, nothing is stored. If it is dropped later, record and effect are both
    /// stored or both not.
    pub async fn once_in<T, E>(
        self,
        db: &DatabaseConnection,
        consumer: &str,
        message_id: MessageId,
        effect: impl AsyncFnOnce(&OutboxTransaction) -> Result<T, E>,
    ) -> Result<Once<T>, E>
    where
        E: From<InboxError>,
    {
        check_name(consumer)?;
        let begin = || async {
            let tx = OutboxTransaction::begin(db).await?;
            match self.insert(&tx, consumer, &[message_id]).await {
                Ok(new) => Ok::<_, InboxError>((tx, !new.is_empty())),
                Err(error) => {
                    drop(tx.rollback().await);
                    Err(error)
                }
            }
        };
        let (tx, is_new) = retry_conflicts(begin, InboxError::is_conflict).await?;
        if !is_new {
            tx.rollback().await.map_err(InboxError::from)?;
            return Ok(Once::Duplicate);
        }
        // The record shows whether an earlier COMMIT without a response was stored.
        finish(effect(&tx).await.map(Once::Done), tx, OutboxTransaction::commit_repeatable).await
    }

    /// Runs one effect for many messages, like [`once`](Self::once). The effect receives those that the consumer hasn't
    /// handled yet, each once and in the given order. It doesn't run if there are none.
    ///
    /// One statement records up to 256 messages; MySQL needs one for each message.
    ///
    /// # Errors
    ///
    /// See [`once`](Self::once). An error applies to all messages.
    ///
    /// # Cancel safety
    ///
    /// See [`once`](Self::once).
    pub async fn once_many<C, T, E>(
        self,
        tx: &C,
        consumer: &str,
        message_ids: &[MessageId],
        effect: impl AsyncFnOnce(&C, &[MessageId]) -> Result<T, E>,
    ) -> Result<Once<T>, E>
    where
        C: Transaction + TransactionTrait<Transaction = C>,
        E: From<InboxError>,
    {
        check_name(consumer)?;
        let work = async {
            let Arming::Armed(guard) = CommitGuard::arm(tx, SAVEPOINT).await.map_err(InboxError::from)?
            else {
                let nested = tx.begin().await.map_err(InboxError::from)?;
                let result = self.handle_new(&nested, consumer, message_ids, effect).await;
                return finish(result, nested, TransactionSession::commit).await;
            };
            let result = self.handle_new(tx, consumer, message_ids, effect).await;
            if result.is_ok() {
                guard.release(tx).await.map_err(InboxError::from)?;
            } else if guard.roll_back(tx).await.is_err() && has_ended(tx).await {
                restore_savepoints(tx).await;
            }
            result
        };
        around_saves(tx, work).await
    }

    /// Records the messages, and runs the effect if any of them is new.
    async fn handle_new<C: ConnectionTrait, T, E: From<InboxError>>(
        self,
        tx: &C,
        consumer: &str,
        message_ids: &[MessageId],
        effect: impl AsyncFnOnce(&C, &[MessageId]) -> Result<T, E>,
    ) -> Result<Once<T>, E> {
        let new_ids = self.insert(tx, consumer, message_ids).await?;
        if new_ids.is_empty() { Ok(Once::Duplicate) } else { effect(tx, &new_ids).await.map(Once::Done) }
    }

    /// Records a message in the caller's transaction, unless the consumer has already handled it. Call it first, and make the
    /// changes in the same transaction unless it returns [`Once::Duplicate`].
    ///
    /// Unlike [`once`](Self::once), it needs no savepoint, so it accepts a transaction of sqlx through `sqlx_tx::borrow`.
    /// **If one of the changes fails, roll the transaction back.** Otherwise the record is stored without them.
    ///
    /// # Errors
    ///
    /// If the name is invalid, the database returns an error, or it has already rolled the transaction back. Concurrent
    /// copies can conflict as for [`once`](Self::once).
    ///
    /// # Cancel safety
    ///
    /// If it is dropped, the transaction may contain the record; roll it back.
    pub async fn record(
        self,
        tx: &impl Transaction,
        consumer: &str,
        message_id: MessageId,
    ) -> Result<Once<()>, InboxError> {
        check_name(consumer)?;
        // The record would be committed immediately, whatever happens to the changes.
        require_open(tx).await?;
        let new_ids = self.insert(tx, consumer, &[message_id]).await?;
        Ok(if new_ids.is_empty() { Once::Duplicate } else { Once::Done(()) })
    }

    /// Records messages in the inbox, and returns the messages that the consumer hasn't handled before, in the given
    /// order.
    async fn insert(
        self,
        tx: &impl ConnectionTrait,
        consumer: &str,
        message_ids: &[MessageId],
    ) -> Result<Vec<MessageId>, InboxError> {
        let dialect = Dialect::of(tx.get_database_backend())?;
        let names = self.tables.for_backend(dialect.backend);
        // Sorted, so that two transactions with the same messages can't deadlock.
        let ids: Vec<_> = BTreeSet::from_iter(message_ids).into_iter().copied().collect();
        let mut new_ids = BTreeSet::new();
        let is_mysql = dialect.backend == DbBackend::MySql;
        for chunk in if is_mysql { ids.chunks(1).collect() } else { statement_parts(&ids) } {
            let row = |id: &MessageId| vec![Value::from(consumer), id.as_uuid().into()];
            let params = Params::default().with("rows", Param::Rows(chunk.iter().map(row).collect()));
            let insert = statement(dialect.backend, &names, dialect.record, &params);
            if is_mysql {
                // MySQL has no RETURNING, but a failed INSERT doesn't abort the transaction.
                match tx.execute_raw(insert).await {
                    Ok(_) => new_ids.extend(chunk),
                    Err(error) if fault(&error) == Fault::Duplicate => {}
                    Err(error) => return Err(error.into()),
                }
            } else {
                for row in tx.query_all_raw(insert).await? {
                    new_ids.insert(MessageId::from(row.try_get::<uuid::Uuid>("", "message_id")?));
                }
            }
        }
        Ok(message_ids.iter().copied().filter(|id| new_ids.remove(id)).collect())
    }
}

/// Commits the inbox record together with the consumer's changes if the consumer succeeded, and rolls both back
/// otherwise.
async fn finish<T, E: From<InboxError>, Tx: TransactionSession>(
    result: Result<T, E>,
    tx: Tx,
    commit: impl AsyncFnOnce(Tx) -> Result<(), DbErr>,
) -> Result<T, E> {
    match result {
        Ok(value) => commit(tx).await.map(|()| value).map_err(|error| InboxError::from(error).into()),
        Err(error) => {
            // The effect's error matters more than that of a failing rollback.
            drop(tx.rollback().await);
            Err(error)
        }
    }
}
