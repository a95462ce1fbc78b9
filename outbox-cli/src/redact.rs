//! Keeps passwords out of messages.

use outbox_core::spi::without_login;

/// A URL without login and parameters.
pub(crate) fn shown(url: &str) -> String {
    let (scheme, rest) = url.split_once(':').unwrap_or((url, ""));
    let file = || rest.trim_start_matches("//").split('?').next();
    let address = if scheme == "sqlite" { file() } else { without_login(url) };
    format!("{scheme}://{}", address.unwrap_or("…"))
}

/// Removes the arguments that may have a password from an error that quotes them.
pub(crate) fn without_arguments(mut error: String, arguments: &[String]) -> String {
    let values = arguments.iter().map(|argument| match argument.split_once('=') {
        Some((flag, value)) if flag.starts_with("--") => value,
        _ => argument,
    });
    for value in values {
        let is_url = value.contains("://") && !value.contains("sqlite:");
        // The shell may have split it, so that any other argument is a part of the password.
        if is_url && without_login(value.trim_matches([' ', '"', '\''])).is_none() {
            return "error: the arguments are invalid; put the URL in quotes, and percent-encode its password\n\n\
                    For more information, try '--help'."
                .to_owned();
        }
        if is_url || value.contains('@') || password_at(value).is_some() {
            error = error.replace(value, "…");
        }
    }
    error
}

/// Cuts a text at a parameter with a password. A server repeats one that has become a part of the database's name.
pub(crate) fn without_parameter(text: &str) -> String {
    password_at(text).map_or_else(|| text.to_owned(), |at| format!("{}…", &text[..at]))
}

fn password_at(text: &str) -> Option<usize> {
    let text = text.to_ascii_lowercase();
    ["password=", "pwd="].into_iter().filter_map(|name| text.find(name)).min()
}
