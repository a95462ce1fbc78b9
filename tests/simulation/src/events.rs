//! The events of the simulated service. Each payload has the event's number.

use crate::scenario::{Event, Kind};
use outbox_core::{Envelope, EventSet, OutboxEvent};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

macro_rules! event {
    ($name:ident, $($attribute:tt)*) => {
        #[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
        #[outbox($($attribute)*)]
        pub(crate) struct $name {
            number: usize,
        }
    };
}

event!(PlacedV1, name = "sim-orders.placed", version = 1);
event!(PlacedV2, name = "sim-orders.placed", version = 2, upcast_from = PlacedV1);
event!(Reserved, name = "sim-stock.reserved", version = 1);
event!(Shipped, name = "sim-stock.shipped", version = 1);
event!(VisitedV1, name = "sim-pages.visited", version = 1, ordering = none);
event!(VisitedV2, name = "sim-pages.visited", version = 2, ordering = none, upcast_from = VisitedV1);

#[derive(EventSet)]
#[expect(dead_code, reason = "handlers read the number from the message")]
pub(crate) enum Stock {
    Reserved(Reserved),
    Shipped(Shipped),
}

impl From<PlacedV1> for PlacedV2 {
    fn from(PlacedV1 { number }: PlacedV1) -> Self {
        Self { number }
    }
}

impl From<VisitedV1> for VisitedV2 {
    fn from(VisitedV1 { number }: VisitedV1) -> Self {
        Self { number }
    }
}

pub(crate) fn name(kind: Kind) -> &'static str {
    match kind {
        Kind::Placed => "sim-orders.placed",
        Kind::Reserved => "sim-stock.reserved",
        Kind::Shipped => "sim-stock.shipped",
        Kind::Visited => "sim-pages.visited",
    }
}

pub(crate) fn envelope(number: usize, event: Event) -> Envelope {
    let envelope = match (event.kind, event.is_v2) {
        (Kind::Placed, false) => Envelope::new(&PlacedV1 { number }),
        (Kind::Placed, true) => Envelope::new(&PlacedV2 { number }),
        (Kind::Reserved, _) => Envelope::new(&Reserved { number }),
        (Kind::Shipped, _) => Envelope::new(&Shipped { number }),
        (Kind::Visited, false) => Envelope::new(&VisitedV1 { number }),
        (Kind::Visited, true) => Envelope::new(&VisitedV2 { number }),
    };
    let envelope = envelope.expect("a number can be serialized");
    match event.key {
        Some(key) => envelope.with_ordering_key(&key.to_string()),
        None => envelope,
    }
}

/// The number of the event with this payload.
pub(crate) fn number(payload: &str) -> usize {
    serde_json::from_str::<PlacedV1>(payload).expect("all events have the same payload").number
}
