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

fn verify(user: ActiveModel) {
    let raising = user.raising(Verified {});
}

fn main() {}
