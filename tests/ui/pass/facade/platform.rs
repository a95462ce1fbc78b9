//! A team's own crate, which re-exports the library.

#![deny(warnings)]

pub use outbox_seaorm as outbox;

/// The payload of an event's first version.
#[derive(serde::Serialize, serde::Deserialize, schemars::JsonSchema, outbox::OutboxEvent)]
#[outbox(name = "platform.pinged", version = 1)]
pub struct PingedV1;

/// Declares an event, a set and a handler in another crate, where only `$crate` leads here.
#[macro_export]
macro_rules! ping {
    ($event:ident, $set:ident, $handler:ident) => {
        #[derive(serde::Serialize, serde::Deserialize, schemars::JsonSchema, $crate::outbox::OutboxEvent)]
        #[outbox(name = "platform.pinged", version = 2, upcast_from = $crate::PingedV1, crate = $crate::outbox)]
        struct $event;

        impl From<$crate::PingedV1> for $event {
            fn from(_: $crate::PingedV1) -> Self {
                Self
            }
        }

        #[derive($crate::outbox::EventSet)]
        #[outbox(crate = $crate::outbox)]
        enum $set {
            Pinged($event),
        }

        #[$crate::outbox::handler(id = "platform.pong", crate = $crate::outbox)]
        async fn $handler(_: $set, _: &$crate::outbox::Tx) -> Result<(), $crate::outbox::HandlerError> {
            Ok(())
        }
    };
}

/// Gives an entity of another crate its events.
#[macro_export]
macro_rules! events {
    ($entity:path, $model:ty, $name:literal) => {
        #[$crate::outbox::on_save(crate = $crate::outbox, entity = $entity, name = $name)]
        fn events(_: $crate::outbox::Change<'_, $model>, _: &mut $crate::outbox::EventBuffer<$model>) {}
    };
}
