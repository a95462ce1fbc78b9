//! Every macro, in a crate of edition 2021 that reaches the library only through `platform`.

#![deny(warnings)]
#![forbid(deprecated)]
#![allow(dead_code)]

use platform::outbox::prelude::*;

macro_rules! entities {
    ($($module:ident $table:literal)*) => {$(
        mod $module {
            use sea_orm::entity::prelude::*;

            #[sea_orm::model]
            #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
            #[sea_orm(table_name = $table)]
            pub struct Model {
                #[sea_orm(primary_key)]
                pub id: i32,
                pub version: i32,
            }
        }
    )*};
}
entities!(user "users" product "products" order "orders" note "notes");

#[derive(Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "users.registered", version = 2, ordering = key(id), upcast_json(1 = gen::from_v1))]
#[outbox(give_up_after = "1h", crate = ::platform::outbox)]
struct Registered {
    id: i32,
}

/// This name is reserved in the edition of the macros.
mod gen {
    pub fn from_v1(payload: serde_json::Value) -> Result<serde_json::Value, String> {
        Ok(payload)
    }
}

#[derive(EventSet)]
#[outbox(crate = ::platform::outbox)]
enum UserEvent {
    Registered(Registered),
    #[cfg(feature = "audit")]
    Pinged(Pinged),
}

#[on_save(entity = user, name = "user", version = version, crate = ::platform::outbox)]
fn user_events(change: Change<'_, user::Model>, events: &mut EventBuffer<user::Model>) {
    if let Change::Inserted(user) = change {
        events.raise(Registered { id: user.id });
    }
}

#[on_save(product_events, name = "product", crate = platform::outbox)]
impl sea_orm::ActiveModelBehavior for product::ActiveModel {
    #[cfg(feature = "audit")]
    async fn before_delete<C: sea_orm::ConnectionTrait>(self, _: &C) -> Result<Self, sea_orm::DbErr> {
        Ok(self)
    }
}

fn product_events(_: Change<'_, product::Model>, _: &mut EventBuffer<product::Model>) {}

impl sea_orm::ActiveModelBehavior for order::ActiveModel {}

#[derive(Aggregate)]
#[aggregate(name = "order", version = version, crate = ::platform::outbox)]
struct Order {
    #[aggregate(root)]
    root: order::ActiveModel,
    #[aggregate(events)]
    events: EventBuffer<order::Model>,
    #[cfg(feature = "audit")]
    reason: String,
}

#[handler(id = "mail.greet", timeout = "5s", crate = ::platform::outbox)]
async fn greet(_: UserEvent, #[cfg(feature = "audit")] _: &MessageContext, _: &Tx) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(id = "search.index", batch = 10, crate = ::platform::outbox)]
async fn index(_: platform::outbox::Batch<Registered>, #[cfg(feature = "audit")] _: &Tx) -> Result<(), HandlerError> {
    Ok(())
}

macro_rules! send {
    ($event:ty, $tx:ty) => {
        #[handler(id = "mail.send", crate = ::platform::outbox)]
        async fn send(_: $event, _: $tx) -> Result<(), HandlerError> {
            Ok(())
        }
    };
}
send!(Registered, &Tx);

platform::ping!(Pinged, Pings, pong);
platform::events!(note, note::Model, "note");

fn main() {}
