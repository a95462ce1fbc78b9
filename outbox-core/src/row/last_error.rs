//! The text of a row's `last_error`. Rows have no columns for these facts, so the text encodes them:
//!
//! ```text
//! [HANDLER: ][not called: ]MESSAGE[ [tenant "TENANT" of HANDLER]]
//! ```
//!
//! * The handler comes first if the class uses no attempt, because such failures have no entry in the history.
//! * `not called: ` marks a row that was postponed without a call, so its message doesn't have the cause of the outage.
//! * The tag names the tenant of a handler with `circuit_by`. Stores group and select rows by it.
//!
//! Every release reads these texts, so they can't change. `docs/stored-format.md` describes them for other programs.

use super::{ErrorClass, MAX_ERROR_CHARS};

/// The start of the message of a handler that wasn't called.
pub const NOT_CALLED: &str = "not called: ";

/// The character after the handler's id, which can't contain it. A space follows.
pub const HANDLER_END: char = ':';

/// The start of the tag that names the tenant.
pub const TENANT_TAG_START: &str = " [tenant \"";

/// The text after which some stored errors continue with a copy of the error of another row.
const COPIED_ERROR: &str = " (not called for this event: ";

/// Returns an error that begins with the id of its handler.
pub fn with_handler(handler: &str, error: &str) -> String {
    format!("{handler}{HANDLER_END} {error}")
}

/// Returns whether a stored error belongs to a handler that wasn't called.
pub(crate) fn is_not_called(stored: &str) -> bool {
    stored.contains(&with_handler("", NOT_CALLED))
}

pub(crate) fn tenant_tag(handler: &str, tenant: &str) -> String {
    format!("{TENANT_TAG_START}{}\" of {handler}]", tenant.replace('\0', "").trim())
}

/// Appends a tag that names the handler and tenant to an error message, truncating the message to fit. Does nothing if
/// the error isn't retryable, its class is `Paused`, or the tenant is blank.
pub(crate) fn mark_tenant(error: &mut String, class: ErrorClass, handler: &str, tenant: &str) {
    if class.is_final() || class == ErrorClass::Paused || tenant.trim().is_empty() {
        return;
    }
    let tag = tenant_tag(handler, tenant);
    // The stored error can also begin with the handler and a colon.
    let max_len = MAX_ERROR_CHARS.saturating_sub(tag.len() + handler.len() + 2);
    *error = error.replace(TENANT_TAG_START, " [tenant: \"");
    error.truncate(error.floor_char_boundary(max_len));
    error.push_str(&tag);
}

pub(crate) fn has_tenant(stored: &str) -> bool {
    stored.contains(TENANT_TAG_START)
}

pub(crate) fn without_tenant(stored: &str) -> &str {
    stored.split_once(TENANT_TAG_START).map_or(stored, |(error, _)| error)
}

pub(crate) fn without_copied_error(stored: &str) -> &str {
    stored.split_once(COPIED_ERROR).map_or(stored, |(error, _)| error)
}

/// Splits a stored error into the handler, the tenant and the remaining message. Returns `None` if it names no handler.
pub(crate) fn split(stored: &str, begins_with_handler: bool) -> Option<(&str, Option<&str>, &str)> {
    let named = if begins_with_handler { stored.split_once(&with_handler("", "")) } else { None };
    let error = named.map_or(stored, |(_, error)| error);
    let Some((error, tag)) = error.split_once(TENANT_TAG_START) else {
        return Some((named?.0, None, error));
    };
    let (tenant, handler) = tag.strip_suffix(']')?.rsplit_once("\" of ")?;
    Some((handler, Some(tenant), error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::row::{AttemptOutcome, FailedAttempt, Progress};

    #[test]
    fn the_mark_of_a_tenant_survives_any_error_and_any_name() {
        let errors =
            ["down".to_owned(), "ü".repeat(MAX_ERROR_CHARS), format!("a: b{}", tenant_tag("x.y", "other"))];
        for (mut error, tenant) in errors.into_iter().zip(["a\" of b]", "acme", "x [tenant \"y"]) {
            let class = ErrorClass::Unavailable;
            mark_tenant(&mut error, class, "hooks.call", tenant);
            let failed = FailedAttempt { handler: Some("hooks.call".to_owned()), class, error };
            let (_, error) = AttemptOutcome::new(Progress::new(), vec![failed]).last_error.unwrap();
            let (handler, found, _) = split(&error, true).unwrap();
            assert_eq!((handler, found), ("hooks.call", Some(tenant)));
        }
    }
}
