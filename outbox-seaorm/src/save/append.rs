//! Appends events without saving an aggregate.

use crate::{
    save::{
        SaveError,
        commit_guard::AtomicWrite,
        insert::{KeyLocks, insert, insert_guarded, insert_once, is_split},
        is_plain_transaction,
        running::one_at_a_time,
        savepoint::require_open,
        scope,
        wake::storing,
    },
    sql::{Dialect, fails_check, is_unknown_variable, names::TableNames},
};
use outbox_core::{Appendable, Envelope, MessageId, OutboxEvent, Raisable, RowId};
use sea_orm::{ConnectionTrait, DbBackend, TransactionSession};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// A connection that is certainly a transaction, unlike a pool. Outside a transaction, an event could be stored without its
/// change, or the change without its event.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a transaction: an event, or the record of a handled message, is only stored together with the change that it belongs to",
    label = "a transaction is needed here",
    note = "in a handler with a `Tx`, write `let tx = tx.begin().await?;` before this line",
    note = "otherwise begin one (`let tx = db.begin().await?`), make the change on `&tx` and pass `&tx` here, then commit",
    note = "for a transaction of sqlx, use `outbox_seaorm::sqlx_tx`: `sqlx_tx::append(&mut tx, event)`"
)]
pub trait Transaction: ConnectionTrait + TransactionSession {}

#[diagnostic::do_not_recommend]
impl<T: ConnectionTrait + TransactionSession> Transaction for T {}

/// Appends an event, or a [`Scheduled`](crate::Scheduled) one, within the caller's transaction, to the tables with the
/// default names.
///
/// It is stored if and only if the transaction commits.
///
/// ```
/// # #[derive(Debug, serde::Serialize, serde::Deserialize, schemars::JsonSchema, outbox_seaorm::OutboxEvent)]
/// # #[outbox(name = "docs-append.report-requested", version = 1, ordering = none)]
/// # struct ReportRequested { month: u8 }
/// use outbox_seaorm::{OutboxTransaction, SaveError, append};
/// use sea_orm::{ConnectionTrait, DatabaseConnection};
///
/// async fn close_month(db: &DatabaseConnection, month: u8) -> Result<(), SaveError> {
///     let tx = OutboxTransaction::begin(db).await?;
///     tx.execute_unprepared("UPDATE settings SET is_closed = TRUE").await?;
///     append(&tx, ReportRequested { month }).await?;
///     Ok(tx.commit().await?)
/// }
/// # fn main() {}
/// ```
///
/// The event needs `ordering = none` or `ordering = key(field)`, because it has no aggregate.
///
/// # Errors
///
/// See [`Outbox::append`].
pub async fn append<E: Raisable<Event: Appendable>>(
    tx: &impl Transaction,
    event: E,
) -> Result<MessageId, SaveError> {
    Outbox::new().append(tx, event).await
}

/// The result of [`Outbox::append_once`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Appended {
    /// The id of the message's row, or of its newest row if the message was replayed. It is 0 in
    /// [`without_events`](crate::without_events).
    pub row_id: RowId,
    /// Whether this call wrote the row.
    pub is_new: bool,
}

/// Appends events to one set of tables.
///
/// ```no_run
/// # use outbox_core::OutboxEvent;
/// # use schemars::JsonSchema;
/// # use serde::{Deserialize, Serialize};
/// # #[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
/// # #[outbox(name = "stock.level-fell", version = 1, ordering = none)]
/// # struct LevelFell { sku: String }
/// use outbox_seaorm::{Outbox, TableNames};
/// use sea_orm::TransactionTrait;
///
/// const TABLES: TableNames = TableNames::new().prefix("shop_");
///
/// # async fn f(db: sea_orm::DatabaseConnection) -> Result<(), Box<dyn std::error::Error>> {
/// let tx = db.begin().await?;
/// // … change the stock on `&tx` …
/// TABLES.outbox().append(&tx, LevelFell { sku: "A-1".into() }).await?;
/// tx.commit().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outbox {
    pub(crate) tables: TableNames,
}

impl Outbox {
    /// Creates an outbox with the default table names. For other names, call [`TableNames::outbox`].
    pub const fn new() -> Self {
        Self { tables: TableNames::new() }
    }

    /// Appends an event, or a [`Scheduled`](crate::Scheduled) one, within the caller's transaction.
    ///
    /// An ordered event locks its key until the transaction ends. With the default table names, call the function [`append`].
    ///
    /// An [`OutboxTransaction`](crate::OutboxTransaction) wakes the relays of this process when it commits. The commit of another
    /// transaction is invisible to the library, so the relays are woken a few times within 400 ms of the append. After a later
    /// commit, they find the row when they poll, unless you call [`wake_relays`](outbox_core::wake_relays).
    ///
    /// # Errors
    ///
    /// When the event can't be stored, or the database returns an error. On PostgreSQL the transaction can then only be
    /// rolled back. Also when MySQL or SQLite has rolled it back after an earlier error.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the transaction may contain the row; roll it back.
    pub async fn append<E: Raisable<Event: Appendable>>(
        &self,
        tx: &impl Transaction,
        event: E,
    ) -> Result<MessageId, SaveError> {
        let envelope = Envelope::new(&event)?;
        let id = envelope.message_id;
        self.append_envelopes(tx, &[envelope]).await?;
        Ok(id)
    }

    /// Appends an event in order with all others of the same key. Locks the key until the transaction ends.
    ///
    /// # Errors
    ///
    /// See [`append`](Self::append).
    pub async fn append_ordered<E: OutboxEvent>(
        &self,
        tx: &impl Transaction,
        key: &str,
        event: E,
    ) -> Result<MessageId, SaveError> {
        let envelope = Envelope::new(&event)?.with_ordering_key(key);
        let id = envelope.message_id;
        self.append_envelopes(tx, &[envelope]).await?;
        Ok(id)
    }

    /// Appends several events in one call, or events with an aggregate, headers, a correlation id and so on.
    ///
    /// Locks the ordering keys of the events until the transaction ends. A save of an aggregate locks the aggregate's own row
    /// instead. So for an aggregate that is also saved, use [`append_for`](crate::saving::append_for), or change or lock its row in this
    /// transaction before you append.
    ///
    /// # Errors
    ///
    /// See [`append`](Self::append).
    pub async fn append_envelopes(
        &self,
        tx: &impl Transaction,
        envelopes: &[Envelope],
    ) -> Result<(), SaveError> {
        append_all(tx, self.tables, envelopes).await
    }

    /// Appends an event with an id that you choose, unless that id is already stored. For producers that may repeat a
    /// message.
    ///
    /// A message that has been dispatched and purged since is written again.
    ///
    /// # Errors
    ///
    /// See [`append`](Self::append).
    pub async fn append_once<E: Raisable<Event: Appendable>>(
        &self,
        tx: &impl Transaction,
        message_id: MessageId,
        event: E,
    ) -> Result<Appended, SaveError> {
        let envelope = Envelope::with_id(message_id, &event)?;
        let envelopes = std::slice::from_ref(&envelope);
        if scope::divert(envelopes)? {
            return Ok(Appended { row_id: RowId(0), is_new: true });
        }
        let insert = async {
            require_open(tx).await?;
            insert_once(tx, self.tables, &envelope).await
        };
        let (row_id, is_new) = one_at_a_time(tx, storing(self.tables, envelopes, insert)).await?;
        Ok(Appended { row_id, is_new })
    }
}

/// Stores all of these events in the caller's transaction, or none.
pub(super) async fn append_all<C: ConnectionTrait>(
    tx: &C,
    tables: TableNames,
    envelopes: &[Envelope],
) -> Result<(), SaveError> {
    if scope::divert(envelopes)? {
        return Ok(());
    }
    // PostgreSQL commits nothing after an error. Only a plain transaction could commit after a cancellation.
    let needs_savepoint = tx.get_database_backend() != DbBackend::Postgres || is_plain_transaction::<C>();
    if !needs_savepoint || !is_split(envelopes) {
        return one_at_a_time(tx, storing(tables, envelopes, insert_if_open(tx, tables, envelopes))).await;
    }
    let insert = async {
        let savepoint = AtomicWrite::begin(tx).await?;
        let inserted = insert(tx, tables, envelopes, KeyLocks::All).await;
        match inserted {
            Ok(()) => savepoint.keep(tx).await?,
            Err(_) => savepoint.undo(tx).await,
        }
        inserted
    };
    one_at_a_time(tx, storing(tables, envelopes, insert)).await
}

/// Whether a server has rejected the SQL fragment that makes an INSERT fail outside a transaction. Once this
/// is set, appends check for an open transaction in a separate round trip.
static LACKS_GUARD: AtomicBool = AtomicBool::new(false);

async fn insert_if_open(
    tx: &impl ConnectionTrait,
    tables: TableNames,
    envelopes: &[Envelope],
) -> Result<(), SaveError> {
    let guard = Dialect::of(tx.get_database_backend())?.only_in_transaction;
    if let Some(guard) = guard
        && !LACKS_GUARD.load(Relaxed)
    {
        match insert_guarded(tx, tables, envelopes, KeyLocks::All, guard).await {
            Err(SaveError::Database(error)) if is_unknown_variable(&error) => {
                LACKS_GUARD.store(true, Relaxed);
            }
            Err(SaveError::Database(error)) if fails_check(&error) => {
                return Err(require_open(tx).await.err().unwrap_or(error).into());
            }
            result => return result,
        }
    }
    require_open(tx).await?;
    insert(tx, tables, envelopes, KeyLocks::All).await
}
