//! `#[on_save]` on the tables of an application that already exists.

/// Upserts on partial indexes, on several indexes, and without one.
mod conflicts;

/// The calls that replace those of SeaORM.
mod conversion;

/// Writes of more rows than usually share a statement, and the order of their locks.
mod many_rows;

/// Random bulk writes and upserts, compared with those of SeaORM.
mod random;

/// Triggers that keep rows, generated columns, and migrations of a running service.
mod schemas;

/// Upserts on an index with a column that the database sets.
mod tenants;

use outbox_seaorm::prelude::*;
use outbox_tests::{
    database::{Backend, TestDatabase},
    subject::{Sql, Subject},
};
use sea_orm::{ConnectionTrait, Set};

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "stock.ware-changed", version = 1)]
struct WareChanged(String);

pub(crate) mod ware {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "wares")]
    pub(crate) struct Model {
        pub tenant: Option<i32>,
        #[sea_orm(primary_key)]
        pub id: i32,
        pub sku: String,
        pub name: String,
        pub price: i32,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub(crate) enum Relation {}
}

#[on_save(entity = ware, name = "ware")]
fn ware_events(change: Change<'_, ware::Model>, events: &mut EventBuffer<ware::Model>) {
    events.raise(WareChanged(match change {
        Change::Inserted(new) => format!("+{}", new.price),
        Change::Updated { before, after } => format!("{}>{}", before.price, after.price),
        Change::Deleted(old) => format!("-{}", old.price),
    }));
}

mod bin {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "bins")]
    pub(super) struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub aisle: i32,
        #[sea_orm(primary_key, auto_increment = false)]
        pub number: i32,
        pub stock: i32,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub(super) enum Relation {}
}

#[on_save(entity = bin, name = "bin")]
fn bin_events(change: Change<'_, bin::Model>, events: &mut EventBuffer<bin::Model>) {
    if let Change::Deleted(bin) = change {
        events.raise(WareChanged(format!("-{}/{}", bin.aisle, bin.number)));
    }
}

fn ware(sku: &str, price: i32) -> ware::ActiveModel {
    ware::ActiveModel { sku: Set(sku.into()), name: Set(sku.into()), price: Set(price), ..Default::default() }
}

async fn execute(db: &impl ConnectionTrait, sql: &str) {
    db.execute_unprepared(sql).await.unwrap_or_else(|error| panic!("{sql}: {error}"));
}

/// Creates the table `wares`. `rest` defines the column `tenant`, and further columns and constraints.
async fn create_wares(database: &TestDatabase, rest: &str) {
    let id = match database.backend {
        Backend::Postgres => "SERIAL",
        Backend::MySql => "INT AUTO_INCREMENT",
        Backend::Sqlite => "INTEGER",
    };
    let columns = "sku VARCHAR(20) NOT NULL, name VARCHAR(20) NOT NULL, price INT NOT NULL";
    execute(
        &database.db,
        &format!("DROP TABLE IF EXISTS wares; CREATE TABLE wares (id {id} PRIMARY KEY, {columns}, {rest})"),
    )
    .await;
}

/// Returns the payloads of the stored events, and deletes the events.
async fn take_events(database: &TestDatabase) -> Vec<String> {
    let rows = Sql::new(database).rows().await;
    execute(&database.db, "DELETE FROM outbox").await;
    rows.iter().map(|row| row.envelope.payload.trim_matches('"').to_owned()).collect()
}
