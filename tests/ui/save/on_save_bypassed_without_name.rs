#![allow(unused)]

use outbox_seaorm::{OutboxEntity, prelude::*};
use sea_orm::entity::prelude::*;

#[sea_orm::model]
#[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
#[sea_orm(table_name = "users")]
pub struct Model {
    #[sea_orm(primary_key, unique)]
    pub id: i32,
}

impl OutboxEntity for Entity {
    const NAME: &str = "user";
}

#[on_save(user_events, unique_id)]
impl ActiveModelBehavior for ActiveModel {}

fn user_events(change: Change<'_, Model>, events: &mut EventBuffer<Model>) {}

fn bypass() {
    Entity::delete_many();
}

fn main() {}
