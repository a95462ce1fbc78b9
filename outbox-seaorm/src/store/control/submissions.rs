//! Records the submitted forms of the console in `outbox_control`, so that all its replicas run each form once.

use crate::{
    sql::{Fault, fault, template::Params},
    store::SeaOrmStore,
};
use outbox_core::MessageId;
use sea_orm::{ConnectionTrait, DbErr};
use serde_json::json;
use std::time::Duration;

const BEGIN: &str = "INSERT INTO {control} (kind, name, updated_at, expires_at) VALUES ({kind submission}, :id, :now, :expires_at)";

const END: &str = "UPDATE {control} SET value = {json :result}, updated_at = :now WHERE kind = {kind submission} AND name = :id";

const DELETE: &str = "DELETE FROM {control} WHERE kind = {kind submission} AND name = :id";

const DELETE_EXPIRED: &str = "DELETE FROM {control} WHERE kind = {kind submission} AND expires_at <= :now";

const RESULT: &str =
    "SELECT {text value} AS value FROM {control} WHERE kind = {kind submission} AND name = :id";

fn params(store: &SeaOrmStore, id: MessageId) -> Params {
    store.now().with("id", id.to_string())
}

pub(crate) async fn begin(store: &SeaOrmStore, id: MessageId, retention: Duration) -> Result<bool, DbErr> {
    store.write(DELETE_EXPIRED, &store.now(), false).await?;
    match store.write(BEGIN, &params(store, id).with("expires_at", store.later(retention)), false).await {
        Err(error) if fault(&error) == Fault::Duplicate => Ok(false),
        inserted => inserted.map(|_| true),
    }
}

pub(crate) async fn end(store: &SeaOrmStore, id: MessageId, result: Option<&str>) -> Result<(), DbErr> {
    let params = params(store, id).with("result", json!(result).to_string());
    store.write(if result.is_some() { END } else { DELETE }, &params, false).await.map(drop)
}

pub(crate) async fn result(store: &SeaOrmStore, id: MessageId) -> Result<Option<String>, DbErr> {
    let row = store.db.query_one_raw(store.statement(RESULT, &params(store, id))).await?;
    let value = row.map(|row| row.try_get::<Option<String>>("", "value")).transpose()?;
    Ok(value.flatten().and_then(|json| serde_json::from_str(&json).ok()))
}
