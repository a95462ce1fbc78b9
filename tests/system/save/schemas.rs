use super::{
    create_wares, execute, take_events, ware,
    ware::{ActiveModel, Column, Entity},
};
use outbox_seaorm::{SaveError, WithEvents};
use outbox_tests::{
    database::{Backend, TestDatabase, connect},
    for_each_database,
};
use sea_orm::{ActiveModelTrait, Set, TransactionTrait};

for_each_database! {
    a_row_that_a_trigger_keeps_has_no_event on [sqlite, postgres], // MySQL's triggers can only fail a delete.
    the_first_field_can_be_a_generated_column,
    the_key_of_the_entity_can_be_a_generated_column on [sqlite],
    a_save_can_be_repeated_after_a_migration_has_changed_a_column on [postgres], // The others prepare it again.
}

fn with_id(id: i32) -> ActiveModel {
    ActiveModel { id: Set(id), ..Default::default() }
}

async fn a_row_that_a_trigger_keeps_has_no_event(database: &TestDatabase) {
    create_wares(database, "tenant INT").await;
    database.keep_rows("wares", "OLD.price = 1").await;
    let tx = database.db.begin().await.unwrap();
    for (price, deleted) in [(1, 0), (2, 1)] {
        let id = ware("a", price).insert(&tx).await.unwrap().id;
        assert_eq!(ActiveModelTrait::delete(with_id(id), &tx).await.unwrap().rows_affected, deleted);
    }
    assert_eq!(with_id(1).delete(&tx).await.unwrap().rows_affected, 0);
    assert_eq!(Entity::delete_with_events().exec(&tx).await.unwrap(), []);
    tx.commit().await.unwrap();
    assert_eq!(take_events(database).await, ["+1", "+2", "-2"]);
}

async fn assert_writes_work(database: &TestDatabase, generated: Column) {
    let db = &database.db;
    let row = ware("a", 1).insert(db).await.unwrap();
    let existing = Entity::insert_with_events([ware("b", 9)]).on_conflict([generated], []);
    assert_eq!(existing.exec(db).await.unwrap(), [row]);
    ActiveModel { price: Set(2), ..with_id(1) }.update(db).await.unwrap();
    Entity::update_with_events().col_expr(Column::Price, 3.into()).exec(db).await.unwrap();
    with_id(1).delete(db).await.unwrap();
    assert_eq!(take_events(database).await, ["+1", "1>2", "2>3", "-3"]);
}

async fn the_first_field_can_be_a_generated_column(database: &TestDatabase) {
    create_wares(database, "tenant INT GENERATED ALWAYS AS (length(sku)) STORED UNIQUE").await;
    // On MySQL, an index on a generated column is named by the columns of its formula.
    let is_mysql = database.backend == Backend::MySql;
    assert_writes_work(database, if is_mysql { Column::Sku } else { Column::Tenant }).await;
}

async fn the_key_of_the_entity_can_be_a_generated_column(database: &TestDatabase) {
    let columns = "tenant INT AS (1), id INT AS (length(sku)) UNIQUE, sku TEXT, name TEXT, price INT";
    execute(&database.db, &format!("CREATE TABLE wares ({columns})")).await;
    assert_writes_work(database, Column::Id).await;
}

async fn a_save_can_be_repeated_after_a_migration_has_changed_a_column(database: &TestDatabase) {
    create_wares(database, "tenant INT").await;
    let db = connect(&database.url, 1).await;
    let insert = async |price| ware("a", price).insert(&db).await.map_err(SaveError::from);
    insert(1).await.unwrap();
    execute(&database.db, "ALTER TABLE wares ALTER name TYPE VARCHAR(40)").await;
    let error = insert(2).await.unwrap_err();
    assert!(error.is_transient() && !error.is_unknown(), "{error}");
    insert(2).await.unwrap();
    assert_eq!(take_events(database).await, ["+1", "+2"]);

    // The same code means any feature that the server lacks.
    let trigger =
        "CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE feature_not_supported; END';
        CREATE TRIGGER fail BEFORE INSERT ON wares FOR EACH ROW EXECUTE FUNCTION fail()";
    execute(&database.db, trigger).await;
    assert!(!insert(3).await.unwrap_err().is_transient());
    db.close().await.unwrap();
}
