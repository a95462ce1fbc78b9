//! A read-only SeaORM entity for the outbox table, to query it like your own tables.
//!
//! ```
//! use outbox_seaorm::entity as outbox;
//! use sea_orm::{DatabaseConnection, DbErr, EntityTrait, PaginatorTrait, ColumnTrait, QueryFilter};
//!
//! async fn dead_letters(db: &DatabaseConnection) -> Result<u64, DbErr> {
//!     outbox::Entity::find().filter(outbox::Column::Status.eq("dead")).count(db).await
//! }
//! ```
//!
//! It reads the table `outbox` of the connection's schema. With a prefix or another schema, use [`find_for`].
//! To replay, skip or release rows, use [`OutboxOperator`](crate::OutboxOperator).

#![allow(missing_docs, reason = "the derive generates public items without docs")]

use crate::sql::names::TableNames;
use sea_orm::{QuerySelect, Select, entity::prelude::*, sea_query::Alias};
use sea_orm_migration::async_trait;
use std::fmt;

/// A stored event with its delivery state. `Debug` omits the payload and the headers.
#[derive(Clone, PartialEq, DeriveEntityModel)]
#[sea_orm(table_name = "outbox")]
#[non_exhaustive]
pub struct Model {
    #[sea_orm(primary_key)]
    pub id: i64,
    /// Id of the message, the same in every attempt and replay.
    // SeaORM's schema sync drops a unique index that the entity doesn't declare.
    #[sea_orm(unique_key = "message_id")]
    pub message_id: Uuid,
    /// 0, or the number of this replay of a dead letter.
    #[sea_orm(unique_key = "message_id")]
    pub replay: i16,
    pub event_type: String,
    pub event_version: i32,
    pub aggregate_type: Option<String>,
    pub aggregate_id: Option<String>,
    /// Version of the aggregate after this event, if it has a version column.
    pub aggregate_version: Option<i64>,
    pub ordering_key: Option<String>,
    pub payload: Json,
    pub headers: Json,
    pub correlation_id: Option<String>,
    /// Message whose handler raised this event.
    pub causation_id: Option<Uuid>,
    /// `pending`, `claimed`, `dispatched` or `dead`; see [`Status`](crate::Status).
    pub status: String,
    pub attempts: i32,
    /// Time of the next attempt.
    pub available_at: DateTimeUtc,
    pub occurred_at: DateTimeUtc,
    pub created_at: DateTimeUtc,
    /// When the row became `dispatched` or `dead`.
    pub finished_at: Option<DateTimeUtc>,
    pub last_error: Option<String>,
    /// The class of the last error; see [`ErrorClass`](crate::ErrorClass).
    pub error_class: Option<String>,
    /// Since when all attempts have failed.
    pub failing_since: Option<DateTimeUtc>,
    /// When the dead letter was skipped, or its replay dispatched.
    pub resolved_at: Option<DateTimeUtc>,
}

impl fmt::Debug for Model {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Model")
            .field("id", &self.id)
            .field("message_id", &self.message_id)
            .field("replay", &self.replay)
            .field("event_type", &self.event_type)
            .field("event_version", &self.event_version)
            .field("aggregate_type", &self.aggregate_type)
            .field("aggregate_id", &self.aggregate_id)
            .field("ordering_key", &self.ordering_key)
            .field("status", &self.status)
            .field("attempts", &self.attempts)
            .field("available_at", &self.available_at)
            .field("last_error", &self.last_error)
            .finish_non_exhaustive()
    }
}

#[derive(Clone, Copy, Debug, EnumIter, DeriveRelation)]
pub enum Relation {}

/// Rejects `insert`, `update`, `save` and `delete` of an `ActiveModel`. SeaORM calls no hook for `Entity::insert`,
/// `update_many` and `delete_many`; don't use them on this table.
#[async_trait::async_trait]
impl ActiveModelBehavior for ActiveModel {
    async fn before_save<C: ConnectionTrait>(self, _db: &C, _insert: bool) -> Result<Self, DbErr> {
        Err(read_only())
    }

    async fn before_delete<C: ConnectionTrait>(self, _db: &C) -> Result<Self, DbErr> {
        Err(read_only())
    }
}

fn read_only() -> DbErr {
    DbErr::Custom(
        "`outbox_seaorm::entity` is read-only; store events with an aggregate or `outbox_seaorm::append`, and change \
         rows with `OutboxOperator` or the `outbox` CLI"
            .to_owned(),
    )
}

/// Like `Entity::find()`, for tables with a prefix or in another schema.
pub fn find_for(tables: TableNames) -> Select<Entity> {
    let table = Alias::new(tables.raw("outbox"));
    let alias = Alias::new("outbox");
    let mut select = Entity::find();
    let query = QuerySelect::query(&mut select).from_clear();
    match tables.schema_name() {
        Some(schema) => query.from_as((Alias::new(schema), table), alias),
        None => query.from_as(table, alias),
    };
    select
}
