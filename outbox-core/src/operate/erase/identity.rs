//! Whose event a row is, and which spellings of an id name the same person.

use crate::{
    operate::ListedRow,
    store::{RAISED_AGGREGATE_HEADER, RAISED_HEADER_PREFIX},
};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use uuid::Uuid;

pub(super) type Headers = BTreeMap<String, String>;

/// Parses the headers of a row. A trigger can have stored a value that isn't a string, such as the number of a tenant. A webhook
/// request gets the headers back that its event had before `encode`.
pub(super) fn headers_of(row: &ListedRow) -> Headers {
    let json = row.contents.as_ref().map_or("", |contents| &contents.headers);
    let headers: BTreeMap<String, Value> = serde_json::from_str(json).unwrap_or_default();
    let raised =
        headers.iter().filter_map(|(name, value)| Some((name.strip_prefix(RAISED_HEADER_PREFIX)?, value)));
    let text = |(name, value): (&str, &Value)| match value {
        Value::Null => None,
        Value::String(text) => Some((name.to_owned(), text.clone())),
        other => Some((name.to_owned(), other.to_string())),
    };
    headers.iter().map(|(name, value)| (&**name, value)).chain(raised).filter_map(text).collect()
}

/// Returns the type and the id of the aggregate that has raised the event of a row.
pub(super) fn aggregate_of<'a>(row: &'a ListedRow, headers: &'a Headers) -> Option<(&'a str, &'a str)> {
    let id = row.aggregate_id.as_deref()?;
    let raised = || headers.get(RAISED_AGGREGATE_HEADER)?.strip_suffix(id)?.strip_suffix('/');
    Some((row.aggregate_type.as_deref().or_else(raised)?, id))
}

/// Returns a UUID in its usual form, and any other text unchanged.
pub(super) fn canonical(text: &str) -> String {
    Uuid::try_parse(trimmed(text)).map_or_else(|_| text.to_owned(), |id| id.to_string())
}

/// Whether two texts are equal, or spellings of one UUID.
pub(super) fn is_same(one: &str, other: &str) -> bool {
    canonical(one) == canonical(other)
}

/// Whether two texts are the same apart from their case, their surroundings and a plural, as in a table's name.
/// They can still name two people.
pub(super) fn is_similar(one: &str, other: &str) -> bool {
    let plain = |text| trimmed(text).to_lowercase();
    is_same(plain(one).trim_end_matches('s'), plain(other).trim_end_matches('s'))
}

/// Returns the ids that an operator may have meant by this one.
pub(super) fn spellings(id: &str) -> BTreeSet<String> {
    let simple = Uuid::try_parse(trimmed(id)).map(|id| id.simple().to_string());
    let forms = [id.to_owned(), canonical(trimmed(id))].into_iter().chain(simple);
    forms.flat_map(|form| [form.to_lowercase(), form.to_uppercase(), form]).collect()
}

/// Removes the white space, quotes and invisible characters that copying can add around a value.
fn trimmed(text: &str) -> &str {
    text.trim_matches(|character: char| {
        character.is_whitespace() || "\"'\u{200b}\u{feff}".contains(character)
    })
}
