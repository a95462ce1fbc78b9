//! Hands rows to an archive before a purge deletes them.
//!
//! No transaction is open while the archive writes: it can be slow, and SQLite has one writer. So two purges can archive the same
//! row. A row of `outbox_control` keeps stores without the archive from deleting anything.

use crate::{
    sql::template::Params,
    store::{SeaOrmStore, convert::store_error},
};
use outbox_core::StoreError;
use sea_orm::{ConnectionTrait, DbErr};

const REQUIRE: &str =
    "INSERT INTO {control} (kind, name, updated_at) VALUES ({kind archive}, 'required', :now)
    {on_conflict kind, name} updated_at = {new updated_at}";
const IS_REQUIRED: &str = "SELECT name FROM {control} WHERE kind = {kind archive} AND name = 'required'";
const END: &str = "DELETE FROM {control} WHERE kind = {kind archive} AND name = 'required'";

impl SeaOrmStore {
    /// As [`require`], but writes only if the record is missing, because the login may be allowed only to read it.
    pub(crate) async fn require_archive(&self) -> Result<(), StoreError> {
        let is_recorded =
            is_required(self, &self.db).await.map_err(|error| store_error("check the archive", error))?;
        if is_recorded { Ok(()) } else { require(self).await }
    }
}

/// Records that purges require an archive (a callback that saves rows before their deletion), if this store has one.
/// Stores without an archive then refuse to purge.
pub(in crate::store) async fn require(store: &SeaOrmStore) -> Result<(), StoreError> {
    if store.archive.is_some() {
        store
            .write(REQUIRE, &store.now(), false)
            .await
            .map_err(|error| store_error("archive finished rows", error))?;
    }
    Ok(())
}

/// Lets purges delete rows without an archive, until a store with one purges again.
pub(crate) async fn end(store: &SeaOrmStore) -> Result<(), StoreError> {
    let ended = store.write(END, &Params::default(), false).await;
    ended.map(drop).map_err(|error| store_error("end the archive", error))
}

pub(in crate::store) async fn is_required(
    store: &SeaOrmStore,
    db: &impl ConnectionTrait,
) -> Result<bool, DbErr> {
    Ok(db.query_one_raw(store.statement(IS_REQUIRED, &Params::default())).await?.is_some())
}
