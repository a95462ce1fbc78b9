//! A savepoint for code that has only a connection, and so can't ask SeaORM for one.

use super::transaction::{OutboxTransaction, has_ended};
use sea_orm::{ConnectionTrait, DbErr};
use std::any::TypeId;

/// Begins it. One that is never ended does no harm, and disappears with its transaction.
pub(super) async fn begin(tx: &impl ConnectionTrait) -> Result<(), DbErr> {
    require_open(tx).await?;
    tx.execute_unprepared("SAVEPOINT outbox_append").await.map(drop)
}

/// Keeps what was written since [`begin`], or undoes it after an error.
pub(super) async fn end<T, E: From<DbErr>>(tx: &impl ConnectionTrait, result: Result<T, E>) -> Result<T, E> {
    if result.is_ok() {
        tx.execute_unprepared("RELEASE SAVEPOINT outbox_append").await?;
    } else {
        // This fails only if everything is rolled back already.
        drop(
            tx.execute_unprepared("ROLLBACK TO SAVEPOINT outbox_append; RELEASE SAVEPOINT outbox_append")
                .await,
        );
    }
    result
}

/// Rejects a transaction that the database has rolled back: the event would be stored without its change. An
/// [`OutboxTransaction`] notices that by itself.
pub(super) async fn require_open<T: ConnectionTrait>(tx: &T) -> Result<(), DbErr> {
    if typeid::of::<T>() == TypeId::of::<OutboxTransaction>() || !has_ended(tx).await {
        return Ok(());
    }
    Err(DbErr::Custom(
        "the database rolled back this transaction after an earlier error, so the event wasn't stored; roll back and start again"
            .to_owned(),
    ))
}
