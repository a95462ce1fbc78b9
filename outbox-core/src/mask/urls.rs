//! Finds the parts of URLs that can be secret: all but the scheme, the host and the port. Many APIs have a token in the path.

use crate::address::without_login;
use std::ops::Range;

/// Finds the secrets of the URLs that begin in the first `shown` bytes, also if JSON, HTML or a form has escaped them.
pub(super) fn find(text: &str, shown: usize) -> Vec<Range<usize>> {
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
