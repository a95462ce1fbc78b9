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

impl OutboxEntity for Entity {
    const NAME: &str = "user";
}

#[on_save]
impl ActiveModelBehavior for ActiveModel {}

#[on_save(user_events)]
impl Model {}

fn main() {}
