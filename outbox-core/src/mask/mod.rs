//! Removes values and secrets from the errors and panics of user code, before they are stored or logged. Operators can read
//! those texts without the permission for payloads.
//!
//! [`mask`] works on text, because an error can arrive formatted into another one, or as the `Debug` output in a panic. Each
//! submodule finds one kind of range to hide, and `address.rs` finds those of URLs. They all search the original text, so that no
//! replacement hides the start of another value.

mod opened;
mod quoted;

pub(crate) use opened::Opened;

use crate::address::find_secrets;
use serde_json::error::Category;
use std::{error::Error, iter::successors};

/// Maximum number of error sources to inspect, because a chain of sources can be circular.
pub(crate) const MAX_SOURCES: usize = 100;

/// The replacement of a hidden range.
const HIDDEN: char = '…';

/// The length after which the rest of a text is hidden, which bounds the search. No stored error is longer.
const MAX_SHOWN_BYTES: usize = 8_000;

/// Returns the text without the values that a database or serde quotes, the secrets of URLs, and the sealed strings that the
/// current handler call has opened.
pub fn mask(text: &str) -> String {
    let shown = text.floor_char_boundary(MAX_SHOWN_BYTES);
    let mut ranges = [quoted::find(text, shown), find_secrets(text, shown), opened::find(text)].concat();
    ranges.push(shown..text.len());
    ranges.retain(|range| !range.is_empty());
    ranges.sort_by_key(|range| range.start);

    let (mut masked, mut end) = (String::new(), 0);
    for range in ranges {
        if range.start > end || masked.is_empty() {
            masked.push_str(&text[end..range.start]);
            masked.push(HIDDEN);
        }
        end = end.max(range.end);
    }
    masked + &text[end..]
}

/// Returns the [masked](mask) message of an error. Of a `serde_json` error, it keeps only the kind and the position, because a
/// `Deserialize` can write any message.
pub(crate) fn masked_message(error: &(dyn Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut chain = successors(Some(error), |error| (*error).source()).take(MAX_SOURCES);
    if let Some(json) = chain.find_map(|error| error.downcast_ref::<serde_json::Error>()) {
        let kind = match json.classify() {
            Category::Data => "the JSON does not match the type",
            Category::Syntax => "the JSON is not valid",
            Category::Eof => "the JSON is cut off",
            Category::Io => "the JSON could not be read or written",
        };
        let summary = format!("{kind} (line {}, column {})", json.line(), json.column());
        text = text.replace(&json.to_string(), &summary);
    }
    mask(&text)
}
