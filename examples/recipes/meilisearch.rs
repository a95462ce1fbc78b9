//! Classifies the errors of Meilisearch, for the `write` of docs/recipes/search-index.md.
//!
//! Meilisearch merges the tasks of concurrent requests into one batch, and one document can fail all of them: with its
//! `_vectors`, and since version 1.12 with its `_geo`. So the code of an error doesn't show whose document is invalid.

use outbox_seaorm::HandlerError;
use serde_json::Value;

/// Classifies the failed write of the documents `ids`. `status` is `None` if there was no response, and `error` is the body of
/// the response, or the `error` of its failed task.
pub fn classify(ids: &[i32], status: Option<u16>, error: &Value) -> HandlerError {
    let code = error["code"].as_str().unwrap_or("no code");
    let is_rejected = match code {
        "payload_too_large" | "invalid_document_id" | "missing_document_id" => true,
        "invalid_document_geo_field" | "invalid_vectors_type" => {
            named_document(error).is_some_and(|id| ids.contains(&id))
        }
        _ => status == Some(413),
    };
    // A full disk has the type `system`, with the code `io_error` or `no_space_left_on_device`.
    let is_full = error["type"] == "system" || code == "database_size_limit_reached";
    // The error's message is left out, because it can quote a document.
    let text = match status {
        Some(status) => format!("the write to Meilisearch failed: {code} (status {status})"),
        None => "Meilisearch didn't respond".to_owned(),
    };
    if is_rejected {
        HandlerError::terminal(text)
    } else if is_full || matches!(status, None | Some(401 | 403 | 429 | 502..=504)) {
        HandlerError::unavailable(text)
    } else {
        HandlerError::transient(text)
    }
}

/// Returns the id in an error's message. If a later version words it differently, the document is retried.
fn named_document(error: &Value) -> Option<i32> {
    let (_, rest) = error["message"].as_str()?.split_once("document with the id: `")?;
    rest.split_once('`')?.0.trim_matches('"').parse().ok()
}
