//! Which events are handled on a set of tables. Others are stored as finished, because they would block their keys.

use crate::store::Control;
use std::collections::{BTreeMap, BTreeSet};

/// Returns the names of the events that any relay on the consumer's tables handles or explicitly ignores, including a
/// newer build during a deploy. Registered handlers and services that aren't running count too, because they may
/// restart. The set is empty if no relay has registered.
pub(super) fn handled_names(control: &Control) -> BTreeSet<String> {
    let live = control.relays.iter().map(|relay| &relay.handlers);
    let events = live.chain(control.programs.values()).flat_map(BTreeMap::keys);
    events.map(|event| &*event.name).chain(control.subscribed()).map(str::to_owned).collect()
}
