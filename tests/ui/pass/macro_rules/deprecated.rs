//! The generated code causes no warning about an application's deprecated items.

#![deny(deprecated)]

use outbox_seaorm::{TableNames, prelude::*};
use serde_json::Value;

#[allow(deprecated)]
mod old {
    use outbox_seaorm::prelude::*;

    #[deprecated]
    #[derive(Serialize, Deserialize, JsonSchema, OutboxEvent)]
    #[outbox(name = "old.renamed", version = 1)]
    pub struct RenamedV1;

    impl From<RenamedV1> for super::Renamed {
        fn from(_: RenamedV1) -> Self {
            Self
        }
    }
}

#[derive(Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "old.renamed", version = 2, upcast_from = old::RenamedV1)]
struct Renamed;

#[derive(Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "old.moved", version = 2, upcast_json(1 = from_v1))]
struct Moved;

#[deprecated]
fn from_v1(payload: Value) -> Result<Value, serde_json::Error> {
    serde_json::from_value(payload)
}

#[derive(EventSet)]
enum Variants {
    #[deprecated]
    Moved(Moved),
}

#[derive(EventSet)]
enum Fields {
    Renamed(#[allow(deprecated)] old::RenamedV1),
}

#[handler(id = "deprecated.inner-attribute")]
async fn inner_attribute(_: Moved, _: &Context) -> Result<(), HandlerError> {
    #![allow(deprecated)]
    Ok(())
}

#[handler(id = "deprecated.function")]
#[expect(deprecated)]
async fn function(_: Moved, _: &Context) -> Result<(), HandlerError> {
    Ok(())
}

#[deprecated]
type Context = MessageContext;

#[allow(deprecated)]
mod ledger {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel)]
    #[sea_orm(table_name = "ledgers")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        #[deprecated]
        pub revision: i32,
    }

    #[derive(Clone, Copy, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}

#[deprecated]
const TABLES: TableNames = TableNames::new();

#[derive(Aggregate)]
#[aggregate(name = "tables", tables = TABLES, version = revision)]
struct Tables {
    #[aggregate(root)]
    root: ledger::ActiveModel,
    #[aggregate(events)]
    events: EventBuffer<ledger::Model>,
}

#[deprecated]
#[derive(Aggregate)]
#[aggregate(name = "whole")]
struct Whole {
    #[aggregate(root)]
    root: ledger::ActiveModel,
    #[aggregate(events)]
    events: EventBuffer<ledger::Model>,
}
