//! The HTTP routes, including the console for operators.

use crate::{orders, sales, users};
use axum::{
    Json, Router,
    extract::{
        Path, Request, State,
        rejection::{JsonRejection, PathRejection},
    },
    http::StatusCode,
    middleware::{Next, from_fn, from_fn_with_state},
    response::{IntoResponse, Response},
    routing::{get, post},
};
use outbox_seaorm::{EventMetadata, TableNames};
use outbox_web::{Console, Operator};
use sea_orm::{DbConn, EntityTrait, SqlErr};
use serde::Deserialize;
use serde_json::json;

pub fn routes(db: DbConn, operator: Option<String>) -> Router {
    let console = Console::new(TableNames::new().store(db.clone())).name("shop", "example").into_router();
    Router::new()
        .route("/users", post(sign_up))
        .route("/verify/{token}", get(verify))
        .route("/orders", post(place_order))
        .route("/orders/{id}", get(show_order))
        .route("/sales", get(show_sales))
        .with_state(db)
        .nest_service("/ops/outbox", console.layer(from_fn_with_state(operator, sign_in)))
        .layer(from_fn(finish))
}

#[derive(Deserialize)]
struct NewUser {
    email: String,
}

async fn sign_up(
    State(db): State<DbConn>,
    body: Result<Json<NewUser>, JsonRejection>,
) -> Result<impl IntoResponse, ApiError> {
    let Json(NewUser { email }) =
        body.map_err(|e| ApiError(e.status(), "send JSON with a string `email`"))?;
    if !is_short_line(&email) || !email.contains('@') {
        return Err(ApiError(StatusCode::UNPROCESSABLE_ENTITY, "`email` must be an address"));
    }
    let user = users::sign_up(&db, email).await.map_err(|error| match error.sql_err() {
        Some(SqlErr::UniqueConstraintViolation(_)) => ApiError(StatusCode::CONFLICT, "the address is taken"),
        _ => error.into(),
    })?;
    Ok((StatusCode::CREATED, Json(json!({ "id": user.id }))))
}

async fn verify(State(db): State<DbConn>, Path(token): Path<String>) -> Result<&'static str, ApiError> {
    if is_short_line(&token) && users::verify(&db, &token).await? {
        return Ok("Your address is verified.");
    }
    Err(ApiError(StatusCode::NOT_FOUND, "the link is wrong, or was used already"))
}

#[derive(Deserialize)]
struct NewOrder {
    items: Vec<String>,
}

async fn place_order(
    State(db): State<DbConn>,
    body: Result<Json<NewOrder>, JsonRejection>,
) -> Result<impl IntoResponse, ApiError> {
    let Json(NewOrder { items }) = body.map_err(|e| ApiError(e.status(), "send JSON with a list `items`"))?;
    if !(1..=50).contains(&items.len()) || !items.iter().all(|item| is_short_line(item)) {
        return Err(ApiError(
            StatusCode::UNPROCESSABLE_ENTITY,
            "`items` must be 1 to 50 lines of 1 to 200 characters",
        ));
    }
    let id = orders::place(&db, items).await?.id;
    Ok((StatusCode::CREATED, [("location", format!("/orders/{id}"))], Json(json!({ "id": id }))))
}

async fn show_order(
    State(db): State<DbConn>,
    id: Result<Path<i32>, PathRejection>,
) -> Result<impl IntoResponse, ApiError> {
    let missing = ApiError(StatusCode::NOT_FOUND, "order not found");
    let Ok(Path(id)) = id else { return Err(missing) };
    orders::order::Entity::find_by_id(id).one(&db).await?.map(Json).ok_or(missing)
}

async fn show_sales(State(db): State<DbConn>) -> Result<impl IntoResponse, ApiError> {
    Ok(Json(sales::best_sellers(&db).await?))
}

fn is_short_line(text: &str) -> bool {
    (1..=200).contains(&text.chars().count()) && !text.contains(char::is_control)
}

/// Names the operator of the console. A real service asks its session or its single sign-on. Without an operator the
/// console stays closed.
async fn sign_in(State(operator): State<Option<String>>, mut request: Request, next: Next) -> Response {
    if let Some(name) = operator {
        request.extensions_mut().insert(Operator::new(name).may_act(true));
    }
    next.run(request).await
}

/// Lets a request finish when its client hangs up. Otherwise, this could break a connection to MySQL. A panic becomes an
/// ordinary error response.
pub async fn finish(request: Request, next: Next) -> Result<Response, ApiError> {
    Ok(tokio::spawn(EventMetadata::current().scope(next.run(request))).await?)
}

/// Status and message of an error response.
pub struct ApiError(StatusCode, &'static str);

/// Logs the error and hides it from the client, because database errors name tables and values.
impl<E: std::error::Error> From<E> for ApiError {
    fn from(error: E) -> Self {
        tracing::error!(%error, "request failed");
        Self(StatusCode::INTERNAL_SERVER_ERROR, "internal error; try again later")
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.0, Json(json!({ "error": self.1 }))).into_response()
    }
}
