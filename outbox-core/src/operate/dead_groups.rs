//! Groups dead letters by handler and cause. Each count equals the rows that [`search`](super::search()) finds with the
//! same filter and the group's conditions.

use super::{
    HandlerSignals, ListFilter, ListRequest, ListedRow, OutboxOperator,
    cause::{MaskValues, cause_of},
    errors::{ErrorFilter, ErrorScope, RowErrors},
    search::LastFailures,
};
use crate::{
    row::{ErrorClass, HandlerState},
    store::StoreError,
};
use std::{cmp::Reverse, collections::BTreeMap};

/// The dead letters of one handler with one cause.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeadGroup {
    /// The stored id of the handler; `None` if no subscribed handler has failed.
    pub handler: Option<String>,
    /// The text of an error class.
    pub class: String,
    /// The [cause](cause_of) of the errors.
    pub cause: String,
}

/// The groups among the newest dead letters of a filter.
#[derive(Debug, Default)]
pub struct DeadGroups {
    /// The number of dead letters that were read.
    pub read: u64,
    /// Whether all dead letters were read.
    pub is_complete: bool,
    /// The number of dead letters of each handler, whatever their causes.
    pub by_handler: BTreeMap<String, u64>,
    /// The number of dead letters that are in no group, by the handlers for which they are uncertain.
    pub uncertain_elsewhere: BTreeMap<String, u64>,
    members: BTreeMap<DeadGroup, GroupMembers>,
}

#[derive(Debug, Default)]
struct GroupMembers {
    count: u64,
    /// A group without a handler counts the rows of all handlers, as its filter does, but is shown only for a row that is in no
    /// other group.
    is_shown: bool,
    values: MaskValues,
}

impl DeadGroups {
    /// Reads pages of dead letters, newest first, while `continues` accepts the number that was read.
    ///
    /// # Errors
    ///
    /// The store's error.
    pub async fn find(
        store: &dyn OutboxOperator,
        filter: &ListFilter,
        handlers: &[HandlerSignals],
        continues: impl Fn(u64) -> bool + Send,
    ) -> Result<Self, StoreError> {
        let mut filter = filter.clone();
        // A group adds its handler to the filter, whose conditions then apply to that handler's error.
        filter.errors.scope = filter.handler.clone().map_or(ErrorScope::Any, ErrorScope::Handler);
        let mut request =
            ListRequest { newest_first: true, limit: ListRequest::MAX_LIMIT, ..ListRequest::new(&filter) };
        let mut groups = Self::default();
        loop {
            let page = store.list(&request).await?;
            let failures = LastFailures::read(store, &page.rows, &filter.errors.scope).await?;
            for row in &page.rows {
                let errors = failures.errors_of(row);
                let only = row.handler.as_deref().or(filter.handler.as_deref());
                let waiting = only.map_or_else(|| waiting_handlers(row, &errors, handlers), |id| vec![id]);
                groups.add(&errors, &waiting, &filter.errors);
            }
            request.after = page.next;
            if page.next.is_none() || !continues(groups.read) {
                return Ok(Self { is_complete: page.next.is_none(), ..groups });
            }
        }
    }

    fn add(&mut self, errors: &RowErrors<'_>, waiting: &[&str], filter: &ErrorFilter) {
        self.read += 1;
        let mut count = |handler: Option<&str>, error: Option<(&str, &str)>, shows: bool| {
            let Some((class, text)) = error else { return };
            let group = DeadGroup {
                handler: handler.map(str::to_owned),
                class: class.to_owned(),
                cause: cause_of(text),
            };
            let cause = group.cause.clone();
            let members = self.members.entry(group).or_default();
            members.count += 1;
            members.is_shown |= shows;
            members.values.add(&cause, text);
        };
        let matching = waiting.iter().copied().filter(|handler| filter.accepts_handler(errors, handler));
        let (hidden, grouped): (Vec<_>, Vec<_>) =
            matching.partition(|handler| errors.hides_class_of(handler));
        for &handler in hidden.iter().chain(&grouped) {
            *self.by_handler.entry(handler.to_owned()).or_default() += 1;
        }
        for &handler in &grouped {
            count(Some(handler), errors.of(handler), true);
        }
        for handler in
            errors.uncertain_handlers().into_iter().filter(|_| grouped.is_empty() && !hidden.is_empty())
        {
            *self.uncertain_elsewhere.entry(handler.to_owned()).or_default() += 1;
        }
        if filter.scope == ErrorScope::Any && filter.accepts(errors.stored) {
            count(None, errors.stored, waiting.iter().all(|handler| errors.of(handler).is_none()));
        }
    }

    /// Returns the groups with their counts: the uncertain ones first, and then the largest.
    pub fn largest_first(&self) -> Vec<(&DeadGroup, u64)> {
        let shown = self.members.iter().filter(|(_, members)| members.is_shown);
        let mut groups: Vec<_> = shown.map(|(group, members)| (group, members.count)).collect();
        groups.sort_by_key(|(group, size)| {
            (group.class != ErrorClass::Uncertain.as_str(), Reverse(*size), group.handler.is_none())
        });
        groups
    }

    /// Returns the cause of a group [with the values of its masks](MaskValues::fill).
    pub fn filled_cause(&self, group: &DeadGroup) -> Option<String> {
        self.members.get(group)?.values.fill(&group.cause)
    }
}

/// Returns the subscribed handlers that haven't finished a shared row.
fn waiting_handlers<'a>(
    row: &ListedRow,
    errors: &RowErrors<'_>,
    handlers: &'a [HandlerSignals],
) -> Vec<&'a str> {
    let subscribed = handlers.iter().filter(|handler| {
        handler
            .versions
            .iter()
            .any(|event| event.name == row.event_type && i32::from(event.version) == row.event_version)
    });
    subscribed
        .map(|handler| &*handler.id)
        .filter(|id| errors.progress.get(*id) != Some(&HandlerState::Done))
        .collect()
}
