//! Tells an [`OutboxTransaction`](super::OutboxTransaction) how far a save has come that runs in SeaORM's hooks.
//!
//! A hook has its connection only as a generic `ConnectionTrait`. So it leaves its notice in a thread-local and asks for the
//! backend, and the transaction takes the notice in that call. Other connections ignore it.

use sea_orm::ConnectionTrait;
use std::cell::Cell;

/// A step of a save that no statement shows.
#[derive(Clone, Copy)]
pub(in crate::save) enum Notice {
    /// SeaORM is about to write a row, whose events follow.
    WriteBegins,
    WriteEnds,
    /// The save was cancelled between its row and its events.
    Cancelled,
}

thread_local! {
    static NOTICE: Cell<Option<Notice>> = const { Cell::new(None) };
}

impl Notice {
    pub(in crate::save) fn send(self, db: &impl ConnectionTrait) {
        NOTICE.set(Some(self));
        db.get_database_backend();
        NOTICE.take();
    }

    pub(super) fn take() -> Option<Self> {
        NOTICE.take()
    }
}

/// Stores the events of a row that is already written. If that is cancelled, also while it waits for another save, the row can't
/// be committed.
pub(in crate::save) async fn after_row<C: ConnectionTrait, F: Future>(db: &C, store: F) -> F::Output {
    struct Guard<'a, C: ConnectionTrait>(Option<&'a C>);
    impl<C: ConnectionTrait> Drop for Guard<'_, C> {
        fn drop(&mut self) {
            if let Some(db) = self.0 {
                Notice::Cancelled.send(db);
            }
        }
    }
    let mut guard = Guard(Some(db));
    let output = store.await;
    guard.0 = None;
    output
}
