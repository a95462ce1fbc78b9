//! Renamed and retired handlers.

use super::{
    CodeLocation, Entry, RouterError,
    handler_id::check_id,
    selection::{Purpose, Selection},
    settings::unknown_handler,
};
use std::collections::BTreeSet;

/// The builder's `formerly` and `retired` declarations, with their source locations.
#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    /// The current id, original id and source location of each `formerly` declaration.
    pub(super) renamed: Vec<(String, String, CodeLocation)>,
    pub(super) retired: Vec<(String, CodeLocation)>,
}

impl Subscriptions {
    /// Gives renamed handlers their stored ids, and returns the retired ids. Invalid declarations are added to `errors`.
    pub(super) fn apply(
        self,
        entries: &mut [Entry],
        selection: &Selection,
        errors: &mut Vec<RouterError>,
    ) -> BTreeSet<String> {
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
                None => errors.push(unknown_handler(&id, location, entries)),
            }
        }
        for (id, location) in &self.retired {
            // A handler that ran under its new id before `formerly` was added has to be retired under that id.
            let is_new_id = entries.iter().any(|entry| entry.name.as_deref() == Some(id));
            let is_left_out =
                entries.iter().any(|entry| *entry.id == **id && selection.purpose(entry) == Purpose::Unused);
            if !is_new_id && !is_left_out {
                errors.extend(unusable(id, *location, entries));
            }
        }
        self.retired.into_iter().map(|(id, _)| id).collect()
    }
}
