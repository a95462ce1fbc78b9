//! `outbox events`.

use super::Context;
use crate::{
    failure::{Exit, Failure},
    table::{Table, cell},
};
use outbox_core::{EventName, operate::LiveRelay};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// The handlers, publications and relays that receive an event.
#[derive(Default)]
struct Receivers<'a> {
    handlers: BTreeSet<&'a str>,
    publications: BTreeSet<&'a str>,
    relays: BTreeSet<&'a str>,
}

pub(super) async fn run(context: &mut Context<'_>) -> Result<Exit, Failure> {
    let relays = context.target.store.control().await?.relays;
    let events = receivers(&relays);
    let json = || {
        let event = |(event, to): (&&EventName, &Receivers<'_>)| {
            json!({
                "event_type": event.name,
                "event_version": event.version,
                "handlers": to.handlers,
                "publications": to.publications,
                "relays": to.relays,
            })
        };
        json!({ "events": events.iter().map(event).collect::<Vec<_>>() })
    };
    context.print(|| text(&events), json);
    Ok(Exit::Success)
}

fn receivers(relays: &[LiveRelay]) -> BTreeMap<&EventName, Receivers<'_>> {
    let mut events: BTreeMap<_, Receivers<'_>> = BTreeMap::new();
    for relay in relays {
        for (event, ids) in &relay.handlers {
            let to = events.entry(event).or_default();
            to.relays.insert(&relay.name);
            for id in ids {
                let is_publication = relay.publications.contains(id);
                if is_publication { &mut to.publications } else { &mut to.handlers }.insert(id);
            }
        }
    }
    events
}

fn text(events: &BTreeMap<&EventName, Receivers<'_>>) -> String {
    if events.is_empty() {
        return "no relay is running; relays report which events they handle".to_owned();
    }
    let mut table = Table::new(&["EVENT", "HANDLERS", "PUBLICATIONS", "RELAYS"]);
    let list = |ids: &BTreeSet<&str>| match ids.len() {
        0 => "-".to_owned(),
        _ => ids.iter().map(|id| cell(id)).collect::<Vec<_>>().join(", "),
    };
    for (event, to) in events {
        let cells = [&to.handlers, &to.publications, &to.relays].map(list);
        table.add([vec![cell(&event.to_string())], cells.to_vec()].concat());
    }
    table.text()
}
