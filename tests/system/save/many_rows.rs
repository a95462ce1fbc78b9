use super::{
    bin::{ActiveModel, Column, Entity},
    create_wares, execute, ware,
};
use outbox_seaorm::WithEvents;
use outbox_tests::{database::TestDatabase, for_each_database, statements::Statements, wait::until};
use sea_orm::{ConnectionTrait, DbBackend, EntityTrait, QuerySelect, Set, Statement, TransactionTrait};
use std::ops::Range;

for_each_database! {
    the_plan_that_locks_rows_by_two_columns_does_not_grow on [postgres], // The others lock at most 500 rows per statement.
    upserts_in_several_calls_do_not_deadlock_behind_a_common_lock on [postgres, mysql], // SQLite has one writer.
}

async fn upsert(db: &impl outbox_seaorm::OutboxConnection, numbers: Range<i32>, stock: i32) {
    let bins =
        numbers.map(|number| ActiveModel { aisle: Set(number / 7), number: Set(number), stock: Set(stock) });
    let insert = Entity::insert_with_events(bins);
    insert.on_conflict([Column::Aisle, Column::Number], [Column::Stock]).exec(db).await.unwrap();
}

/// JIT compiles each expression of a costly plan, which takes seconds for thousands of keys.
async fn the_plan_that_locks_rows_by_two_columns_does_not_grow(database: &TestDatabase) {
    let mut db = database.connect().await;
    db.get_schema_builder().register(Entity).apply(&db).await.unwrap();
    execute(&db, "INSERT INTO bins SELECT n / 7, n, 0 FROM generate_series(0, 99) AS n").await;
    let statements = Statements::listen(&mut db);
    upsert(&db, 0..50, 1).await;
    let lock = statements.take_filled().into_iter().find(|sql| sql.ends_with("FOR NO KEY UPDATE")).unwrap();
    let plan = db.query_all_raw(Statement::from_string(DbBackend::Postgres, format!("EXPLAIN {lock}"))).await;
    let plan: String = plan.unwrap().iter().map(|line| line.try_get_by_index::<String>(0).unwrap()).collect();
    assert!(plan.matches("aisle").count() < 5, "{plan}");
    assert_eq!(database.count("bins WHERE stock = 1").await, 50);
    db.close().await.unwrap();
}

/// The form that `docs/upserts.md` recommends, first for new rows and then for existing ones.
async fn upserts_in_several_calls_do_not_deadlock_behind_a_common_lock(database: &TestDatabase) {
    let db = &database.db;
    db.get_schema_builder().register(Entity).apply(db).await.unwrap();
    create_wares(database, "tenant INT").await;
    ware("a", 1).insert(db).await.unwrap();
    let begin = async || {
        let tx = db.begin().await.unwrap();
        ware::Entity::find_by_id(1).lock_exclusive().one(&tx).await.unwrap();
        tx
    };
    for stock in [1, 2] {
        let first = begin().await;
        upsert(&first, 0..10, 0).await;
        let in_parts = async {
            until("the other transaction waits", async || database.waiting_sessions().await > 0).await;
            upsert(&first, 10..40, 0).await;
            first.commit().await.unwrap();
        };
        let in_one_call = async {
            let second = begin().await;
            upsert(&second, 0..40, stock).await;
            second.commit().await.unwrap();
        };
        tokio::join!(Box::pin(in_parts), Box::pin(in_one_call));
        assert_eq!(database.count(&format!("bins WHERE stock = {stock}")).await, 40);
    }
}
