use super::bank::options;
use outbox_seaorm::{Backfill, EventBuffer, OutboxEntity, backfill::BackfillRun};
use sea_orm::{DatabaseConnection, EntityTrait, ModelTrait};

/// Declares an entity with these key columns and these other columns.
macro_rules! entity {
    ($module:ident, $table:literal, [$($key:ident: $key_type:ty),+], $($column:ident: $type:ty),+) => {
        mod $module {
            use sea_orm::entity::prelude::*;

            #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
            #[sea_orm(table_name = $table)]
            pub(super) struct Model {
                $(#[sea_orm(primary_key, auto_increment = false)] pub $key: $key_type,)+
                $(pub $column: $type,)+
            }

            #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
            pub(super) enum Relation {}

            impl ActiveModelBehavior for ActiveModel {}
        }

        impl outbox_seaorm::OutboxEntity for $module::Entity {
            const NAME: &str = $table;
        }
    };
}
pub(super) use entity;

/// Declares a backfill with the name of the bank's.
pub(super) fn declare<M, E>(raise: impl Fn(&M, &mut EventBuffer<M>) + Send + Sync + 'static) -> Backfill
where
    M: ModelTrait<Entity = E>,
    E: OutboxEntity + EntityTrait<Model = M>,
{
    Backfill::new(super::bank::NAME, raise).deliver_to_all()
}

/// Continues the run of a backfill that raises nothing, as far as it gets. Returns the run and the warnings.
pub(super) async fn resume(db: &DatabaseConnection, backfill: &Backfill) -> (BackfillRun, String) {
    let drained = options().backfill(backfill.clone()).test_relay(db).await.unwrap().drain().await;
    (backfill.latest_run(db).await.unwrap().unwrap(), drained.warnings.join("\n"))
}

/// As [`resume`], with a new run.
pub(super) async fn walk(db: &DatabaseConnection, backfill: &Backfill) -> (BackfillRun, String) {
    backfill.start(db).await.unwrap();
    resume(db, backfill).await
}
