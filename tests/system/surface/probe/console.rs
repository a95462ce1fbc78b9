//! The routes of the console, and the metrics that it serves.

use super::Surface;
use axum::{
    Router,
    body::{Body, to_bytes},
    extract::Request,
    response::Response,
};
use outbox_seaorm::SeaOrmStore;
use outbox_web::{Console, Operator};
use tower::ServiceExt;

/// Lines such as `route POST /replay` and `prometheus outbox_rows state`.
pub(super) async fn routes(store: &SeaOrmStore) -> Surface {
    // axum lists its paths only in `Debug`. They are candidates; the answer to a request decides.
    let debug = format!("{:?}", Console::new(store.clone()).into_router());
    // Style sheet and script are named after their contents.
    let is_stable = |path: &&str| !["{*", ".css", ".js"].iter().any(|part| path.contains(part));
    let paths: Surface =
        debug.split('"').filter(|text| text.starts_with('/')).filter(is_stable).map(Into::into).collect();
    let router = Console::new(store.clone()).received(store.clone()).into_router();
    let mut surface = Surface::new();
    for path in paths.iter().flat_map(|path| [path.clone(), format!("/received{path}")]) {
        for method in ["GET", "POST"] {
            let status = send(&router, method, &path.replace("{id}", "2")).await.status();
            if !matches!(status.as_u16(), 404 | 405) {
                surface.insert(format!("route {method} {path}"));
            }
        }
    }
    let body = to_bytes(send(&router, "GET", "/metrics").await.into_body(), usize::MAX).await.unwrap();
    for (name, rest) in String::from_utf8_lossy(&body).lines().filter_map(|line| line.split_once('{')) {
        let labels = rest.split(',').filter_map(|label| label.split_once('='));
        surface.extend(labels.map(|(label, _)| format!("prometheus {name} {label}")));
    }
    surface
}

/// Sends a request without a form, so it changes nothing.
async fn send(router: &Router, method: &str, path: &str) -> Response {
    let request = Request::builder().method(method).uri(path).header("sec-fetch-site", "same-origin");
    let request = request.extension(Operator::new("ann").may_act(true).may_see_payloads(true));
    router.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap()
}
