//! Closes the connection that a transaction or a future holds, instead of returning it to its pool.

use crate::sql::{explain_begin, immediate};
use outbox_core::spi::Canceller;
use sea_orm::{ConnectionTrait, DbBackend, DbErr, TransactionTrait};
use std::{ops::Deref, sync::LazyLock};
use tokio::runtime::{Builder, Handle};

/// A runtime that has shut down, and so drops each new task immediately.
static ENDED: LazyLock<Option<Handle>> = LazyLock::new(|| {
    let runtime = Builder::new_current_thread().build().ok()?;
    let handle = runtime.handle().clone();
    runtime.shutdown_background();
    Some(handle)
});

tokio::task_local! {
    /// The runtime that [`close`] has replaced with [`ENDED`].
    static REPLACED: Handle;
}

/// Drops a value and closes the pooled connections in it. The server then rolls back, and the pool can open another one.
///
/// SeaORM gives no access to that connection. But sqlx returns it in a task, and closes it if this task is dropped. Other tasks
/// that the drop spawns are lost too, unless they are spawned on [`runtime`] or on a handle that was obtained earlier.
pub(super) fn close<T>(value: T) {
    // Entering another runtime can panic while the current one shuts down. It then drops the task anyway.
    let Some((current, ended)) = Handle::try_current().ok().filter(is_running).zip(ENDED.as_ref()) else {
        return drop(value);
    };
    let _entered = ended.enter();
    REPLACED.sync_scope(current, || drop(value));
}

/// Returns the runtime on which a destructor can spawn a task, also while [`close`] drops it.
pub(crate) fn runtime() -> Option<Handle> {
    REPLACED.try_with(Handle::clone).ok().or_else(|| Handle::try_current().ok())
}

fn is_running(runtime: &Handle) -> bool {
    let task = runtime.spawn(std::future::pending::<()>());
    let is_running = !task.is_finished();
    task.abort();
    is_running
}

/// A guard around a transaction or a driver future. If `closes` is set, dropping the guard before completion closes the
/// connection instead of returning it to the pool.
#[derive(Debug)]
pub(crate) struct Closing<T> {
    value: Option<T>,
    closes: bool,
}

impl<T> Closing<T> {
    pub(super) fn new(value: T, closes: bool) -> Self {
        Self { value: Some(value), closes }
    }

    /// Closes the connection now.
    pub(crate) fn close(mut self) {
        self.closes = true;
    }

    /// Ends a transaction with its `commit` or `rollback`.
    pub(crate) async fn end<F: Future>(mut self, end: impl FnOnce(T) -> F) -> F::Output {
        let value = self.value.take().unwrap_or_else(|| unreachable!("only the end takes the value"));
        Closing::new(Box::pin(end(value)), self.closes).finish().await
    }
}

impl<F: Future + Unpin> Closing<F> {
    /// Awaits the future. Cancel safe.
    pub(super) async fn finish(&mut self) -> F::Output {
        let Some(work) = &mut self.value else { unreachable!("only the end takes the value") };
        let output = work.await;
        self.closes = false;
        output
    }
}

impl<T> Deref for Closing<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.value.as_ref().unwrap_or_else(|| unreachable!("only the end takes the value"))
    }
}

impl<T> Drop for Closing<T> {
    fn drop(&mut self) {
        if self.closes {
            close(self.value.take());
        }
    }
}

/// Whether cancelling a statement leaves its connection unusable. MySQL's driver then mistakes the rest of the response
/// for the next statement's response, and loses track of an open transaction.
///
/// Other connections are kept open: on PostgreSQL the statement would keep waiting on the server, beyond the pool's
/// limit, and an in-memory SQLite database would be lost.
pub(super) fn breaks_when_dropped(backend: DbBackend) -> bool {
    backend == DbBackend::MySql
}

/// Returns the function that drops a cancelled handler call. On MySQL, it closes the connections that the call holds.
///
/// That also loses the tasks that the application's destructors spawn. A hook of the pool wouldn't, but it can't be added
/// to the application's pools, and would replace the application's own hook in ours.
pub(crate) fn canceller(backend: DbBackend) -> Canceller {
    if breaks_when_dropped(backend) { close } else { drop }
}

/// Awaits statements on a pool. If the future is cancelled on MySQL, their connection is closed instead of returning to
/// the pool broken.
pub(crate) async fn cancel_safe<F: Future>(backend: DbBackend, work: F) -> F::Output {
    Closing::new(Box::pin(work), breaks_when_dropped(backend)).finish().await
}

/// Begins a transaction that can write, or a savepoint, on any kind of connection. Cancel safe on a pool.
pub(crate) async fn begin_on<C: TransactionTrait>(db: &C) -> Result<Closing<C::Transaction>, DbErr> {
    // The backend is unknown until the transaction exists, so this can also close a connection to SQLite in memory.
    let mut begin = Closing::new(db.begin_with_options(immediate()), cfg!(feature = "mysql"));
    let tx = begin.finish().await.map_err(explain_begin)?;
    let closes = breaks_when_dropped(tx.get_database_backend());
    Ok(Closing::new(tx, closes))
}
