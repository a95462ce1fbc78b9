//! The implementations of SeaORM's four `ActiveModelBehavior` hooks for `#[on_save]`.
//!
//! A hook can't begin a transaction. So these hooks reject a pool, and undo the write with a savepoint if its
//! events can't be stored. The application's own hooks run outside of that savepoint: while one waits, another future
//! can write in the transaction, and a rollback would undo that write.
#![allow(missing_docs, clippy::missing_errors_doc)]

use super::{
    change::{Change, OnSaveEntity, OwnHooks, events_of, store, store_events},
    links,
    methods::Undo,
    mock, row,
};
use crate::save::{
    Raising, SaveError,
    hooks::check_transaction,
    raising::as_seaorm_error,
    root::{by_key, is_changed},
    running::one_at_a_time,
    savepoint,
    transaction::after_row,
    version::set_first_version,
};
use sea_orm::{ConnectionTrait, DbBackend, DbErr, IntoActiveModel, QueryFilter, TryIntoModel};

/// Implements SeaORM's `before_save` hook. For an insert, it creates the savepoint that `after_save` ends. An
/// update is written here with its events, because `after_save` doesn't get the old row and
/// `update_without_returning` doesn't call it. SeaORM then has nothing left to write.
pub async fn before_save<E: OnSaveEntity>(
    root: E::ActiveModel,
    db: &impl ConnectionTrait,
    is_new: bool,
) -> Result<E::ActiveModel, DbErr> {
    if mock::is_mock(db) {
        return mock::before_save::<E>(root, db, is_new).await;
    }
    check_transaction(db, E::NAME)?;
    let mut root = OwnHooks::own_before_save(root, db, is_new).await?;
    let write = async {
        if is_new {
            set_first_version::<Raising<E>>(&mut root)?;
            savepoint::begin(db).await?;
            links::before_insert::<E>(db, &root).await?;
        } else if is_changed(&root) {
            root = Undo::OwnStatements.around(db, row::update::<E>(db, root)).await?.into_active_model();
        }
        Ok::<_, SaveError>(root)
    };
    one_at_a_time(db, write).await.map_err(not_written::<E>)
}

pub async fn after_save<E: OnSaveEntity>(
    model: E::Model,
    db: &impl ConnectionTrait,
    is_new: bool,
) -> Result<E::Model, DbErr> {
    if mock::is_mock(db) {
        mock::saved::<E>(&model, is_new)?;
    } else if is_new {
        let stored = async {
            if links::was_inserted::<E>(db, &model).await? {
                store::<E>(db, &[Change::Inserted(&model)]).await?;
            }
            Ok::<_, SaveError>(())
        };
        end_write::<E>(db, stored).await?;
    }
    <E::ActiveModel as OwnHooks>::own_after_save(model, db, is_new).await
}

/// Implements SeaORM's `before_delete` hook: locks the row and creates a savepoint. Returns the complete
/// stored row, which SeaORM passes to `after_delete`.
pub async fn before_delete<E: OnSaveEntity>(
    root: E::ActiveModel,
    db: &impl ConnectionTrait,
) -> Result<E::ActiveModel, DbErr> {
    if mock::is_mock(db) {
        return OwnHooks::own_before_delete(root, db).await;
    }
    check_transaction(db, E::NAME)?;
    let root = OwnHooks::own_before_delete(root, db).await?;
    let lock = async {
        let stored = row::lock_for_delete::<E>(db, &root).await?;
        savepoint::begin(db).await?;
        links::before_delete::<E>(db, &stored);
        Ok(stored.into_active_model())
    };
    one_at_a_time(db, lock).await.map_err(not_written::<E>)
}

pub async fn after_delete<E: OnSaveEntity>(
    root: E::ActiveModel,
    db: &impl ConnectionTrait,
) -> Result<E::ActiveModel, DbErr> {
    if mock::is_mock(db) {
        mock::deleted::<E>(&root)?;
    } else {
        let model = links::deleted::<E>(db, root.clone().try_into_model()?);
        end_write::<E>(db, store_unless_kept::<E>(db, &root, &model)).await?;
    }
    OwnHooks::own_after_delete(root, db).await
}

/// Stores the events of a row that SeaORM has written, and ends its savepoint. That would also end the savepoint of a save that
/// began later, so it waits for that one.
async fn end_write<E: OnSaveEntity>(
    db: &impl ConnectionTrait,
    store: impl Future<Output = Result<(), SaveError>>,
) -> Result<(), DbErr> {
    let end = one_at_a_time(db, async { savepoint::end(db, store.await).await });
    after_row(db, end).await.map_err(not_written::<E>)
}

/// Stores the events of a deleted row, unless a trigger or a policy has kept the row. SeaORM doesn't pass the number of
/// deleted rows to its hook. On MySQL, only an error can keep a row.
async fn store_unless_kept<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    root: &E::ActiveModel,
    model: &E::Model,
) -> Result<(), SaveError> {
    let events = events_of::<E>(&[Change::Deleted(model)])?;
    let must_check = !events.is_empty();
    #[cfg(feature = "testing")]
    let must_check = must_check || super::journal::is_used();
    let may_be_kept = must_check && tx.get_database_backend() != DbBackend::MySql;
    if may_be_kept && E::find().filter(by_key(root)?).one(tx).await?.is_some() {
        return Ok(());
    }
    #[cfg(feature = "testing")]
    super::journal::record(tx, super::change::journal_entries(tx, &[Change::Deleted(model)])).await?;
    store_events(tx, E::TABLES, &events).await
}

/// Rewords "Nothing was saved" in an error so that it refers only to this row. The caller can be another
/// entity's hook, whose change stays in the transaction.
fn not_written<E: OnSaveEntity>(error: SaveError) -> DbErr {
    match as_seaorm_error(error) {
        DbErr::Custom(text) => {
            DbErr::Custom(text.replace("Nothing was saved", &format!("This {} wasn't written", E::NAME)))
        }
        error => error,
    }
}
