//! The events of the simulated service. Each payload has the event's number.

use crate::scenario::{Event, GIVE_UP_AFTER, Kind};
use outbox_core::{DecodeError, Envelope, EventSet, OrderingPolicy, OutboxEvent};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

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
event!(Counted, name = "sim-stock.counted", version = 1, on_dead = proceed);
event!(VisitedV1, name = "sim-pages.visited", version = 1, ordering = none);
event!(VisitedV2, name = "sim-pages.visited", version = 2, ordering = none, upcast_from = VisitedV1);
event!(NeverSaved, name = "sim-idle.never-saved", version = 1);

#[derive(EventSet)]
#[expect(dead_code, reason = "handlers read the number from the message")]
pub(crate) enum Stock {
    Reserved(Reserved),
    Shipped(Shipped),
    Counted(Counted),
}

/// An event as a build with `give_up_after` saves it. The row stores the time, so handlers need no such type.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
struct Expiring<E>(E);

impl<E: OutboxEvent> OutboxEvent for Expiring<E> {
    const EVENT_TYPE: &'static str = E::EVENT_TYPE;
    const EVENT_VERSION: u16 = E::EVENT_VERSION;
    const ORDERING: OrderingPolicy = E::ORDERING;
    const GIVE_UP_AFTER: Option<Duration> = Some(GIVE_UP_AFTER);

    fn decode(version: u16, payload: &str) -> Result<Self, DecodeError> {
        E::decode(version, payload).map(Self)
    }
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
        Kind::Counted => "sim-stock.counted",
        Kind::Visited => "sim-pages.visited",
    }
}

pub(crate) fn envelope(number: usize, event: Event) -> Envelope {
    let envelope = match (event.kind, event.is_v2) {
        (Kind::Placed, false) => wrap(PlacedV1 { number }, event.expires),
        (Kind::Placed, true) => wrap(PlacedV2 { number }, event.expires),
        (Kind::Reserved, _) => wrap(Reserved { number }, event.expires),
        (Kind::Shipped, _) => wrap(Shipped { number }, event.expires),
        (Kind::Counted, _) => wrap(Counted { number }, event.expires),
        (Kind::Visited, false) => wrap(VisitedV1 { number }, event.expires),
        (Kind::Visited, true) => wrap(VisitedV2 { number }, event.expires),
    };
    match event.key {
        Some(key) => envelope.with_ordering_key(&key.to_string()),
        None => envelope,
    }
}

fn wrap(payload: impl OutboxEvent, expires: bool) -> Envelope {
    let envelope = if expires { Envelope::new(&Expiring(payload)) } else { Envelope::new(&payload) };
    envelope.expect("a number can be serialized")
}

/// The number of the event with this payload.
pub(crate) fn number(payload: &str) -> usize {
    serde_json::from_str::<PlacedV1>(payload).expect("all events have the same payload").number
}
