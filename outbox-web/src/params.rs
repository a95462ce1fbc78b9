//! The fields of a query string or a form.

use crate::failure::Failure;
use outbox_core::{RowId, operate::ListRequest};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::collections::BTreeSet;

/// The most events that one request selects. No page offers more.
const MAX_IDS: usize = ListRequest::MAX_LIMIT as usize;

/// The tick box with which an operator allows an action to call again.
pub(crate) const CALL_AGAIN_FIELD: &str = "call-again";

#[derive(Clone, Debug, Default)]
pub(crate) struct Params(pub(crate) Vec<(String, String)>);

impl Params {
    /// Returns the first non-empty value of a parameter, trimmed.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.all(name).next()
    }

    pub(crate) fn all(&self, name: &str) -> impl Iterator<Item = &str> {
        let of_name = self.0.iter().filter(move |(known, _)| known == name);
        of_name.map(|(_, value)| value.trim()).filter(|value| !value.is_empty())
    }

    pub(crate) fn number(&self, name: &str) -> u64 {
        self.get(name).and_then(|text| text.parse().ok()).unwrap_or(0)
    }

    /// Rejects parameters that aren't in `known`, and repeated parameters other than `id`.
    pub(crate) fn only(&self, known: &[&str]) -> Result<(), Failure> {
        for (index, (name, _)) in self.0.iter().enumerate() {
            if !known.contains(&&**name) {
                let known = known.join(", ");
                return Err(Failure::bad_request(format!(
                    "{name:?} is not accepted here. Use only: {known}."
                )));
            }
            if name != "id" && self.0[..index].iter().any(|(earlier, _)| earlier == name) {
                return Err(Failure::bad_request(format!("It has two values for {name}.")));
            }
        }
        Ok(())
    }

    /// Parses the `id` parameters, which select events. If there are any, rejects all other parameters except those of a confirmation.
    pub(crate) fn ids(&self) -> Result<BTreeSet<RowId>, Failure> {
        if self.0.iter().all(|(name, _)| name != "id") {
            return Ok(BTreeSet::new());
        }
        self.only(&["id", "reason", CALL_AGAIN_FIELD])?;
        if self.all("id").count() > MAX_IDS {
            return Err(Failure::bad_request(format!(
                "It selects more than {MAX_IDS} events. Select fewer, or use a filter."
            )));
        }
        let id = |text: &str| text.parse().map(RowId);
        let ids = self.0.iter().filter(|(name, _)| name == "id").map(|(_, text)| {
            id(text).map_err(|_| Failure::bad_request(format!("{text:?} is not the id of an event.")))
        });
        ids.collect()
    }
}

/// The characters that are percent-encoded in a query value. Keys such as `order/7` and times stay readable.
const IN_QUERY: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b'/').remove(b':');

/// Encodes the fields of a query string or a form.
pub(crate) fn encoded<'a>(pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let pair = |(name, value)| {
        format!("{}={}", utf8_percent_encode(name, IN_QUERY), utf8_percent_encode(value, IN_QUERY))
    };
    pairs.into_iter().map(pair).collect::<Vec<_>>().join("&")
}

/// Builds a relative link.
pub(crate) fn link<'a>(path: &str, pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let query = encoded(pairs);
    if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") }
}
