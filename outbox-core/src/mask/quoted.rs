//! Finds the values that databases and serde quote in their messages.

use super::HIDDEN;
use std::{collections::BTreeMap, ops::Range};

/// The messages that quote a value. `…` is the value, and `*` is a name, which stays.
///
/// Servers don't escape values, so a value extends to the last occurrence of the text after it. Without such a text, it extends
/// to the end. If several patterns match one value, the first applies.
const PATTERNS: &[&str] = &[
    // PostgreSQL
    r#"invalid input syntax for *: "…""#,
    r#"invalid input value for enum *: "…""#,
    r#"malformed * literal: "…""#,
    r#"out of range: "…""#,
    "date field value out of range: …",
    r#"value "…" is out of range"#,
    r#"invalid value "…" for "#,
    r#"invalid cidr value: "…""#,
    r#"invalid octet value in *: "…""#,
    r#"invalid value for parameter *: "…""#,
    r#"is not an integer: "…""#,
    r#"syntax error in ts*: "…""#,
    r#"time zone "…" not recognized"#,
    r#"at or near "…""#,
    ")=(…) already exists",
    ")=(…) is ",
    ")=(…)",
    " row contains (…)",
    "DETAIL: …",
    // The fields of its errors in `Debug` output
    "detail: Some(… hint: ",
    "where: Some(… schema: ",
    "where_: Some(… schema: ",
    // MySQL and MariaDB
    "Duplicate entry '…' for key",
    "Duplicate entry '…'",
    "Incorrect * value: '…' for ",
    "Incorrect * value: '…'",
    "Truncated incorrect * value: '…'",
    "value is out of range in '…'",
    "near '…' at line",
    "incorrect time zone: '…'",
    "character string: '…'",
    "Cannot convert string '…' from",
    "Illegal * '…' value found",
    ", record '…' would lead",
    "no partition for value …",
    "can't be set to the value of '…'",
    // SQLite
    r#"near "…": syntax error"#,
    r#"syntax error near "…""#,
    r#"unrecognized token: "…""#,
    "JSON path error near '…'",
    "bad JSON path: '…'",
    // MongoDB. Its driver adds the server's whole response, in hexadecimal.
    "dup key: …",
    "details: Some(*Document(…",
    "inserted_ids: {…",
    "RawDocumentBuf {…",
    "to a value of non-*. {…",
    "with non-numeric argument: …",
    " in element {…",
    " in document {…",
    "altered to _id: …",
    "Failed to parse * '…",
    "Error parsing date string '…",
    "Can't extract geo keys: …",
    // SeaORM
    "unexpected value for * enum: …",
    // serde
    r#"invalid type: string "…", expected"#,
    r#"invalid value: string "…", expected"#,
    "invalid type: * `…`, expected",
    "invalid value: * `…`, expected",
    "unknown variant `…`, expected",
    "unknown variant `…`",
    "unknown field `…`, expected",
    "unknown field `…`",
    // The `Debug` output of `url::Url`
    "cannot_be_a_base: *username: … host: ",
    "port: *path: … fragment: ",
    " fragment: Some(…)",
];

/// The length of the longest name that `*` stands for.
const MAX_NAME_BYTES: usize = 100;

/// Finds the values of the messages that begin in the first `shown` bytes.
pub(super) fn find(text: &str, shown: usize) -> Vec<Range<usize>> {
    let mut values = BTreeMap::new();
    for (before, after) in PATTERNS.iter().filter_map(|pattern| pattern.split_once(HIDDEN)) {
        let unquoted = before.trim_end_matches('"');
        let (first, after_name) = unquoted.split_once('*').unwrap_or((unquoted, ""));
        for (at, _) in text[..shown].match_indices(first) {
            let rest = &text[at + first.len()..];
            let Some(name) = rest.find(after_name).filter(|bytes| *bytes <= MAX_NAME_BYTES) else { continue };
            let start = at + first.len() + name + after_name.len();
            let value = match after.strip_prefix('"') {
                Some(after) => in_double_quotes(&text[start..], after),
                None => text[start..].rfind(after).map(|end| 0..end),
            };
            if let Some(value) = value {
                values.entry(start + value.start).or_insert(start + value.end);
            }
        }
    }
    values.into_iter().map(|(start, end)| start..end).collect()
}

/// Returns the value between the double quote at the start of `text`, and the last one that `after` follows.
///
/// Each level of `Debug` output escapes the quotes once more, so that they have 0, 1, 3 or 7 backslashes. A quote of a lower level
/// ends the string that contains the message, and so ends the search.
fn in_double_quotes(text: &str, after: &str) -> Option<Range<usize>> {
    let level = |quote: usize| (quote - text[..quote].trim_end_matches('\\').len()).trailing_ones();
    let mut quotes = text.match_indices('"').map(|(at, _)| at);
    let opening = quotes.next().filter(|at| text[..*at].bytes().all(|byte| byte == b'\\'))?;
    let within = quotes.take_while(|at| level(*at) >= level(opening));
    let closing = within.filter(|at| text[at + 1..].starts_with(after)).last()?;
    let backslashes = (1_usize << level(opening)) - 1;
    Some(opening + 1..closing - backslashes)
}
