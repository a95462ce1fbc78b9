//! The world without events. Its only addition is the documented refusal to delete a missing row.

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
