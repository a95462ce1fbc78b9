//! What an erasure selects, and which of the selected rows it may delete.

use super::identity::{Headers, aggregate_of, headers_of, is_same, is_similar, spellings};
use crate::{
    event::{MAX_AGGREGATE_ID_BYTES, MAX_AGGREGATE_TYPE_BYTES, aggregate_key},
    operate::{KeptReason, ListFilter, ListedRow, OperateError},
    printed::shell,
    row::Status,
    store::{HeaderFilter, delivery::Table, is_owner_header},
};
use chrono::{DateTime, Utc};
use std::{collections::BTreeSet, time::Duration};

/// The events that [`erase`](crate::OutboxOperator::erase) deletes. All conditions must match exactly, except that
/// a UUID also matches in capitals or without hyphens.
///
/// ```
/// # use outbox_core as outbox_seaorm;
/// use outbox_seaorm::operate::Erase;
/// use std::time::Duration;
///
/// let mut request = Erase::by_header("customer", "7").with_header("tenant", "acme");
/// request.wait = Duration::from_secs(60);
/// request.delete_scheduled = true;
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
#[allow(clippy::struct_excessive_bools)] // Each is a flag of the command.
pub struct Erase<'a> {
    aggregate: Option<(&'a str, &'a str)>,
    headers: Vec<HeaderFilter>,
    /// How long to wait for the events that are still owed to a handler. The default is zero.
    pub wait: Duration,
    /// Whether to delete events that are scheduled for later. They are never delivered then.
    pub delete_scheduled: bool,
    /// Whether to delete unresolved dead letters. The later events of their ordering keys are delivered then.
    pub delete_dead_letters: bool,
    /// Whether to delete the events that lack a header of [`with_header`](Self::with_header), and so can be another tenant's.
    pub delete_without_header: bool,
    /// Whether to only report what would be deleted and what would stay. A dry run doesn't wait.
    pub dry_run: bool,
}

/// What an erasure does with a row that it selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Delete { is_undelivered: bool },
    Keep(KeptReason),
}

impl<'a> Erase<'a> {
    /// Selects the events of an aggregate, such as `customer` and `7`.
    pub fn new(aggregate_type: &'a str, aggregate_id: &'a str) -> Self {
        Self::selecting(Some((aggregate_type, aggregate_id)), Vec::new())
    }

    /// Selects the events that have this header, whatever their aggregate is.
    pub fn by_header(name: &str, value: &str) -> Self {
        Self::selecting(None, vec![HeaderFilter::new(name, value)])
    }

    /// Selects the events that have the aggregate, if there is one, and all the headers.
    #[doc(hidden)]
    pub fn selecting(aggregate: Option<(&'a str, &'a str)>, headers: Vec<HeaderFilter>) -> Self {
        Self {
            aggregate,
            headers,
            wait: Duration::ZERO,
            delete_scheduled: false,
            delete_dead_letters: false,
            delete_without_header: false,
            dry_run: false,
        }
    }

    /// Narrows the selection to one tenant or source. Events with another value are ignored, and events without the header
    /// stay and are reported.
    #[must_use]
    pub fn with_header(mut self, name: &str, value: &str) -> Self {
        self.headers.push(HeaderFilter::new(name, value));
        self
    }

    pub(super) fn aggregate(&self) -> Option<(&'a str, &'a str)> {
        self.aggregate
    }

    pub(super) fn check(&self) -> Result<(), OperateError> {
        if let Some((aggregate_type, aggregate_id)) = self.aggregate {
            for (what, text, limit) in [
                ("the aggregate's type", aggregate_type, MAX_AGGREGATE_TYPE_BYTES),
                ("the aggregate's id", aggregate_id, MAX_AGGREGATE_ID_BYTES),
            ] {
                if !(1..=limit).contains(&text.len()) || text.contains('\0') {
                    return Err(OperateError::Text { what, limit });
                }
            }
        }
        let names: BTreeSet<_> = self.headers.iter().map(HeaderFilter::name).collect();
        let is_malformed = |header: &HeaderFilter| {
            header.name().is_empty() || header.value().is_empty() || header.as_str().contains('\0')
        };
        let problem = if self.aggregate.is_none() && self.headers.is_empty() {
            "it needs an aggregate or a header"
        } else if self.headers.iter().any(is_malformed) {
            "each header needs a name and a value, without NUL"
        } else if names.len() < self.headers.len() {
            "a header is given twice, but all must match; erase each value separately"
        } else {
            return Ok(());
        };
        Err(OperateError::Selection { problem })
    }

    /// Returns the header that identifies the person if there is no aggregate. The other headers only narrow the selection.
    ///
    /// A tenant or a source is that header only if there is no other. Otherwise all its events would count as matches.
    fn main_header(&self) -> Option<&HeaderFilter> {
        let personal = self.headers.iter().find(|header| !is_owner_header(header.name()));
        personal.or(self.headers.first()).filter(|_| self.aggregate.is_none())
    }

    /// Returns the filter of the scan. It selects more rows than [`fate`](Self::fate) does.
    pub(super) fn filter(&self) -> ListFilter {
        ListFilter {
            aggregate_ids: self.aggregate.into_iter().flat_map(|(_, id)| spellings(id)).collect(),
            similar_header: self.main_header().cloned(),
            ..ListFilter::default()
        }
    }

    /// Returns the arguments of the `outbox` command that selects the same events.
    pub(super) fn arguments(&self) -> String {
        let aggregate =
            self.aggregate.map(|(kind, id)| format!(" --aggregate {}", shell(&aggregate_key(kind, id))));
        let headers = self.headers.iter().map(|header| format!(" --header {}", shell(header.as_str())));
        format!("erase{}", aggregate.into_iter().chain(headers).collect::<String>())
    }

    /// Whether a row meets the conditions, if `matches` compares names and values. It may lack the headers that only narrow them.
    fn selects(&self, row: &ListedRow, headers: &Headers, matches: fn(&str, &str) -> bool) -> bool {
        let is_aggregate = |(kind, id)| {
            aggregate_of(row, headers).is_some_and(|stored| matches(stored.0, kind) && matches(stored.1, id))
        };
        let has = |header: &HeaderFilter| match headers.iter().find(|(name, _)| matches(name, header.name()))
        {
            Some((_, value)) => matches(value, header.value()),
            None => self.main_header() != Some(header),
        };
        self.aggregate.is_none_or(is_aggregate) && self.headers.iter().all(has)
    }

    /// Returns the [arguments](Self::arguments) that select a row whose names or values are only similar to the conditions.
    pub(super) fn as_stored(&self, row: &ListedRow) -> Option<String> {
        let headers = headers_of(row);
        let is_wanted = |name: &str| self.headers.iter().any(|header| is_similar(name, header.name()));
        let stored = headers.iter().filter(|(name, _)| is_wanted(name));
        let stored = stored.map(|(name, value)| HeaderFilter::new(name, value)).collect();
        let request = Erase::selecting(self.aggregate.and(aggregate_of(row, &headers)), stored);
        self.selects(row, &headers, is_similar).then(|| request.arguments())
    }

    /// Decides what happens to a row that was listed with its headers. Returns `None` if the row isn't selected.
    pub(super) fn fate(&self, row: &ListedRow, now: DateTime<Utc>) -> Option<Fate> {
        let headers = headers_of(row);
        let is_missing = |header: &HeaderFilter| !headers.contains_key(header.name());
        if !self.selects(row, &headers, is_same) {
            return None;
        }
        Some(match open_state(row, now) {
            _ if !self.delete_without_header && self.headers.iter().any(is_missing) => {
                Fate::Keep(KeptReason::WithoutHeader)
            }
            None => Fate::Delete { is_undelivered: false },
            Some(KeptReason::Scheduled) if self.delete_scheduled => Fate::Delete { is_undelivered: true },
            Some(KeptReason::DeadLetter) if self.delete_dead_letters => Fate::Delete { is_undelivered: true },
            Some(reason) => Fate::Keep(reason),
        })
    }

    /// Returns the rows that a store deletes, out of all rows of some messages. A message stays whole if one of its rows has to,
    /// because its receipts protect the calls that are still to come.
    ///
    /// A row that isn't selected stays too: a delivery of a purged event can share its message id with a new event.
    #[doc(hidden)]
    pub fn erasable(&self, mut rows: Vec<(Table, ListedRow)>, now: DateTime<Utc>) -> Vec<(Table, ListedRow)> {
        let mut kept = BTreeSet::new();
        rows.retain(|(_, row)| {
            let fate = self.fate(row, now);
            if matches!(fate, Some(Fate::Keep(_))) {
                kept.insert(row.message_id);
            }
            fate.is_some()
        });
        rows.retain(|(_, row)| !kept.contains(&row.message_id));
        rows
    }
}

/// Returns what a row still waits for, or `None` if it is dispatched or resolved.
pub(super) fn open_state(row: &ListedRow, now: DateTime<Utc>) -> Option<KeptReason> {
    let is_untried = row.claims == 0 && row.error_class.is_none();
    match row.known_status() {
        Some(Status::Dispatched) => None,
        Some(Status::Dead) => row.resolved_at.is_none().then_some(KeptReason::DeadLetter),
        Some(Status::Pending) if is_untried && row.available_at > now.max(row.created_at) => {
            Some(KeptReason::Scheduled)
        }
        Some(_) => Some(KeptReason::Owed),
        None => Some(KeptReason::Unreadable),
    }
}
