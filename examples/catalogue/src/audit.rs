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
use sea_orm::{Iterable, NotSet, QueryOrder, Set, prelude::*, sea_query::sea_value_to_json_value};
use serde_json::{Map, json};

const USER_HEADER: &str = "user";
/// The most characters of a value that are logged. An event above 1 MiB would fail its save.
const MAX_VALUE_CHARS: usize = 1_000;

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
    /// Each changed column, as `"price": {"from": 10, "to": 12}` or `"password_hash": "changed"`.
    fields: Map<String, Json>,
}

/// Raises the event of any entity. It has the values of the `logged` columns, and only the names of other changed columns.
///
/// The row's primary key is always stored, in the outbox and in the log. So don't call this for a table whose key is a secret.
pub fn row_changed<M: ModelTrait>(
    change: Change<'_, M>,
    events: &mut EventBuffer<M>,
    logged: &[<M::Entity as EntityTrait>::Column],
) {
    let (action, before, after) = match change {
        Change::Inserted(new) => ("created", None, Some(new)),
        Change::Updated { before, after } => ("updated", Some(before), Some(after)),
        Change::Deleted(old) => ("deleted", Some(old), None),
    };
    let mut fields = Map::new();
    for column in <M::Entity as EntityTrait>::Column::iter() {
        let value = |row: Option<&M>| row.map(|row| row.get(column)).filter(|own| *own != own.as_null());
        let (name, from, to) = (column.as_str(), value(before), value(after));
        if from != to {
            let is_logged = logged.iter().any(|own| own.as_str() == name);
            fields.insert(name.to_owned(), if is_logged { both_values(from, to) } else { json!("changed") });
        }
    }
    events.raise(RowChanged { action: action.to_owned(), fields });
}

/// Returns `{"from": …, "to": …}`. A long value is cut to the start of its text, and gets `from_is_cut` or `to_is_cut`.
fn both_values(from: Option<Value>, to: Option<Value>) -> Json {
    let mut both = json!({});
    for (side, value) in [("from", from), ("to", to)] {
        both[side] = value.as_ref().map_or(Json::Null, to_json);
        let text = both[side].as_str().map_or_else(|| both[side].to_string(), str::to_owned);
        if let Some((end, _)) = text.char_indices().nth(MAX_VALUE_CHARS) {
            both[side] = json!(text[..end]);
            both[format!("{side}_is_cut")] = json!(true);
        }
    }
    both
}

/// Converts most types through their SQL literal, because `sea_value_to_json_value` rounds decimals and panics on binary data.
fn to_json(value: &Value) -> Json {
    if matches!(value, Value::Bool(_) | Value::Char(_) | Value::String(_) | Value::Enum(_) | Value::Json(_)) {
        return sea_value_to_json_value(value);
    }
    let literal = value.to_string();
    let unquoted = literal.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\''));
    literal.parse::<i64>().map_or_else(|_| json!(unquoted.unwrap_or(&literal)), Json::from)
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
