#![allow(unused)]

use outbox_seaorm::*;
use sea_orm::entity::prelude::*;

#[sea_orm::model]
#[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
#[sea_orm(table_name = "users")]
pub struct Model {
    #[sea_orm(primary_key)]
    pub id: i32,
    pub tenant_id: i32,
}

impl ActiveModelBehavior for ActiveModel {}

macro_rules! user {
    ($name:ident, $($setting:tt)*) => {
        #[derive(Aggregate)]
        #[aggregate(name = "user", $($setting)*)]
        struct $name {
            #[aggregate(root)]
            root: ActiveModel,
            #[aggregate(events)]
            events: EventBuffer<Model>,
        }
    };
}

user!(NoList, headers = tenant_id);
user!(NoColumn, headers(tenant));
user!(Twice, headers(tenant = tenant_id, "tenant" = id));
user!(Reserved, headers("outbox-due" = id));
user!(Spaced, headers("my tenant" = id));
user!(Unknown, headers(tenant = tenant));

fn main() {}
