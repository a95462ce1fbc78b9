//! Runs each submitted form once, whichever replica of the console receives it.
//!
//! Each rendered form has a random token. The first request with that token and the same values records the submission in the
//! store, runs the action, and stores its result. A second request, from a double click or a proxy's retry, waits for that result.
//! Both are redirected to the result, so a reload only shows it again.
//!
//! A refusal isn't stored, so its form can be submitted again. Each step of a bulk action is a form of its own. All steps share one
//! result, which has the latest totals.

use super::{
    result::{self, ActionResult, ResultNote, Stored},
    steps::StepSummary,
};
use crate::{
    access::Permission,
    context::{Context, Cx},
    failure::Failure,
    params::{Params, encoded},
    parts::SUBMISSION_FIELD,
};
use axum::{
    Extension, Form,
    body::Body,
    extract::{FromRequest, Request},
    http::{Method, header::LOCATION},
    middleware::Next,
    response::{IntoResponse, Response},
};
use outbox_core::MessageId;
use serde_json::json;
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};
use tracing::Instrument;

/// How long the result of a form is kept.
const RETENTION: Duration = Duration::from_hours(24);
/// How long a repeated request waits for the result of the first one.
const RESULT_TIMEOUT: Duration = Duration::from_secs(20);
const RESULT_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A submitted form.
struct Submission {
    id: MessageId,
    /// The id that all steps of a bulk action share.
    steps_id: MessageId,
    /// The address of the form.
    page: String,
}

/// The middleware of all actions. It removes the token, so an action sees only its own fields.
pub(crate) async fn submit(Extension(cx): Cx, request: Request, next: Next) -> Result<Response, Failure> {
    // The action itself refuses a viewer, and names the missing permission.
    if request.method() != Method::POST || !(cx.may(Permission::Act) || cx.may(Permission::Purge)) {
        return Ok(next.run(request).await);
    }
    let (parts, body) = request.into_parts();
    let mut fields = match Form::from_request(Request::from_parts(parts.clone(), body), &()).await {
        Ok(Form(fields)) => Params(fields),
        Err(rejection) => return Ok(rejection.into_response()),
    };
    cx.permit_headers(parts.uri.path(), &fields)?;
    let token = fields.get(SUBMISSION_FIELD).map_or_else(|| MessageId::new().to_string(), str::to_owned);
    fields.0.retain(|(name, _)| name != SUBMISSION_FIELD);
    let body = encoded(fields.0.iter().map(|(name, value)| (&**name, &**value)));
    let (operator, uri) = (cx.operator.name(), parts.uri.to_string());
    let form = Submission {
        id: MessageId::from_name(&json!([token, operator, uri, body]).to_string()),
        steps_id: MessageId::from_name(&json!([operator, uri, fields.get("before")]).to_string()),
        page: parts.uri.path_and_query().map_or_default(ToString::to_string),
    };

    // A double click closes the connection of the first request, which must still store its result.
    let action = next.run(Request::from_parts(parts, Body::from(body)));
    let task = tokio::spawn(run_or_wait(cx, form, action).in_current_span());
    task.await.unwrap_or_else(|_| Err(Failure::timeout().for_write()))
}

/// Runs the action, unless another request has.
async fn run_or_wait(
    cx: Arc<Context>,
    form: Submission,
    action: impl Future<Output = Response>,
) -> Result<Response, Failure> {
    let (id, started) = (form.id, Instant::now());
    while !cx.shared.query(|store| async move { store.begin_submission(id, RETENTION).await }).await? {
        if let Some(stored) = Stored::read(&cx, id).await? {
            return Ok(stored.redirect(id));
        }
        if started.elapsed() > RESULT_TIMEOUT {
            return Ok(result::redirect(id));
        }
        sleep(RESULT_POLL_INTERVAL).await;
    }
    let response = action.await;
    cx.shared.invalidate_snapshot();

    let stored = match response.extensions().get::<StepSummary>().cloned() {
        Some(summary) => Some(store_progress(&cx, &form, &summary).await),
        None => to_store(&response),
    };
    let text = stored.map(|stored| json!(stored).to_string());
    let ended = cx.shared.query(|store| async move { store.end_submission(id, text.as_deref()).await }).await;
    Ok(match response.extensions().get::<ActionResult>() {
        Some(_) if ended.is_ok() => result::redirect(id),
        Some(result) => result.page(&cx).into_response(),
        None => response,
    })
}

/// Returns what a repeated request gets instead of this response, or `None` if that request may run.
fn to_store(response: &Response) -> Option<Stored> {
    let location = response.headers().get(LOCATION).and_then(|location| location.to_str().ok());
    // After an error of the server, the change may have been made.
    let failure = response.extensions().get::<Failure>().filter(|failure| failure.status.is_server_error());
    let result =
        response.extensions().get::<ActionResult>().cloned().or_else(|| failure.map(ActionResult::from));
    result.map(Stored::Result).or_else(|| location.map(|location| Stored::Location(location.to_owned())))
}

/// Stores how far a bulk action has got, and returns what a repeat of any of its steps gets.
async fn store_progress(cx: &Context, form: &Submission, StepSummary(summary): &StepSummary) -> Stored {
    let advice = "Nothing more was changed. If the action was interrupted, confirm it again for the events that are left.";
    let result = Stored::Result(ActionResult {
        title: "This form has already been submitted".to_owned(),
        notes: vec![ResultNote::plain(summary.clone()), ResultNote::plain(advice.to_owned())],
        rows: Vec::new(),
        links: vec![("See what is left".to_owned(), form.page.trim_start_matches('/').to_owned())],
    });
    let (id, text) = (form.steps_id, json!(result).to_string());
    let stored = cx.shared.query(|store| async move {
        store.begin_submission(id, RETENTION).await?;
        store.end_submission(id, Some(&text)).await
    });
    if stored.await.is_ok() { Stored::Location(format!("result?id={id}")) } else { result }
}
