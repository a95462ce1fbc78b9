//! Records who has changed which fields.
//!
//! The event has the old and the new values, because the row may have changed again when its handler runs. The user is a
//! header, which a request gives to its events, and each handler to the events that it raises.

use axum::{
    extract::Request,
    http::StatusCode,
    middleware::Next,
    response::{IntoResponse, Response},
};
use outbox_seaorm::{EventMetadata, RouterBuilder, prelude::*};
use sea_orm::{NotSet, QueryOrder, Set, prelude::*};
use serde_json::{Map, Value, json};

const USER_HEADER: &str = "user";

/// A middleware that gives the request's user to its events. `x-user` stands for your login.
pub async fn with_user(request: Request, next: Next) -> Response {
    let user = request.headers().get("x-user").and_then(|user| user.to_str().ok());
    match user.filter(|user| (1..=100).contains(&user.len())) {
        Some(user) => EventMetadata::default().with_header(USER_HEADER, user).scope(next.run(request)).await,
        None if request.method().is_safe() => next.run(request).await,
        None => (StatusCode::UNAUTHORIZED, "send your name in the header `x-user`").into_response(),
    }
}

/// Attributes the changes of a handler to the user who has caused its event.
pub fn inherit_user(router: RouterBuilder) -> RouterBuilder {
    router.inherit_headers([USER_HEADER])
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "audit.row-changed", version = 1)]
pub struct RowChanged {
    action: String,
    /// Each changed field, as `"price": {"from": 10, "to": 12}`.
    fields: Map<String, Value>,
}

/// Raises the event of any entity. Mark a secret column with `#[serde(skip)]` to keep it out of the log.
pub fn row_changed<M: Serialize>(change: Change<'_, M>, events: &mut EventBuffer<M>) {
    let (action, before, after) = match change {
        Change::Inserted(new) => ("created", Value::Null, json!(new)),
        Change::Updated { before, after } => ("updated", json!(before), json!(after)),
        Change::Deleted(old) => ("deleted", json!(old), Value::Null),
    };
    let names = [&before, &after].into_iter().filter_map(Value::as_object).flat_map(Map::keys);
    let changed = names.filter(|name| before.get(name) != after.get(name));
    let fields = changed.map(|name| (name.clone(), json!({ "from": before[name], "to": after[name] })));
    events.raise(RowChanged { action: action.to_owned(), fields: fields.collect() });
}

pub mod entry {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel, serde::Serialize)]
    #[sea_orm(table_name = "audit_log")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i64,
        pub entity: String,
        #[sea_orm(indexed)]
        pub row_id: String,
        pub action: String,
        pub fields: Json,
        /// `None` if no request has caused the change.
        pub user_name: Option<String>,
        pub changed_at: DateTimeUtc,
    }

    impl ActiveModelBehavior for ActiveModel {}
}

/// With `Tx`, each change has exactly one entry. The entries of one row are written in the order of its changes.
#[handler(id = "audit.record-change", independent)]
async fn record_change(event: RowChanged, cx: &MessageContext, tx: &Tx) -> Result<(), HandlerError> {
    let entry = entry::ActiveModel {
        id: NotSet,
        entity: Set(cx.aggregate_type().unwrap_or_default().to_owned()),
        row_id: Set(cx.aggregate_id().unwrap_or_default().to_owned()),
        action: Set(event.action),
        fields: Set(event.fields.into()),
        user_name: Set(cx.header(USER_HEADER).map(str::to_owned)),
        changed_at: Set(cx.occurred_at()),
    };
    entry::Entity::insert(entry).exec_without_returning(tx.begin().await?).await?;
    Ok(())
}

/// Returns the changes of one row, oldest first. `entity` is the `name` in its `#[on_save]`.
pub async fn history(db: &DatabaseConnection, entity: &str, id: i32) -> Result<Vec<entry::Model>, DbErr> {
    use entry::{Column, Entity};
    let of_row = Entity::find().filter(Column::Entity.eq(entity)).filter(Column::RowId.eq(id.to_string()));
    of_row.order_by_asc(Column::Id).all(db).await
}
