//! Keeps passwords out of clap's errors, which quote arguments.

use clap::error::ContextKind;
use outbox_core::spi::{password_at, without_login};

/// Formats a usage error. Returns a generic message if clap's text might quote part of a password.
pub(crate) fn usage_error(error: &clap::Error, arguments: &[String]) -> String {
    // A shell splits a password at its spaces, and clap splits an argument at `=`.
    let is_url = |argument: &str| argument.contains("://") && !argument.contains("sqlite:");
    let has_secret = |argument: &str| argument.contains('@') || password_at(argument).is_some();
    let first = arguments
        .iter()
        .position(|argument| is_url(argument) || has_secret(argument))
        .unwrap_or(arguments.len());
    let is_cut = arguments[first..].iter().any(|argument| {
        is_url(argument)
            && !has_secret(argument)
            && without_login(argument.trim_start_matches("--database-url=")).is_none()
    });
    let end = if is_cut {
        arguments.len()
    } else {
        arguments.iter().rposition(|argument| has_secret(argument)).map_or(first, |last| last + 1)
    };
    let secret = arguments[first..end.max(first)].join(" ");
    let kinds = [ContextKind::InvalidArg, ContextKind::InvalidValue, ContextKind::InvalidSubcommand];
    let mut quoted = kinds.into_iter().filter_map(|kind| error.get(kind)).map(ToString::to_string);
    if quoted.any(|quoted| !quoted.is_empty() && secret.contains(&quoted)) {
        return format!(
            "error: {}; it isn't shown, because it may contain a password. Put a URL in quotes, after --database-url\n\n\
             For more information, try '--help'.",
            error.kind()
        );
    }
    error.to_string()
}
