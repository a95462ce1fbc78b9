//! Removes secrets from server addresses, and from the URLs in texts.
//!
//! A URL parser can't do that safely: if a password contains `/`, `?`, `#` or `@`, the parser mistakes a part of it for
//! the host, the port or the path.

use std::ops::Range;

/// The placeholder for an address whose credentials can't be removed safely.
pub const HIDDEN_ADDRESS: &str = "an address that isn't shown, because it may contain a password (in a password, write / ? # @ and , as %2F %3F %23 %40 and %2C)";

/// Returns the host, port and path of an address, or `None` if it is ambiguous where the credentials end.
pub fn without_login(address: &str) -> Option<&str> {
    let is_scheme = |scheme: &str| scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-._".contains(c));
    let rest =
        address.split_once("://").filter(|(scheme, _)| is_scheme(scheme)).map_or(address, |(_, rest)| rest);
    let (authority, tail) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let start = authority.rfind('@').map_or(0, |at| at + 1);
    if tail.contains('@') || !authority[start..].split(',').all(is_host) {
        return None;
    }
    // Other clients put parameters into the path.
    let path = tail.split(['?', '#']).next().filter(|path| !path.contains('=')).unwrap_or_default();
    Some(&rest[start..authority.len() + path.len()])
}

/// Whether the text can be a host name or an IP address, with an optional port.
fn is_host(text: &str) -> bool {
    let text = text.trim();
    let name = text.strip_prefix('[').and_then(|rest| rest.split_once(']')).map_or(text, |(_, after)| after);
    let (name, port) = name.split_once(':').unwrap_or((name, ""));
    (port.is_empty() || port.parse::<u16>().is_ok()) && !name.contains(['=', ';', ' '])
}

/// Returns a URL for display, without credentials and query parameters. It ends with `…` if it is ambiguous where the
/// credentials end.
pub fn shown_url(url: &str) -> String {
    let (scheme, rest) = url.split_once(':').unwrap_or((url, ""));
    let has_login = |file: &&str| file.rsplit_once('@').is_some_and(|(before, _)| before.contains(':'));
    let file = || rest.trim_start_matches("//").split('?').next().filter(|file| !has_login(file));
    let address = if scheme == "sqlite" { file() } else { without_login(url) };
    format!("{scheme}://{}", address.unwrap_or("…"))
}

/// Hides the credentials of all URLs in a text. Unlike [`mask`](crate::spi::mask), it keeps their paths, which name databases.
pub fn hide_logins(text: &str) -> String {
    let hide = |word: &str| {
        let (scheme, rest) = word.split_once("://")?;
        Some(format!("{scheme}://…{}", &rest[rest.rfind('@')?..]))
    };
    text.split_inclusive(char::is_whitespace)
        .map(|word| hide(word).unwrap_or_else(|| word.to_owned()))
        .collect()
}

/// Returns the position of the first `password=` or `pwd=`.
pub fn password_at(text: &str) -> Option<usize> {
    let text = text.to_ascii_lowercase();
    ["password=", "pwd="].into_iter().filter_map(|name| text.find(name)).min()
}

/// Finds the secrets of the URLs that begin in the first `shown` bytes, also if JSON, HTML or a form has escaped them. All but
/// the scheme, the host and the port counts as secret, because many APIs have a token in the path.
pub(crate) fn find_secrets(text: &str, shown: usize) -> Vec<Range<usize>> {
    [find_plain(text, shown), find_plain(&unescaped(text), shown)].concat()
}

/// Replaces each escaped delimiter with a run of that delimiter, so that all positions stay the same. Any other `\u` or `\x` counts
/// as the start of a query. The number of backslashes doesn't matter, because each level of JSON or `Debug` output doubles them.
fn unescaped(text: &str) -> String {
    let mut text = text.to_ascii_lowercase();
    for delimiter in *b":/?@" {
        let (hex, run) = (format!("{delimiter:x}"), char::from(delimiter).to_string());
        let references = [format!("&#x{hex};"), format!("&#{delimiter};")];
        for escape in
            ["\\u00", "\\x", "%", "%25"].map(|start| format!("{start}{hex}")).iter().chain(&references)
        {
            text = text.replace(escape, &run.repeat(escape.len()));
        }
    }
    let mut characters: Vec<_> = text.chars().collect();
    for index in (1..characters.len()).rev() {
        match characters[index - 1..=index] {
            ['\\', 'u' | 'x'] => characters[index - 1] = '?',
            ['\\', next] if ":/?@&=%#._-".contains(next) => characters[index - 1] = next,
            _ => {}
        }
    }
    characters.into_iter().collect()
}

fn find_plain(text: &str, shown: usize) -> Vec<Range<usize>> {
    let mut ranges = Vec::new();
    for (at, separator) in text[..shown].match_indices("://") {
        let is_http =
            ["http", "https"].iter().any(|scheme| text[..at].trim_end_matches(':').ends_with(scheme));
        let rest = &text[at + separator.len()..];
        // Other URLs can have an empty host.
        let rest = if is_http { rest.trim_start_matches('/') } else { rest };
        let (start, url) = (text.len() - rest.len(), without_surroundings(rest));
        let authority = &url[..url.find(['/', '?', '#']).unwrap_or(url.len())];
        // In other URLs, an `@` after the authority can be the end of a password that isn't percent-encoded.
        if without_login(if is_http { authority } else { url }).is_none() {
            ranges.push(start..start + url.len());
            continue;
        }
        ranges.extend(
            authority.rsplit_once('@').map(|(login, _)| start..start + login.trim_end_matches('@').len()),
        );
        let tail = &url[authority.len()..];
        let secret = tail.trim_start_matches(|c: char| tail.starts_with(c));
        ranges.push(start + url.len() - secret.len()..start + url.len());
    }
    ranges
}

/// Returns the rest of a URL after its `://`, without the punctuation, the quotes and the URLs that follow it in a message.
fn without_surroundings(text: &str) -> &str {
    let mut word = text.split(char::is_whitespace).next().unwrap_or_default();
    if let Some((first, scheme)) = word.split_once("://").and_then(|(before, _)| before.rsplit_once(','))
        && !scheme.contains(['?', '&', '='])
    {
        word = first;
    }
    // A password can contain quotes.
    let host = word.rfind('@').unwrap_or(0);
    let end = word[host..].find(['"', '`', '<', '>', '\\']).map_or(word.len(), |end| host + end);
    word[..end].trim_end_matches(['.', ',', ':', ';', ')', '\''])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_clearly_no_login_is_shown() {
        for (address, shown) in [
            ("postgres://ann:p@ss@host:1/db?password=x", "host:1/db"),
            ("postgres://ann:p<a s\"s@[::1]:5432/db;password=x", "[::1]:5432"),
            ("postgres:///db?host=/run", "/db"),
            ("token@a:4222,b", "a:4222,b"),
            ("SASL_SSL://host:9092", "host:9092"),
        ] {
            assert_eq!(without_login(address), Some(shown));
        }
        for address in [
            "postgres://ann:Top#Sec<ret@host/db",
            "postgres://ann:12/34@host/db",
            "postgres://ann:p@ss?x@host",
            "postgres://host/db?password=p@ss",
            "postgres://ann:secret",
            "postgres://ann:secret/db",
            "postgres://ann:Top]Secret",
            "postgres://ann:{Secret}/db",
            "postgres:/ann:secret@host",
            "ann:se://cret@host",
            "host=db password=secret",
        ] {
            assert_eq!(without_login(address), None, "{address}");
        }
    }

    #[test]
    fn a_url_is_shown_without_its_login_and_parameters() {
        for (url, shown) in [
            ("mongodb://ann:secret@a:1,b:2/shop?tlsCertificateKeyFilePassword=x", "mongodb://a:1,b:2/shop"),
            ("postgres://ann:12/34@host/db", "postgres://…"),
            ("sqlite:/data/ann@shop.db?key=secret", "sqlite:///data/ann@shop.db"),
            ("sqlite://ann:secret@host/db", "sqlite://…"),
        ] {
            assert_eq!(shown_url(url), shown);
        }
    }
}
