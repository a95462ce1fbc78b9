//! Saves several aggregates in one transaction.

use super::{
    Aggregate, EventBatch, Member, Members, Operation, OutboxConnection, SaveError, SaveState, run,
    save_transaction::{BegunTransaction, SaveTransaction},
};
use outbox_core::MessageId;
use sea_orm::{ConnectionTrait, DatabaseTransaction, TransactionSession, TransactionTrait};
use std::{fmt, pin::Pin};

/// Saves several aggregates of any types in one transaction: all of them with all their events, or nothing.
///
/// SeaORM writes the roots in the order in which you added them, and runs the entities' hooks. Then all events are stored
/// together (with one INSERT for each set of tables, up to 32 events or 3 MiB), in the order of the aggregates and of
/// `raise`.
///
/// ```
/// # use outbox_seaorm::Aggregate;
/// use outbox_seaorm::{SaveError, UnitOfWork};
/// use sea_orm::DatabaseConnection;
///
/// async fn ship<O, S>(db: &DatabaseConnection, order: &mut O, stock: &mut S) -> Result<(), SaveError>
/// where
///     O: Aggregate + Send,
///     S: Aggregate + Send,
/// {
///     UnitOfWork::new().save(order).delete(stock).run(db).await
/// }
/// ```
///
/// As with a single aggregate, a pool begins a transaction (`BEGIN IMMEDIATE` on SQLite), and a transaction of yours a
/// savepoint. Event buffers are emptied only after the commit. If one aggregate fails, nothing is written and all of them
/// keep their roots and events.
///
/// Add the aggregates in the same order everywhere: two units that lock the same rows in different orders can deadlock.
///
/// `T` is the connection's transaction type; the compiler infers it from the argument of [`run`](Self::run).
#[must_use = "nothing is saved before `run`"]
pub struct UnitOfWork<'a, T = DatabaseTransaction> {
    members: Vec<Box<dyn DynMember<T> + 'a>>,
}

impl<'a, T> UnitOfWork<'a, T>
where
    T: ConnectionTrait + TransactionTrait<Transaction = T> + TransactionSession + Send,
{
    /// Creates an empty unit of work.
    pub const fn new() -> Self {
        Self { members: Vec::new() }
    }

    /// Adds an aggregate to insert if it is new, or to update if it was loaded.
    pub fn save<A: Aggregate + Send>(self, aggregate: &'a mut A) -> Self {
        self.with(aggregate, Operation::Save)
    }

    /// Adds an aggregate to insert.
    pub fn insert<A: Aggregate + Send>(self, aggregate: &'a mut A) -> Self {
        self.with(aggregate, Operation::Insert)
    }

    /// Adds an aggregate to update.
    pub fn update<A: Aggregate + Send>(self, aggregate: &'a mut A) -> Self {
        self.with(aggregate, Operation::Update)
    }

    /// Adds an aggregate to delete.
    pub fn delete<A: Aggregate + Send>(self, aggregate: &'a mut A) -> Self {
        self.with(aggregate, Operation::Delete)
    }

    fn with<A: Aggregate + Send>(mut self, aggregate: &'a mut A, operation: Operation) -> Self {
        self.members.push(Box::new(Member::new(aggregate, operation)));
        self
    }

    /// Saves all added aggregates. An empty unit begins no transaction.
    ///
    /// # Errors
    ///
    /// The error of the first aggregate that fails. Then nothing is written, and all roots and events are kept for another
    /// try.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped before the COMMIT is sent, nothing is stored and everything is kept. If it is
    /// dropped later, the next save of each aggregate with events first checks whether its messages are
    /// stored.
    pub async fn run<C: OutboxConnection<Transaction = T>>(mut self, db: &C) -> Result<(), SaveError> {
        if self.members.is_empty() {
            return Ok(());
        }
        run(db, &mut self.members).await
    }
}

impl<T> Default for UnitOfWork<'_, T> {
    fn default() -> Self {
        Self { members: Vec::new() }
    }
}

impl<T> fmt::Debug for UnitOfWork<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UnitOfWork").field("aggregates", &self.members.len()).finish_non_exhaustive()
    }
}

/// Saves many aggregates of one type in one transaction: `save_all(&db, &mut orders)`.
///
/// # Errors
///
/// See [`UnitOfWork::run`].
///
/// # Cancel safety
///
/// See [`UnitOfWork::run`].
pub async fn save_all<'a, A: Aggregate + Send + 'a, C: OutboxConnection>(
    db: &C,
    aggregates: impl IntoIterator<Item = &'a mut A>,
) -> Result<(), SaveError> {
    aggregates.into_iter().fold(UnitOfWork::new(), UnitOfWork::save).run(db).await
}

type WriteRoots<'a> = Pin<Box<dyn Future<Output = Result<Vec<EventBatch>, SaveError>> + Send + 'a>>;

/// [`Members`] as a trait object, for aggregates of different types.
trait DynMember<T>: Send {
    fn write_root<'a>(&'a mut self, tx: &'a SaveTransaction<'_, T>) -> WriteRoots<'a>;
    fn update(&mut self, state: &SaveState<'_>);
    fn owner(&self, message_id: MessageId) -> Option<&'static str>;
}

impl<A: Aggregate + Send, T: BegunTransaction> DynMember<T> for Member<'_, A> {
    fn write_root<'a>(&'a mut self, tx: &'a SaveTransaction<'_, T>) -> WriteRoots<'a> {
        Box::pin(self.write_roots(tx))
    }

    fn update(&mut self, state: &SaveState<'_>) {
        Members::<T>::update(self, state);
    }

    fn owner(&self, message_id: MessageId) -> Option<&'static str> {
        Members::<T>::owner(self, message_id)
    }
}

impl<T> Members<T> for Vec<Box<dyn DynMember<T> + '_>> {
    async fn write_roots(&mut self, tx: &SaveTransaction<'_, T>) -> Result<Vec<EventBatch>, SaveError> {
        let mut batches = Vec::new();
        for member in self {
            batches.extend(member.write_root(tx).await?);
        }
        Ok(batches)
    }

    fn update(&mut self, state: &SaveState<'_>) {
        for member in self {
            member.update(state);
        }
    }

    fn owner(&self, message_id: MessageId) -> Option<&'static str> {
        self.iter().find_map(|member| member.owner(message_id))
    }
}
