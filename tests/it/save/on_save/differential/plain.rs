//! The world without events. Its only addition is the documented refusal to delete a missing row.

use super::{
    bulk::{Action, Bulk, Index, clause},
    describe,
};
use entities::product::{ActiveModel, Column, Entity, Model, new};
use sea_orm::{
    DbBackend, ExprTrait, QuerySelect, TransactionSession, TransactionTrait, UpdateMany, entity::prelude::*,
};

macro_rules! behavior {
    ($name:literal, $($hooks:tt)*) => {
        #[async_trait::async_trait]
        impl ActiveModelBehavior for ActiveModel {
            $($hooks)*

            async fn before_delete<C: ConnectionTrait>(self, db: &C) -> Result<Self, DbErr> {
                use sea_orm::{QuerySelect, sea_query::FromValueTuple};
                type Key = <PrimaryKey as PrimaryKeyTrait>::ValueType;
                let key = Key::from_value_tuple(self.get_primary_key_value().unwrap());
                let row = Entity::find_by_id(key).lock_exclusive().one(db).await?;
                row.map(|_| self).ok_or(DbErr::RecordNotUpdated)
            }
        }
    };
}

#[path = "calls.rs"]
pub(super) mod calls;
#[path = "entities.rs"]
mod entities;

async fn write_many<C: ConnectionTrait + TransactionTrait>(db: &C, bulk: &Bulk) -> Result<String, DbErr> {
    let written = match bulk {
        Bulk::ByColumns(products, index, update) => {
            let tx = db.begin().await?;
            let mut rows = String::new();
            for product in products {
                match upsert(&tx, new(product), *index, update).await {
                    Ok(row) => rows.push_str(&describe(&row)),
                    Err(error) => {
                        // After a conflict, MariaDB has already rolled back.
                        drop(tx.rollback().await);
                        return Err(error);
                    }
                }
            }
            return tx.commit().await.map(|()| rows);
        }
        Bulk::Insert(products) => {
            Entity::insert_many(products.iter().map(new)).exec_without_returning(db).await.map(drop)
        }
        Bulk::Upsert(products, index, action) => {
            let insert = Entity::insert_many(products.iter().map(new));
            insert
                .on_conflict(clause(db.get_database_backend(), *index, *action))
                .exec_without_returning(db)
                .await
                .map(drop)
        }
        Bulk::SoftDelete(shop) => {
            let update = Entity::update_many().col_expr(Column::IsDeleted, true.into());
            update.filter(Column::Shop.eq(*shop)).exec(db).await.map(drop)
        }
        Bulk::Delete(shop) => Entity::delete_many().filter(Column::Shop.eq(*shop)).exec(db).await.map(drop),
    };
    written.map(|()| String::new())
}

/// What the manual promises of `on_conflict`: the row with the model's values is updated, or else the model is inserted.
/// SeaORM's upsert does that on PostgreSQL and SQLite.
async fn upsert(
    tx: &impl ConnectionTrait,
    model: ActiveModel,
    index: Index,
    update: &[&str],
) -> Result<Model, DbErr> {
    let value = |name: &str| {
        let column: Column = name.parse().unwrap();
        (column, model.get(column).into_value().unwrap())
    };
    let mut same = Entity::find();
    for (column, value) in index.columns().iter().map(|name| value(name)) {
        same = same.filter(Expr::col(column).eq(value));
    }
    if matches!(index, Index::Partial) {
        same = same.filter(Column::IsDeleted.eq(false)).filter(Expr::val(!*model.is_deleted.as_ref()));
    }
    if tx.get_database_backend() != DbBackend::MySql {
        let mut clause = clause(tx.get_database_backend(), index, Action::Nothing);
        if update.is_empty() {
            let insert = Entity::insert_many([model.clone()]).on_conflict(clause);
            let inserted = insert.exec_with_returning(tx).await?.pop();
            return Ok(inserted.or(same.one(tx).await?).unwrap());
        }
        clause.update_columns(update.iter().map(|name| value(name).0));
        return Entity::insert(model.clone()).on_conflict(clause).exec_with_returning(tx).await;
    }
    let id = if let Some(row) = same.lock_exclusive().one(tx).await? {
        let set = |all: UpdateMany<Entity>, (column, value)| all.col_expr(column, Expr::Value(value));
        let all = update.iter().map(|name| value(name)).fold(Entity::update_many(), set);
        all.filter(Column::Id.eq(row.id)).exec(tx).await?;
        row.id
    } else {
        Entity::insert(model.clone()).exec_without_returning(tx).await?;
        model.id.unwrap()
    };
    Ok(Entity::find_by_id(id).lock_exclusive().one(tx).await?.unwrap())
}
