//! The world with `#[on_save]`.
#![allow(clippy::duplicate_mod)]

use super::{
    RowChanged,
    bulk::{Bulk, clause},
    describe,
};
use entities::product::{Column, Entity, new};
use outbox_seaorm::{Change, EventBuffer, WithEvents};
use sea_orm::{ColumnTrait, DbErr};

macro_rules! behavior {
    ($name:literal, $($hooks:tt)*) => {
        impl outbox_seaorm::OutboxEntity for Entity {
            const NAME: &str = $name;
        }

        #[outbox_seaorm::on_save(super::super::raise)]
        impl ActiveModelBehavior for ActiveModel {
            $($hooks)*
        }
    };
}

#[path = "calls.rs"]
pub(super) mod calls;
#[path = "entities.rs"]
mod entities;

fn raise<M: sea_orm::ModelTrait>(change: Change<'_, M>, events: &mut EventBuffer<M>) {
    let (before, after) = match change {
        Change::Inserted(after) => (None, Some(after)),
        Change::Updated { before, after } => (Some(before), Some(after)),
        Change::Deleted(before) => (Some(before), None),
    };
    events.raise(RowChanged { before: before.map(describe), after: after.map(describe) });
}

async fn write_many(db: &impl outbox_seaorm::OutboxConnection, bulk: &Bulk) -> Result<String, DbErr> {
    let rows = match bulk {
        Bulk::Insert(products) => Entity::insert_with_events(products.iter().map(new)).exec(db).await,
        Bulk::Upsert(products, index, action) => {
            let insert = Entity::insert_with_events(products.iter().map(new));
            insert.on_conflict_with(clause(db.get_database_backend(), *index, *action)).exec(db).await
        }
        Bulk::ByColumns(products, index, update) => {
            let columns =
                |names: &[&str]| names.iter().map(|name| name.parse::<Column>().unwrap()).collect::<Vec<_>>();
            let insert = Entity::insert_with_events(products.iter().map(new));
            let rows = insert.on_conflict(columns(index.columns()), columns(update)).exec(db).await?;
            return Ok(rows.iter().map(describe).collect());
        }
        Bulk::SoftDelete(shop) => {
            let update = Entity::update_with_events().col_expr(Column::IsDeleted, true.into());
            update.filter(Column::Shop.eq(*shop)).exec(db).await
        }
        Bulk::Delete(shop) => Entity::delete_with_events().filter(Column::Shop.eq(*shop)).exec(db).await,
    };
    rows.map(|_| String::new())
}
