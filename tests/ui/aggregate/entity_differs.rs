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

const TABLES: TableNames = TableNames::new().prefix("in_");

#[derive(Aggregate)]
#[aggregate(name = "user")]
struct Same {
    #[aggregate(root)]
    root: ActiveModel,
    #[aggregate(events)]
    events: EventBuffer<Model>,
}

#[derive(Aggregate)]
#[aggregate(name = "users")]
struct OtherName {
    #[aggregate(root)]
    root: ActiveModel,
    #[aggregate(events)]
    events: EventBuffer<Model>,
}

#[derive(Aggregate)]
#[aggregate(name = "user", version = version)]
struct OtherVersion {
    #[aggregate(root)]
    root: ActiveModel,
    #[aggregate(events)]
    events: EventBuffer<Model>,
}

#[derive(Aggregate)]
#[aggregate(name = "user", tables = TABLES)]
struct OtherTables {
    #[aggregate(root)]
    root: ActiveModel,
    #[aggregate(events)]
    events: EventBuffer<Model>,
}

#[derive(Aggregate)]
#[aggregate(name = "user", headers(user = id))]
struct OtherHeaders {
    #[aggregate(root)]
    root: ActiveModel,
    #[aggregate(events)]
    events: EventBuffer<Model>,
}

fn main() {}
