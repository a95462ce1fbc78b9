//! Stores unfinished catch-up jobs as rows of `outbox_control`, with their tokens in `set_by`.

use crate::{sql::template::Params, store::SeaOrmStore};
use outbox_core::spi::catch_up::Step;
use sea_orm::{ConnectionTrait, DbErr};
use serde_json::json;

/// Takes the purge lock, and waits for it. A purge holds this lock while it checks for catch-up jobs and deletes, so it
/// can't delete events that a job's first step has read.
pub(in crate::store) const LOCK_PURGES: &str =
    "SELECT name FROM {control} WHERE kind = {kind lock} AND name = 'purge'{lock}";

const LOCK: &str =
    "SELECT name FROM {control} WHERE kind = {kind catch-up} AND name = :id AND set_by = :token{lock}";

const WRITE: &str = "INSERT INTO {control} (kind, name, value, set_by, updated_at)
    VALUES ({kind catch-up}, :id, {json :job}, :token, :now)
    {on_conflict kind, name} value = {new value}, set_by = {new set_by}, updated_at = {new updated_at}";

const DELETE: &str = "DELETE FROM {control} WHERE kind = {kind catch-up} AND name = :id";

const ANY: &str = "SELECT name FROM {control} WHERE kind = {kind catch-up} LIMIT 1";

fn params(store: &SeaOrmStore, step: &Step) -> Params {
    store.now().with("id", &*step.job.id).with("token", &*step.job.token)
}

/// Locks the stored job of a catch-up before its next step. If the job isn't stored yet, locks out purges instead.
/// Returns `false` if another process has already run the step.
pub(in crate::store) async fn lock(
    store: &SeaOrmStore,
    tx: &impl ConnectionTrait,
    step: &Step,
) -> Result<bool, DbErr> {
    let sql = if step.is_stored { LOCK } else { LOCK_PURGES };
    Ok(tx.query_one_raw(store.statement(sql, &params(store, step))).await?.is_some() || !step.is_stored)
}

/// Stores the progress of a catch-up after a step, or deletes its record after its last step.
pub(in crate::store) async fn write(
    store: &SeaOrmStore,
    tx: &impl ConnectionTrait,
    step: &Step,
) -> Result<(), DbErr> {
    let params = params(store, step).with("job", json!(step.job).to_string());
    store.execute(tx, if step.is_stored { WRITE } else { DELETE }, &params).await.map(drop)
}

pub(in crate::store) async fn any(store: &SeaOrmStore, db: &impl ConnectionTrait) -> Result<bool, DbErr> {
    Ok(db.query_one_raw(store.statement(ANY, &Params::default())).await?.is_some())
}
