use outbox_core::{HandlerError, Relay, Router};
use outbox_seaorm::{SeaOrmStore, TableNames, entity};
use outbox_tests::{
    database::TestDatabase,
    entities::Order,
    events::{CustomerMoved, OrderPlaced},
    for_each_database,
};
use sea_orm::{
    ActiveModelTrait, ColumnTrait, EntityTrait, IntoActiveModel, ModelTrait, PaginatorTrait, QueryFilter,
    Set, TransactionTrait,
};
use serde_json::json;

for_each_database! {
    the_entity_reads_every_column,
    the_entity_finds_tables_with_a_prefix,
    the_entity_does_not_write,
}

async fn the_entity_reads_every_column(database: &TestDatabase) {
    let db = &database.db;
    Order::place("A-1").save(db).await.unwrap();
    let fail = |_: OrderPlaced| async { Err::<(), _>(HandlerError::terminal("no stock")) };
    let router = Router::builder().on("tests.fail", fail).build().unwrap();
    Relay::new(SeaOrmStore::new(db.clone()), router).pass().await.unwrap();

    let dead = entity::Entity::find().filter(entity::Column::Status.eq("dead"));
    let row = dead.one(db).await.unwrap().unwrap();
    assert_eq!((row.event_type.as_str(), row.event_version), ("orders.order-placed", 1));
    assert_eq!((row.aggregate_type.as_deref(), row.aggregate_id.as_deref()), (Some("order"), Some("1")));
    assert_eq!(row.payload, json!({ "order_id": 1, "total_cents": 100 }));
    assert!(row.headers.is_object());
    assert_eq!((row.attempts, row.replay, row.resolved_at), (1, 0, None));
    assert_eq!(row.error_class.as_deref(), Some("terminal"));
    assert!(row.last_error.unwrap().contains("no stock"));
    assert!(row.finished_at.unwrap() >= row.created_at);

    let later = entity::Column::CreatedAt.gt(row.created_at + chrono::TimeDelta::hours(1));
    assert_eq!(entity::Entity::find().filter(later).count(db).await.unwrap(), 0);
}

async fn the_entity_finds_tables_with_a_prefix(database: &TestDatabase) {
    const SHOP: TableNames = TableNames::new().prefix("shop_");
    SHOP.migrate(&database.db).await.unwrap();
    let tx = database.db.begin().await.unwrap();
    SHOP.outbox().append(&tx, CustomerMoved { customer_id: 7 }).await.unwrap();
    tx.commit().await.unwrap();
    let moved = entity::find_for(SHOP).filter(entity::Column::EventType.eq("orders.customer-moved"));
    assert_eq!(moved.clone().count(&database.db).await.unwrap(), 1);
    assert_eq!(moved.one(&database.db).await.unwrap().unwrap().payload, json!({ "customer_id": 7 }));
    assert_eq!(entity::Entity::find().count(&database.db).await.unwrap(), 0);
}

async fn the_entity_does_not_write(database: &TestDatabase) {
    let db = &database.db;
    let tx = db.begin().await.unwrap();
    outbox_seaorm::append(&tx, CustomerMoved { customer_id: 7 }).await.unwrap();
    tx.commit().await.unwrap();
    let row = entity::Entity::find().one(db).await.unwrap().unwrap();
    let mut changed = row.clone().into_active_model();
    changed.status = Set("dispatched".to_owned());
    for refused in [changed.update(db).await.map(drop), row.clone().delete(db).await.map(drop)] {
        let error = refused.unwrap_err().to_string();
        assert!(error.contains("read-only"), "{error}");
    }
    assert_eq!(entity::Entity::find().all(db).await.unwrap(), [row]);
}
