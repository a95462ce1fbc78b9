#![allow(unused)]

use outbox_seaorm::prelude::*;
use sea_orm::ConnectionTrait;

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

#[on_save(entity = user, name = "user")]
fn user_events(change: Change<'_, user::Model>, events: &mut EventBuffer<user::Model>) {}

fn add<C: ConnectionTrait>(db: &C, model: user::ActiveModel) {
    model.insert(db);
}

fn main() {}
