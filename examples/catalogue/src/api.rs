//! The HTTP routes.

use crate::{
    audit,
    index::Index,
    live::{Cache, Update},
    products::{brand, product},
    rules, search,
};
use axum::{
    Json, Router,
    extract::{Path, Query, Request, State},
    http::{HeaderMap, StatusCode, header},
    middleware::{Next, from_fn},
    response::{
        IntoResponse, Response,
        sse::{Event, KeepAlive, Sse},
    },
    routing::{get, patch, post},
};
use futures_util::StreamExt;
use outbox_seaorm::EventMetadata;
use sea_orm::{
    ActiveValue, DatabaseConnection, DbErr, EntityTrait, NotSet, QueryOrder, QuerySelect, Set, SqlErr,
};
use serde::Deserialize;
use serde_json::json;

/// The most products in a list.
const LIST_SIZE: u32 = 12;

#[derive(Clone)]
pub struct App {
    pub db: DatabaseConnection,
    pub index: Index,
    pub cache: Cache,
}

type Reply = Result<Response, ApiError>;

pub fn routes(app: App) -> Router {
    let file = |kind: &'static str, text: &'static str| {
        let policy = (header::CONTENT_SECURITY_POLICY, "default-src 'self'; img-src data:");
        get(async move || ([(header::CONTENT_TYPE, kind), policy], text))
    };
    Router::new()
        .route("/", file("text/html; charset=utf-8", include_str!("page.html")))
        .route("/page.js", file("text/javascript; charset=utf-8", include_str!("page.js")))
        .route("/page.css", file("text/css", include_str!("page.css")))
        .route("/products", get(list).post(create))
        .route("/products/{id}", get(show).patch(update).delete(delete))
        .route("/products/{id}/history", get(history))
        .route("/brands/{id}", patch(rename_brand))
        .route("/restock", post(restock))
        .route("/changes", get(changes))
        .route("/rebuild", get(progress).post(rebuild))
        .with_state(app)
        .layer(from_fn(audit::with_user))
        .layer(from_fn(finish))
}

/// Lets a request finish when its client hangs up, which could otherwise break a connection to MySQL. The task keeps the
/// metadata of earlier middleware, so the order of the layers doesn't matter.
async fn finish(request: Request, next: Next) -> Result<Response, StatusCode> {
    let task = tokio::spawn(EventMetadata::current().scope(next.run(request)));
    task.await.map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)
}

#[derive(Deserialize)]
struct Search {
    #[serde(default)]
    q: String,
}

async fn list(State(App { db, index, cache }): State<App>, Query(Search { q }): Query<Search>) -> Reply {
    // The position comes first, so the browser's stream also has each change during this request.
    let position = cache.position();
    let ids = if q.trim().is_empty() {
        let newest = product::Entity::find().order_by_desc(product::Column::Id).limit(u64::from(LIST_SIZE));
        newest.select_only().column(product::Column::Id).into_tuple().all(&db).await?
    } else {
        index.find(&q.chars().take(200).collect::<String>(), LIST_SIZE).await?
    };
    let mut products = Vec::new();
    for id in ids {
        products.extend(cache.get(id).await?);
    }
    Ok(Json(json!({ "position": position, "products": products })).into_response())
}

#[derive(Deserialize)]
struct After {
    after: i64,
}

/// A browser that reconnects sends the id of its last event, also to another replica.
async fn changes(
    State(app): State<App>,
    Query(After { after }): Query<After>,
    headers: HeaderMap,
) -> Response {
    let last_seen = headers.get("last-event-id").and_then(|id| id.to_str().ok()?.parse().ok());
    let events = app.cache.updates(last_seen.unwrap_or(after)).map(|update| match &update {
        Update::Product { number, .. } => Event::default().id(number.to_string()).json_data(&update),
        Update::Reload => Event::default().json_data(&update),
    });
    // Without this header, nginx holds events back until its buffer is full.
    ([("x-accel-buffering", "no")], Sse::new(events).keep_alive(KeepAlive::default())).into_response()
}

async fn show(State(app): State<App>, Path(id): Path<i32>) -> Reply {
    Ok(Json(app.cache.get(id).await?.ok_or(DbErr::RecordNotUpdated)?).into_response())
}

async fn history(State(app): State<App>, Path(id): Path<i32>) -> Reply {
    Ok(Json(audit::history(&app.db, "product", id).await?).into_response())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields {
    name: Option<String>,
    brand_id: Option<i32>,
    price: Option<i32>,
    stock: Option<i32>,
}

impl Fields {
    fn into_model(self, id: ActiveValue<i32>) -> Result<product::ActiveModel, ApiError> {
        if [self.price, self.stock].iter().flatten().any(|number| *number < 0) {
            return Err(invalid("`price` and `stock` must not be negative"));
        }
        Ok(product::ActiveModel {
            id,
            name: self.name.map(checked_name).transpose()?.map_or(NotSet, Set),
            brand_id: self.brand_id.map_or(NotSet, Set),
            price: self.price.map_or(NotSet, Set),
            stock: self.stock.map_or(NotSet, Set),
            ..Default::default()
        })
    }
}

fn checked_name(name: String) -> Result<String, ApiError> {
    let is_valid = (1..=100).contains(&name.chars().count()) && !name.contains(char::is_control);
    is_valid.then_some(name).ok_or(invalid("`name` must be one line of 1 to 100 characters"))
}

async fn create(State(app): State<App>, Json(fields): Json<Fields>) -> Reply {
    if fields.name.is_none() || [fields.brand_id, fields.price, fields.stock].contains(&None) {
        return Err(invalid("a new product needs `name`, `brand_id`, `price` and `stock`"));
    }
    Ok((StatusCode::CREATED, Json(fields.into_model(NotSet)?.insert(&app.db).await?)).into_response())
}

async fn update(State(app): State<App>, Path(id): Path<i32>, Json(fields): Json<Fields>) -> Reply {
    Ok(Json(fields.into_model(Set(id))?.update(&app.db).await?).into_response())
}

async fn delete(State(app): State<App>, Path(id): Path<i32>) -> Reply {
    product::ActiveModel { id: Set(id), ..Default::default() }.delete(&app.db).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

#[derive(Deserialize)]
struct Name {
    name: String,
}

async fn rename_brand(State(app): State<App>, Path(id): Path<i32>, Json(Name { name }): Json<Name>) -> Reply {
    Ok(Json(brand::ActiveModel { id: Set(id), name: Set(checked_name(name)?) }.update(&app.db).await?)
        .into_response())
}

#[derive(Deserialize)]
struct Restock {
    ids: Vec<i32>,
    stock: u16,
}

async fn restock(State(app): State<App>, Json(Restock { ids, stock }): Json<Restock>) -> Reply {
    if ids.len() > 20 {
        return Err(invalid("`ids` can have at most 20 products"));
    }
    rules::restock(&app.db, &ids, stock.into()).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

async fn progress(State(app): State<App>) -> Reply {
    let run = search::backfill().latest_run(&app.db).await?.ok_or(DbErr::RecordNotUpdated)?;
    Ok(Json(json!({ "state": run.state, "rows": run.rows, "total_rows": run.total_rows })).into_response())
}

async fn rebuild(State(app): State<App>) -> Reply {
    search::backfill().start(&app.db).await?;
    Ok(StatusCode::ACCEPTED.into_response())
}

/// The status and the message of an error response.
struct ApiError(StatusCode, &'static str);

fn invalid(message: &'static str) -> ApiError {
    ApiError(StatusCode::UNPROCESSABLE_ENTITY, message)
}

/// Logs an unexpected error and hides it from the client, because database errors name tables and values.
impl From<DbErr> for ApiError {
    fn from(error: DbErr) -> Self {
        match (&error, error.sql_err()) {
            (DbErr::RecordNotUpdated | DbErr::RecordNotFound(_), _) => {
                Self(StatusCode::NOT_FOUND, "not found")
            }
            (_, Some(SqlErr::ForeignKeyConstraintViolation(_))) => invalid("there is no such brand"),
            _ => {
                tracing::error!(%error, "request failed");
                Self(StatusCode::INTERNAL_SERVER_ERROR, "internal error; try again later")
            }
        }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.0, self.1).into_response()
    }
}
