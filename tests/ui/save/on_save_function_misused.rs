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

mod team {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "teams")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        pub name: String,
    }
}

mod role {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "roles")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        pub name: String,
    }
}

#[on_save(entity = user)]
fn user_events(change: Change<'_, user::Model>, events: &mut EventBuffer<user::Model>) {}

#[on_save(entity = team, name = "team")]
fn team_events(change: Change<'_, user::Model>, events: &mut EventBuffer<user::Model>) {}

#[on_save(entity = role, name = "role", version = revision)]
fn role_events(change: Change<'_, role::Model>, events: &mut EventBuffer<role::Model>) {}

#[on_save(name = "user")]
fn without_entity(change: Change<'_, user::Model>, events: &mut EventBuffer<user::Model>) {}

#[on_save(entity = user, name = "user")]
async fn waits(change: Change<'_, user::Model>, events: &mut EventBuffer<user::Model>) {}

fn main() {}
