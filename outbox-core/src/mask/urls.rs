//! Finds the parts of URLs that can be secret: all but the scheme, the host and the port. Many APIs have a token in the path.

use crate::address::without_login;
use std::ops::Range;

/// Finds the secrets of the URLs that begin in the first `shown` bytes.
pub(super) fn find(text: &str, shown: usize) -> Vec<Range<usize>> {
    let mut ranges = Vec::new();
    for (at, separator) in text[..shown].match_indices("://") {
        let start = at + separator.len();
        let url = without_surroundings(&text[start..]);
        let authority = &url[..url.find(['/', '?', '#']).unwrap_or(url.len())];
        // In other URLs, an `@` after the authority can be the end of a password that isn't percent-encoded.
        let is_http = text[..at].ends_with("http") || text[..at].ends_with("https");
        if without_login(if is_http { authority } else { url }).is_none() {
            ranges.push(start..start + url.len());
            continue;
        }
        ranges.extend(authority.rfind('@').map(|login| start..start + login));
        ranges.push(start + authority.len() + 1..start + url.len());
    }
    ranges
}

/// Returns the rest of a URL after its `://`, without the punctuation, the quotes and the URLs that follow it in a message.
fn without_surroundings(text: &str) -> &str {
    let mut word = text.split(char::is_whitespace).next().unwrap_or_default();
    if let Some((first, _)) = word.split_once("://").and_then(|(before, _)| before.rsplit_once(',')) {
        word = first;
    }
    // A password can contain quotes.
    let host = word.rfind('@').unwrap_or(0);
    let end = word[host..].find(['"', '`', '<', '>', '\\']).map_or(word.len(), |end| host + end);
    word[..end].trim_end_matches(['.', ',', ':', ';', ')', '\''])
}
