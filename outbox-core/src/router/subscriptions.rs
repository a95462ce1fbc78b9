//! Independent, renamed and retired handlers.

use super::{CodeLocation, Entry, RouterBuilder, RouterError, builder::check_id};
use crate::{event::matches, store::suggestion};
use std::collections::BTreeSet;

/// The settings, each with the place where it was given.
#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    independent: Vec<(String, CodeLocation)>,
    /// New and old ids.
    renamed: Vec<(String, String, CodeLocation)>,
    retired: Vec<(String, CodeLocation)>,
}

impl RouterBuilder {
    /// Gives a handler or publication its own queue, with its own order, retries and dead letters. When it fails, is slow or is
    /// paused, the others go on. Use it for each one that calls another system. `*` in the id stands for any characters, so
    /// `"*"` is all of them.
    ///
    /// It still gets the events of a key in order, but not in step with other handlers. Each event is copied for it, which
    /// costs three more writes.
    ///
    /// ```
    /// # use outbox_core as outbox_seaorm;
    /// # use outbox_core::OutboxEvent;
    /// # use schemars::JsonSchema;
    /// # use serde::{Deserialize, Serialize};
    /// # #[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
    /// # #[outbox(name = "orders.order-placed", version = 1, ordering = none)]
    /// # struct OrderPlaced { order_id: i32 }
    /// # async fn send_mail(_: OrderPlaced) -> Result<(), outbox_core::HandlerError> { Ok(()) }
    /// use outbox_seaorm::Router;
    ///
    /// let router = Router::builder().on("mail.send", send_mail).independent("mail.send").build()?;
    /// # let _ = router;
    /// # Ok::<(), outbox_core::RouterErrors>(())
    /// ```
    #[track_caller]
    pub fn independent(mut self, id: &str) -> Self {
        self.subscriptions.independent.push((id.to_owned(), CodeLocation::caller()));
        self
    }

    /// Renames a handler: `id` continues where `first_id` was. Keep the line, because the first id stays the one in tables,
    /// logs and metrics. So nothing runs twice, and a rollback works. Commands accept both ids.
    #[track_caller]
    pub fn formerly(mut self, id: &str, first_id: &str) -> Self {
        self.subscriptions.renamed.push((id.to_owned(), first_id.to_owned(), CodeLocation::caller()));
        self
    }

    /// Declares that a handler is gone for good. Once no relay has it any more, it is owed no events, and **its deliveries are
    /// deleted.** Without this, a missing handler looks like a rollback, and its events are kept for it.
    #[track_caller]
    pub fn retired(mut self, id: &str) -> Self {
        self.subscriptions.retired.push((id.to_owned(), CodeLocation::caller()));
        self
    }
}

impl Subscriptions {
    /// Changes the entries, and returns the retired ids.
    pub(super) fn apply(self, entries: &mut [Entry], errors: &mut Vec<RouterError>) -> BTreeSet<String> {
        let names: Vec<_> = entries.iter().map(|entry| entry.id.to_string()).collect();
        let unknown = |id: String, location| {
            let nearest = suggestion(&id, names.iter().map(String::as_str)).map(str::to_owned);
            RouterError::UnknownHandler { id, location, nearest }
        };
        for (pattern, location) in self.independent {
            let matching = entries.iter_mut().filter(|entry| matches(&pattern, &entry.id));
            if matching.map(|entry| entry.is_independent = true).count() == 0 && pattern != "*" {
                errors.push(unknown(pattern, location));
            }
        }
        let unusable = |id: &str, location, entries: &[Entry]| {
            if let Err(reason) = check_id(id) {
                return Some(RouterError::InvalidId { id: id.to_owned(), location, reason });
            }
            let is_used = entries.iter().any(|entry| *entry.id == *id || entry.name() == id);
            is_used.then(|| RouterError::IdInUse { id: id.to_owned(), location })
        };
        for (id, first_id, location) in self.renamed {
            errors.extend(unusable(&first_id, location, entries));
            match entries.iter_mut().find(|entry| entry.name() == id) {
                Some(entry) if entry.name.is_some() => {
                    let reason = format!("{id:?} has two former ids; keep only the first one that it had");
                    errors.push(RouterError::InvalidId { id: first_id, location, reason });
                }
                Some(entry) => entry.name = Some(std::mem::replace(&mut entry.id, first_id.into())),
                None => errors.push(unknown(id, location)),
            }
        }
        for (id, location) in &self.retired {
            // A handler that ran under its new id before `formerly` was added has to be retired under that id.
            let is_new_id = entries.iter().any(|entry| entry.name.as_deref() == Some(id));
            errors.extend(unusable(id, *location, entries).filter(|_| !is_new_id));
        }
        self.retired.into_iter().map(|(id, _)| id).collect()
    }
}
