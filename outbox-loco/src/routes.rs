//! The relay's health and the console, as routes of the application, and the middleware for MySQL.

use axum::{
    Json, Router,
    extract::{FromRequestParts, Request},
    http::StatusCode,
    middleware::{Next, from_fn},
    response::{IntoResponse, Response},
    routing::get,
};
use loco_rs::{Result, app::AppContext};
use outbox_seaorm::{EventMetadata, RelayHandle, relay::HealthStatus};
use outbox_web::Operator;
use serde_json::json;
use std::panic::resume_unwind;
use tracing::Instrument;

/// Adds the route `/_outbox/health`. The route is public, so it exposes no error details, and it fails only
/// if a restart can help.
pub(crate) fn with_health(router: Router, relay: Option<RelayHandle>) -> Router {
    let health = async move || {
        let status = relay.map(|relay| relay.health().status());
        let has_stopped = status == Some(HealthStatus::Stopped);
        let code = if has_stopped { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
        (code, Json(json!({ "relay": status.as_ref().map_or("off", HealthStatus::as_str) })))
    };
    router.route("/_outbox/health", get(health))
}

/// Runs each request in a task of its own, so that a client that disconnects cancels no query. MySQL's driver would
/// return a broken connection to the pool.
pub(crate) fn finishing_requests(router: Router) -> Router {
    router.layer(from_fn(async |request: Request, next: Next| {
        let task = tokio::spawn(EventMetadata::current().scope(next.run(request)).in_current_span());
        task.await.map_err(|error| match error.try_into_panic() {
            Ok(panic) => resume_unwind(panic),
            Err(_) => StatusCode::SERVICE_UNAVAILABLE, // The runtime shuts down.
        })
    }))
}

/// Wraps the console in a middleware that admits only requests for which `operator` returns an [`Operator`].
pub(crate) fn behind_login<E, F, Fut>(console: Router, ctx: AppContext, operator: F) -> Router
where
    E: FromRequestParts<AppContext> + Send,
    F: Fn(E, AppContext) -> Fut + Clone + Send + Sync + 'static,
    Fut: Future<Output = Result<Operator>> + Send,
{
    console.layer(from_fn(move |request: Request, next: Next| {
        let ctx = ctx.clone();
        let operator = operator.clone();
        async move {
            let (mut parts, body) = request.into_parts();
            let login = E::from_request_parts(&mut parts, &ctx).await.map_err(IntoResponse::into_response)?;
            parts.extensions.insert(operator(login, ctx).await.map_err(IntoResponse::into_response)?);
            Ok::<_, Response>(next.run(Request::from_parts(parts, body)).await)
        }
    }))
}
