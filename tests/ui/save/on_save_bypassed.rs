#![allow(unused)]
#![allow(deprecated)]

use outbox_seaorm::prelude::*;
use sea_orm::EntityTrait;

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

fn bypass(model: user::ActiveModel) {
    user::Entity::insert(model.clone());
    user::Entity::insert_many([model.clone()]);
    user::Entity::update(model.clone());
    user::Entity::update_many();
    user::Entity::delete(model);
    user::Entity::delete_by_id(1);
    user::Entity::delete_many();
}

fn main() {}
