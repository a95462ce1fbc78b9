//! `OutboxEvent` and `EventSet`.

use outbox_core::{OrderingPolicy, sensitive::Sealed};
use outbox_seaorm::prelude::*;
use serde_json::Value;

macro_rules! whole_attributes {
    ($(#[$attribute:meta])* $vis:vis struct $event:ident { $($(#[$on_field:meta])* $field:ident: $ty:ty),* }) => {
        #[derive(Serialize, Deserialize, JsonSchema, OutboxEvent)]
        $(#[$attribute])*
        $vis struct $event { $($(#[$on_field])* $field: $ty),* }
    };
}
whole_attributes! {
    #[outbox(name = "orders.placed", version = 1)]
    #[cfg_attr(test, outbox(ordering = key(id)))]
    #[cfg_attr(not(test), outbox(ordering = none))]
    pub struct Placed {
        id: u32,
        #[outbox(sensitive)]
        address: Option<Sealed<String>>,
        #[cfg(not(test))]
        #[outbox(sensitive)]
        card: Missing
    }
}

macro_rules! whole_settings {
    ($event:ident: $($setting:meta),*) => {
        #[derive(Serialize, Deserialize, JsonSchema, OutboxEvent)]
        #[outbox($($setting),*)]
        pub struct $event {
            id: u32,
        }
    };
}
whole_settings!(PaidV1: name = "orders.paid", version = 1, ordering = key(id), on_dead = proceed, draft);

macro_rules! values {
    ($event:ident, $name:expr, $version:expr, $ordering:expr, $on_dead:path, $limit:literal, $old:ty, $krate:path) => {
        #[derive(Serialize, Deserialize, JsonSchema, OutboxEvent)]
        #[outbox(name = $name, version = $version, ordering = $ordering, on_dead = $on_dead)]
        #[outbox(give_up_after = $limit, upcast_from = $old, crate = $krate)]
        pub struct $event {
            id: u32,
        }

        impl From<$old> for $event {
            fn from(old: $old) -> Self {
                Self { id: old.id + 1 }
            }
        }
    };
}
values!(Paid, "orders.paid", 2, key(id), block, "2h", self::PaidV1, ::outbox_core);

macro_rules! upcasts {
    ($event:ident, $alias:expr, $key:expr, $($version:literal = $function:path),*) => {
        #[derive(Serialize, Deserialize, JsonSchema, OutboxEvent)]
        #[outbox(name = "orders.shipped", version = 4, alias = $alias, ordering = key($key))]
        #[outbox(upcast_json($($version = $function),*))]
        pub struct $event {
            id: u32,
        }
    };
}
// The generated code must not hide functions that have ordinary names.
upcasts!(Shipped, "orders.sent", id, 1 = read, 2 = payload, 3 = version);
use self::{read as payload, read as version};

fn read(mut payload: Value) -> Result<Value, &'static str> {
    payload["id"] = (payload["id"].as_u64().ok_or("no id")? + 1).into();
    Ok(payload)
}

macro_rules! set {
    ($vis:vis $set:ident, $krate:path, $($(#[$attribute:meta])* $variant:ident: $event:ty),*) => {
        #[derive(EventSet)]
        #[outbox(crate = $krate)]
        $vis enum $set { $($(#[$attribute])* $variant($event)),* }
    };
}
set!(pub OrderEvent, outbox_core, #[cfg(not(test))] Lost: Missing, Paid: Paid, Shipped: self::Shipped);

#[test]
fn events_have_the_settings_that_a_macro_wrote() {
    assert_eq!(Placed { id: 1, address: None }.ordering_key().as_deref(), Some("id=1"));
    assert_eq!((PaidV1::ORDERING, PaidV1::PROCEEDS, PaidV1::IS_DRAFT), (OrderingPolicy::Key, true, true));
    assert_eq!(Paid::NAME, "orders.paid.v2");
    assert_eq!(Paid::GIVE_UP_AFTER.map(|limit| limit.as_secs()), Some(7_200));
    assert_eq!(Paid::decode(1, r#"{"id":1}"#).unwrap().id, 2);
    assert_eq!(Shipped::ALIASES, ["orders.sent"]);
    assert_eq!(Shipped::decode(1, r#"{"id":1}"#).unwrap().id, 4);
}
