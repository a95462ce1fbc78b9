//! The result of an action, and its page. The result is stored as data, so the page is escaped like any other.

use crate::{
    context::{Context, Cx},
    failure::Failure,
    layout::{Page, Tab},
};
use axum::{
    Extension,
    http::StatusCode,
    response::{IntoResponse, Redirect, Response},
};
use maud::{Html, html};
use outbox_core::{MessageId, RowId, spi::code_parts};
use serde::{Deserialize, Serialize};

/// What an action has done. An action returns it as its response, and [`once`](super::once) stores it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ActionResult {
    pub(super) title: String,
    pub(super) notes: Vec<ResultNote>,
    pub(super) rows: Vec<RowResult>,
    /// The labels and relative URLs of the pages to go on with.
    pub(super) links: Vec<(String, String)>,
}

/// A paragraph. Text in backticks is shown as code.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ResultNote {
    text: String,
    is_problem: bool,
}

/// What an action has done with one row.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct RowResult {
    pub(super) id: i64,
    pub(super) text: String,
    /// Another row that the text refers to, such as the replay.
    pub(super) other: Option<i64>,
}

/// The stored response to a form.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Stored {
    /// The relative URL of a page that shows the change.
    Location(String),
    Result(ActionResult),
}

impl Stored {
    pub(super) async fn read(cx: &Context, id: MessageId) -> Result<Option<Self>, Failure> {
        let text = cx.shared.query(|store| async move { store.submission_result(id).await }).await?;
        Ok(text.and_then(|text| serde_json::from_str(&text).ok()))
    }

    pub(super) fn redirect(&self, id: MessageId) -> Response {
        match self {
            Self::Location(location) => Redirect::to(&format!("./{location}")).into_response(),
            Self::Result(_) => redirect(id),
        }
    }
}

/// Redirects to the page of a stored result.
pub(super) fn redirect(id: MessageId) -> Response {
    Redirect::to(&format!("result?id={id}")).into_response()
}

pub(crate) async fn show(Extension(cx): Cx) -> Result<Response, Failure> {
    let id = cx.params.get("id").and_then(|id| id.parse().ok());
    let id = id.ok_or_else(|| Failure::bad_request("It needs the id of a result."))?;
    match Stored::read(&cx, id).await? {
        Some(Stored::Result(result)) => Ok(result.page(&cx).into_response()),
        Some(stored) => Ok(stored.redirect(id)),
        None => Err(Failure::new(
            StatusCode::NOT_FOUND,
            "The result is not known",
            "The action is still running, its console has stopped, or it is more than a day old. Reload this page, and \
             check the events before you repeat the action.",
        )),
    }
}

impl ResultNote {
    pub(super) fn plain(text: String) -> Self {
        Self { text, is_problem: false }
    }

    pub(super) fn problem(text: String) -> Self {
        Self { text, is_problem: true }
    }

    pub(super) fn show(&self) -> Html {
        html! {
            p.problem[self.is_problem] {
                @for (part, is_code) in code_parts(&self.text) { @if is_code { code { (part) } } @else { (part) } }
            }
        }
    }
}

impl ActionResult {
    pub(super) fn page(&self, cx: &Context) -> Html {
        let event = |id: i64| html! { a.id href={ "events/" (RowId(id)) } { (RowId(id)) } };
        let main = html! {
            h1 { (self.title) }
            @for note in &self.notes { (note.show()) }
            @if !self.rows.is_empty() {
                section.card { table.cards {
                    thead { tr { th { "Event" } th { "Result" } } }
                    tbody { @for row in &self.rows {
                        tr { td { (event(row.id)) } td { (row.text) @if let Some(other) = row.other { " " (event(other)) } } }
                    } }
                } }
            }
            @for (label, href) in &self.links { p { a href={ "./" (href) } { (label) } } }
        };
        Page::fixed(&self.title, Tab::Other).show(cx, &main)
    }
}

impl From<&Failure> for ActionResult {
    fn from(failure: &Failure) -> Self {
        Self {
            title: failure.title.clone(),
            notes: vec![ResultNote::problem(failure.text.clone())],
            rows: Vec::new(),
            links: Vec::from_iter(
                failure.event.map(|id| (format!("Show event {id}"), format!("events/{id}"))),
            ),
        }
    }
}

impl IntoResponse for ActionResult {
    fn into_response(self) -> Response {
        Extension(self).into_response()
    }
}
