#![allow(unused)]

use outbox_seaorm::prelude::*;

mod user {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "users")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        pub name: String,
    }
}

#[derive(Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "users.user-verified", version = 1)]
struct Verified {}

#[on_save(entity = user, name = "user")]
fn user_events(change: Change<'_, user::Model>, events: &mut EventBuffer<user::Model>) {}

fn raise(model: user::Model, nested: user::ActiveModelEx) {
    model.raising(Verified {});
    nested.raising(Verified {});
}

fn main() {}
