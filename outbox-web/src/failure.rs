//! Why a page can't be shown, or an action was refused.

use axum::{
    http::StatusCode,
    response::{IntoResponse, Response},
};
use outbox_core::{RowId, StoreError, StoreErrorKind, operate::OperateError};

/// A failed request. A middleware turns it into a page.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) status: StatusCode,
    pub(crate) title: String,
    pub(crate) text: String,
    /// The arguments of an `outbox` command that the error page suggests as a fix.
    pub(crate) command: Option<&'static str>,
    /// The event that the error page links to.
    pub(crate) event: Option<RowId>,
}

impl Failure {
    pub(crate) fn new(status: StatusCode, title: impl Into<String>, text: impl Into<String>) -> Self {
        Self { status, title: title.into(), text: text.into(), command: None, event: None }
    }

    pub(crate) fn not_found() -> Self {
        Self::new(StatusCode::NOT_FOUND, "This page does not exist", "Check the address.")
    }

    /// Creates the failure for an invalid parameter. Ignoring the parameter could select more events than the operator
    /// intended.
    pub(crate) fn bad_request(text: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "This address does not work", text)
    }

    pub(crate) fn timeout() -> Self {
        Self::new(
            StatusCode::GATEWAY_TIMEOUT,
            "This search takes too long",
            "Add an event or a shorter time. If every page is slow, the database is busy or not responding.",
        )
    }

    /// Rewords a timeout for a write, which isn't cancelled and may still succeed. Other failures are returned
    /// unchanged.
    pub(crate) fn for_write(self) -> Self {
        if self.status != StatusCode::GATEWAY_TIMEOUT {
            return self;
        }
        let text = "The change may still be made. Look at the result before you try again.";
        Self::new(self.status, "No answer within 10 seconds", text)
    }

    /// Creates the failure for a timeout while reading the outbox's status. The status queries are cheap, so a timeout
    /// means that the database is unreachable.
    pub(crate) fn database_down() -> Self {
        let text = "It gave no answer within 10 seconds. Relays reconnect on their own. No events are lost.";
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "The database is not responding", text)
    }

    /// Whether the database was unavailable or timed out.
    pub(crate) fn is_outage(&self) -> bool {
        matches!(self.status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT)
    }
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        let status = StatusCode::SERVICE_UNAVAILABLE;
        match error.kind() {
            StoreErrorKind::Setup => Self {
                command: Some("migrate up"),
                ..Self::new(status, "The outbox's tables are missing or too old", error.to_string())
            },
            StoreErrorKind::Denied => {
                Self::new(StatusCode::FORBIDDEN, "The database doesn't allow this", error.to_string())
            }
            StoreErrorKind::UnreadableRow => {
                let title = "This event can't be read";
                Self::new(StatusCode::INTERNAL_SERVER_ERROR, title, error.to_string())
            }
            _ => Self::new(status, "The database is not responding", error.to_string()),
        }
    }
}

impl From<OperateError> for Failure {
    fn from(error: OperateError) -> Self {
        match error {
            OperateError::Store(error) => error.into(),
            OperateError::NotFound(id) if id.is_delivery() => Self::new(
                StatusCode::NOT_FOUND,
                format!("Delivery {id} does not exist"),
                "A delivery is deleted when “Send again” or a catch-up replaces it, when its handler is retired or succeeds at the first attempt, and by a purge. The page of its event shows the outcome.",
            ),
            OperateError::NotFound(id) => Self::new(
                StatusCode::NOT_FOUND,
                format!("Event {id} does not exist"),
                "It may have been purged.",
            ),
            error @ OperateError::State { .. } => {
                Self::new(StatusCode::CONFLICT, "Nothing was changed", error.to_string())
            }
            error => Self::new(StatusCode::UNPROCESSABLE_ENTITY, "Nothing was changed", error.to_string()),
        }
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let mut response = self.status.into_response();
        response.extensions_mut().insert(self);
        response
    }
}
