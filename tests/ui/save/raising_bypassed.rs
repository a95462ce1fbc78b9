#![allow(unused)]

use outbox_seaorm::*;
use sea_orm::entity::prelude::*;

#[derive(serde::Serialize, serde::Deserialize, schemars::JsonSchema, OutboxEvent)]
#[outbox(name = "users.user-verified", version = 1)]
struct Verified {}

#[sea_orm::model]
#[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
#[sea_orm(table_name = "users")]
pub struct Model {
    #[sea_orm(primary_key)]
    pub id: i32,
    pub version: i32,
}

impl ActiveModelBehavior for ActiveModel {}

impl OutboxEntity for Entity {
    const NAME: &str = "user";
}

fn insert(user: ActiveModel) {
    Entity::insert(user.raising(Verified {}));
}

async fn append_to_a_pool(db: &DatabaseConnection, user: &Model) {
    let appended = append_for(db, user, Verified {});
}

fn main() {}
