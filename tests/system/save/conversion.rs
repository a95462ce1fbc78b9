use super::{
    bin, create_wares, take_events, ware,
    ware::{ActiveModel, Column, Entity, Model},
};
use outbox_seaorm::prelude::*;
use outbox_tests::{database::TestDatabase, for_each_database};
use sea_orm::{
    DatabaseExecutor, DeleteResult, IntoActiveModel, QuerySelect, TransactionTrait,
    entity::prelude::*,
    sea_query::{LockBehavior, LockType, OnConflict},
};

for_each_database! {
    a_delete_by_a_composite_key_returns_its_row_or_none,
    an_optional_filter_applies_only_with_a_value on [sqlite],
    each_write_without_events_changes_its_rows_and_stores_no_event on [sqlite],
    doing_nothing_returns_only_the_inserted_rows,
    doing_nothing_locks_no_existing_row on [postgres], // MySQL locks it, also for SeaORM.
}

#[allow(unreachable_pub)]
mod plain {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "plain")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
    }

    #[derive(Clone, Copy, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}

/// Compiles both calls of each row in a generic function, and ours also on a borrowed connection. Their futures must be
/// `Send`. Returns their texts.
macro_rules! compiled {
    ($arguments:tt $($theirs:expr => $ours:expr => $output:ty;)*) => {
        [$({
            {
                // The left column is written for an entity without `#[on_save]`, which would refuse it.
                #[allow(unused_imports)]
                use plain::{ActiveModel, Column, Entity, Model};
                compiled!(@function theirs, $arguments, impl OutboxConnection, $theirs, impl Sized);
            }
            compiled!(@function ours, $arguments, impl OutboxConnection, $ours, $output);
            compiled!(@function borrowed, $arguments, DatabaseExecutor<'_>, $ours, $output);
            concat!("`", stringify!($theirs), "``", stringify!($ours), "`")
        }),*]
    };
    (@function $name:ident, ($db:ident, $($rest:tt)*), $connection:ty, $call:expr, $output:ty) => {
        #[allow(unused, clippy::too_many_arguments, clippy::needless_pass_by_value, clippy::manual_async_fn)]
        fn $name($db: &$connection, $($rest)*) -> impl Future<Output = Result<$output, DbErr>> + Send {
            async move { $call.await }
        }
    };
}

#[test]
fn both_columns_of_the_manuals_table_compile() {
    let compiled = compiled! {
        (db, active: ActiveModel, model: Model, models: Vec<ActiveModel>, key: i32, condition: Expr,
            clause: OnConflict, columns: [Column; 1])
        active.insert(db) => active.insert(db) => Model;
        active.update(db) => active.update(db) => Model;
        model.delete(db) => model.delete(db) => DeleteResult;
        Entity::insert(active).exec(db) => active.insert(db) => Model;
        Entity::update(active).exec(db) => active.update(db) => Model;
        Entity::delete(active).exec(db) => active.delete(db) => DeleteResult;
        Entity::delete_by_id(key).exec(db) => Entity::delete_by_id_with_events(key).exec(db) => Vec<Model>;
        Entity::delete_many().filter(condition).exec(db)
            => Entity::delete_with_events().filter(condition).exec(db) => Vec<Model>;
        Entity::update_many().set(active).filter(condition).exec(db)
            => Entity::update_with_events().set(active).filter(condition).exec(db) => Vec<Model>;
        Entity::insert_many(models).exec(db) => Entity::insert_with_events(models).exec(db) => Vec<Model>;
        Entity::insert_many(models).on_conflict(clause).exec(db)
            => Entity::insert_with_events(models).on_conflict_with(clause).exec(db) => Vec<Model>;
        Entity::insert(active).on_conflict_do_nothing_on(columns).exec(db)
            => Entity::insert_with_events([active]).on_conflict_do_nothing_on(columns).exec(db) => Vec<Model>;
    };
    let page = include_str!("../../../docs/existing-service.md");
    let rows = page.lines().filter(|line| line.starts_with("| `"));
    let documented: Vec<_> =
        rows.map(|row| row.split('|').take(3).map(str::trim).collect::<String>()).collect();
    assert_eq!(documented, compiled.map(|row| row.replace(char::is_whitespace, "")));
}

async fn each_write_without_events_changes_its_rows_and_stores_no_event(database: &TestDatabase) {
    let db = &database.db;
    db.get_schema_builder().register(bin::Entity).apply(db).await.unwrap();
    let bin = |aisle, stock| bin::Model { aisle, number: 1, stock };
    let active = |aisle, stock| bin(aisle, stock).into_active_model().reset_all();
    let silent = bin::Entity::without_events();
    silent.insert(active(1, 0)).exec(db).await.unwrap();
    silent.insert_many([2, 3, 4, 5].map(|aisle| active(aisle, 0))).exec(db).await.unwrap();
    silent.update_many().col_expr(bin::Column::Stock, Expr::value(7)).exec(db).await.unwrap();
    silent.update(active(1, 8)).exec(db).await.unwrap();
    silent.delete(active(3, 0)).exec(db).await.unwrap();
    silent.delete_by_id((4, 1)).exec(db).await.unwrap();
    silent.delete_many().filter(bin::Column::Aisle.eq(5)).exec(db).await.unwrap();
    assert_eq!(bin::Entity::find().all(db).await.unwrap(), [bin(1, 8), bin(2, 7)]);
    assert_eq!(take_events(database).await, [""; 0]);
}

async fn a_delete_by_a_composite_key_returns_its_row_or_none(database: &TestDatabase) {
    let db = &database.db;
    db.get_schema_builder().register(bin::Entity).apply(db).await.unwrap();
    let bins = [(1, 2), (2, 1), (1, 1), (2, 2)].map(|(aisle, number)| bin::Model { aisle, number, stock: 0 });
    let insert = || bin::Entity::insert_with_events(bins.clone().map(IntoActiveModel::into_active_model));
    insert().exec(db).await.unwrap();
    for expected in [&bins[..1], &[]] {
        assert_eq!(bin::Entity::delete_by_id_with_events((1, 2)).exec(db).await.unwrap(), expected);
    }
    assert_eq!(take_events(database).await, ["-1/2"]);
    assert_eq!(insert().on_conflict_do_nothing().exec(db).await.unwrap(), bins[..1]);
}

async fn add_missing(db: &impl OutboxConnection, wares: &[(&str, i32)]) -> Vec<i32> {
    let insert = Entity::insert_with_events(wares.iter().map(|(sku, price)| ware(sku, *price)));
    let rows = insert.on_conflict_do_nothing_on([Column::Sku]).exec(db).await.unwrap();
    rows.iter().map(|row| row.price).collect()
}

async fn doing_nothing_returns_only_the_inserted_rows(database: &TestDatabase) {
    let db = &database.db;
    create_wares(database, "tenant INT, UNIQUE (sku)").await;
    assert_eq!(add_missing(db, &[]).await, [0; 0]);
    assert_eq!(add_missing(db, &[("a", 1)]).await, [1]);
    assert_eq!(add_missing(db, &[("a", 2)]).await, [0; 0]);
    assert_eq!(add_missing(db, &[("b", 3), ("a", 4), ("c", 5), ("b", 6)]).await, [3, 5]);
    assert_eq!(take_events(database).await, ["+1", "+3", "+5"]);
}

async fn doing_nothing_locks_no_existing_row(database: &TestDatabase) {
    create_wares(database, "tenant INT, UNIQUE (sku)").await;
    let wares = [("a", 1), ("b", 2)];
    add_missing(&database.db, &wares).await;
    let tx = database.db.begin().await.unwrap();
    add_missing(&tx, &wares[..1]).await;
    add_missing(&tx, &wares).await;
    let unlocked = Entity::find().lock_with_behavior(LockType::Update, LockBehavior::SkipLocked);
    assert_eq!(unlocked.all(&database.db).await.unwrap().len(), 2);
    tx.commit().await.unwrap();
}

async fn an_optional_filter_applies_only_with_a_value(database: &TestDatabase) {
    let db = &database.db;
    create_wares(database, "tenant INT, UNIQUE (sku)").await;
    add_missing(db, &[("a", 1), ("b", 2), ("c", 3)]).await;
    for (sku, rows) in [(Some("a"), 1), (None, 2)] {
        let update = Entity::update_with_events().col_expr(Column::Price, Expr::value(9));
        let update = update.apply_if(sku, |update, sku| update.filter(Column::Sku.eq(sku)));
        let delete =
            Entity::delete_with_events().apply_if(sku, |delete, sku| delete.filter(Column::Sku.eq(sku)));
        assert_eq!([update.exec(db).await.unwrap().len(), delete.exec(db).await.unwrap().len()], [rows; 2]);
    }
}
