//! Checks the events that a consumer expects against the documents of their publishers.

use super::{
    schema::canonical,
    sent::{Sent, sent},
};
use crate::{
    compare::differences,
    difference::Compatibility,
    errors::{ContractError, ContractErrors},
};
use outbox_core::{EventDescriptor, Router, registered_events};
use serde_json::Value;
use std::{collections::BTreeSet, path::Path};

/// Checks that a consumer can read what others publish.
///
/// `documents` are copies of the publishers' AsyncAPI 3 documents, in JSON, or in YAML if a name ends in `.yaml` or `.yml`.
/// Every event that the router handles must be in one of them, in versions that it reads.
///
/// ```no_run
/// # fn mail() -> outbox_core::Router { todo!() }
/// #[test]
/// fn events_of_the_shop_can_be_read() -> Result<(), outbox_contracts::ContractErrors> {
///     outbox_contracts::check_received(&mail(), ["contracts/shop.json"])
/// }
/// ```
///
/// # Errors
///
/// Returns every problem found: events that aren't published, and payloads or versions that this build can't read.
pub fn check_received(
    router: &Router,
    documents: impl IntoIterator<Item = impl AsRef<Path>>,
) -> Result<(), ContractErrors> {
    let documents = documents.into_iter().map(|path| Ok((read(path.as_ref())?, path)));
    let documents: Vec<_> = documents.collect::<Result<_, ContractError>>()?;
    let mut published = Vec::new();
    let mut errors = Vec::new();
    for (document, path) in &documents {
        for message in sent(document) {
            match message {
                Ok(message) => published.push(message),
                // The unreadable message may be a new version of an event that is handled.
                Err(reason) => errors.push(ContractError::malformed(path.as_ref(), reason)),
            }
        }
    }
    let types: BTreeSet<_> = router.routes().iter().map(|route| &*route.name).collect();
    for event_type in types {
        // A former name isn't published any more.
        let is_current = registered_events().iter().any(|event| event.event_type == event_type);
        let mut messages = published.iter().filter(|message| message.event.name == event_type).peekable();
        if messages.peek().is_none() && is_current {
            errors.push(ContractError::NotReceived { event_type: event_type.to_owned() });
        }
        errors.extend(messages.filter_map(|message| problem(message, router)));
    }
    if errors.is_empty() { Ok(()) } else { Err(ContractErrors(errors)) }
}

fn read(path: &Path) -> Result<Value, ContractError> {
    super::read(path)?.ok_or_else(|| ContractError::Io {
        path: path.display().to_string(),
        reason: "it doesn't exist; copy it from the repository of the publisher".to_owned(),
    })
}

fn problem(message: &Sent<'_>, router: &Router) -> Option<ContractError> {
    let event = message.event.clone();
    if !router.routes().contains(&event) {
        return Some(ContractError::VersionNotRead { event });
    }
    // The results of `upcast_json` functions can't be checked, because they have no schema.
    let reader = reader(message)?;
    let readable = canonical(reader.schemas().readable.as_value());
    // Encoded payloads can't be checked.
    let differences = match (message.data()?, readable) {
        (Ok(written), Ok(readable)) => differences(&written, &readable, Compatibility::Received),
        (Err(reason), _) | (_, Err(reason)) => return Some(ContractError::Unchecked { event, reason }),
    };
    let declared = reader.declared_at();
    (!differences.is_empty()).then_some(ContractError::CannotRead { event, declared, differences })
}

/// Returns the registered event type that deserializes this message.
fn reader(message: &Sent<'_>) -> Option<&'static EventDescriptor> {
    let events = registered_events();
    let mut same_name = events.iter().rev().filter(|event| event.event_type == message.event.name);
    let reader = same_name.find_map(|event| event.reader(message.event.version))?;
    events.into_iter().find(|event| event.is_reader(reader))
}
