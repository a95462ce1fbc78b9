#![allow(unused)]

use outbox_seaorm::prelude::*;

// As sea-orm-cli writes it without `--impl-active-model-behavior=false`.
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

    impl ActiveModelBehavior for ActiveModel {}
}

#[on_save(entity = user, name = "user")]
fn user_events(change: Change<'_, user::Model>, events: &mut EventBuffer<user::Model>) {}

fn main() {}
