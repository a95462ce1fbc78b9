//! Selects rows by one of their headers.

use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt, str::FromStr};

/// A header with a value, such as `tenant=acme`. Lists, pauses and catch-ups take one, to select the events of one customer.
/// Name and value must match exactly, also in their case.
///
/// ```
/// # use outbox_core as outbox_seaorm;
/// use outbox_seaorm::operate::{HeaderFilter, ListFilter};
///
/// let mut filter = ListFilter::default();
/// filter.header = Some(HeaderFilter::new("tenant", "acme"));
/// assert_eq!(filter.header, "tenant=acme".parse().ok());
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "(String, String)", into = "(String, String)")]
pub struct HeaderFilter {
    text: String,
    /// Length of the header name within `text`. It is stored because the name can contain `=` too.
    name_bytes: usize,
}

impl HeaderFilter {
    /// Selects the rows whose header with this name has this value.
    pub fn new(name: &str, value: &str) -> Self {
        Self { text: format!("{name}={value}"), name_bytes: name.len() }
    }

    /// The name of the header.
    pub fn name(&self) -> &str {
        &self.text[..self.name_bytes]
    }

    /// The value that the header must have.
    pub fn value(&self) -> &str {
        &self.text[self.name_bytes + 1..]
    }

    /// The filter as text: `name=value`.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether the header names the event's tenant, in any usual spelling.
    #[doc(hidden)]
    pub fn is_tenant(&self) -> bool {
        self.name() != "ce_source" && is_owner_header(self.name())
    }

    /// Whether the headers contain this name and value. A filter that contains NUL never matches, because PostgreSQL
    /// can't compare it.
    pub fn matches(&self, headers: &BTreeMap<String, String>) -> bool {
        headers.get(self.name()).is_some_and(|value| value == self.value()) && !self.text.contains('\0')
    }
}

/// The header with the `type/id` of a webhook request's event, if `encode` has removed or replaced the attribute `subject`.
///
/// Such a row has only the aggregate's id in its columns. An erasure finds it by that id, and no relay sends it as the subject.
pub const RAISED_AGGREGATE_HEADER: &str = "outbox-aggregate";

/// The prefix under which a webhook request keeps each header that `encode` has removed or replaced, for erasures.
pub const RAISED_HEADER_PREFIX: &str = "outbox-raised-";

/// Whether a header names an event's tenant, or the source of a received event. Ids are unique only within those.
///
/// Besides `tenant`, it recognises spellings such as `tenant_id`, `X-Tenant-Id` and a CloudEvent's `ce_tenantid`.
pub(crate) fn is_owner_header(name: &str) -> bool {
    let plain = name.to_ascii_lowercase().replace(['-', '_'], "");
    let plain = ["x", "ce"].iter().find_map(|prefix| plain.strip_prefix(prefix)).unwrap_or(&plain);
    name == "ce_source" || ["tenant", "tenantid"].contains(&plain)
}

/// Parses `name=value`, trimming both parts. The error text has no subject: the caller prefixes the option's name.
impl FromStr for HeaderFilter {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        match text.split_once('=').map(|(name, value)| (name.trim(), value.trim())) {
            // An empty value is usually a variable that wasn't set.
            Some((name, value)) if !name.is_empty() && !value.is_empty() => Ok(Self::new(name, value)),
            _ => Err("must be a name and a value, such as tenant=acme or webhook-endpoint=17"),
        }
    }
}

impl fmt::Display for HeaderFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl From<(String, String)> for HeaderFilter {
    fn from((name, value): (String, String)) -> Self {
        Self::new(&name, &value)
    }
}

impl From<HeaderFilter> for (String, String) {
    fn from(header: HeaderFilter) -> Self {
        (header.name().to_owned(), header.value().to_owned())
    }
}
