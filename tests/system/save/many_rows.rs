use super::{
    bin::{ActiveModel, Column, Entity},
    create_wares, execute, ware,
};
use outbox_seaorm::{MessageId, WithEvents, without_events};
use outbox_tests::{
    database::{Backend, TestDatabase},
    for_each_database,
    statements::Statements,
    wait::until,
};
use sea_orm::{
    ConnectionTrait, DbBackend, EntityTrait, NotSet, QuerySelect, Set, Statement, TransactionTrait,
    sea_query::Expr,
};
use std::{collections::BTreeSet, ops::Range};

for_each_database! {
    the_plan_that_locks_rows_by_two_columns_does_not_grow on [postgres], // The others lock at most 500 rows per statement.
    upserts_in_several_calls_do_not_deadlock_behind_a_common_lock on [postgres, mysql], // SQLite has one writer.
    values_see_the_table_as_it_was_before_the_update,
    filters_see_the_table_as_it_was_before_the_write,
    too_many_rows_for_an_expression_that_can_read_their_table_are_refused,
    a_write_of_many_keys_locks_no_other_row on [mysql], // The others lock no row that they only scan.
    a_view_of_another_schema_counts_only_if_it_is_named on [postgres, mysql],
    many_rows_of_a_view_with_a_join_are_updated on [mysql], // The others can't update such a view.
    a_model_that_omits_an_updated_column_is_the_only_one_written_alone,
    upserts_of_differing_sizes_share_their_prepared_statements on [postgres],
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

/// Creates bins whose stock is their number plus ten.
async fn fill_bins(database: &TestDatabase, count: i32) {
    database.db.get_schema_builder().register(Entity).apply(&database.db).await.unwrap();
    let rows: Vec<_> =
        (0..count).map(|number| format!("({}, {number}, {})", number / 7, number + 10)).collect();
    execute(&database.db, &format!("INSERT INTO bins VALUES {}", rows.join(", "))).await;
}

/// MySQL reads the table that it changes only through a derived table.
const LEAST_STOCK: &str = "(SELECT least_stock FROM (SELECT MIN(stock) AS least_stock FROM bins) AS totals)";

async fn values_see_the_table_as_it_was_before_the_update(database: &TestDatabase) {
    fill_bins(database, 600).await;
    let mut minimums = vec![LEAST_STOCK];
    if database.backend != Backend::MySql {
        execute(&database.db, "CREATE VIEW stocks AS SELECT stock FROM bins").await;
        minimums.push("(SELECT MIN(stock) FROM stocks)");
    }
    if database.backend == Backend::Postgres {
        let function =
            "CREATE FUNCTION lowest() RETURNS int STABLE LANGUAGE sql AS 'SELECT MIN(stock) FROM bins'";
        execute(&database.db, function).await;
        minimums.push("lowest()");
    }
    for minimum in minimums {
        let update =
            Entity::update_with_events().col_expr(Column::Stock, Expr::cust(format!("stock - {minimum}")));
        assert_eq!(update.exec(&database.db).await.unwrap().len(), 600);
        assert_eq!(database.count("bins WHERE stock = number").await, 600, "{minimum}");
        execute(&database.db, "UPDATE bins SET stock = number + 10").await;
    }
}

async fn filters_see_the_table_as_it_was_before_the_write(database: &TestDatabase) {
    fill_bins(database, 600).await;
    let while_least_is = |stock: i32| Expr::cust(format!("{LEAST_STOCK} = {stock}"));
    let update = Entity::update_with_events().col_expr(Column::Stock, Expr::cust("stock + 1"));
    assert_eq!(update.filter(while_least_is(10)).exec(&database.db).await.unwrap().len(), 600);
    let delete = Entity::delete_with_events().filter(while_least_is(11));
    assert_eq!(delete.exec(&database.db).await.unwrap().len(), 600);
    assert_eq!((database.count("bins").await, database.count("outbox").await), (0, 600));
}

async fn too_many_rows_for_an_expression_that_can_read_their_table_are_refused(database: &TestDatabase) {
    // Each key has two values.
    fill_bins(database, 5_001).await;
    execute(&database.db, "CREATE TABLE deliveries (amount INT); INSERT INTO deliveries VALUES (1)").await;
    execute(&database.db, "CREATE VIEW totals AS SELECT MIN(stock) AS amount FROM bins").await;
    let mut refused = vec![(LEAST_STOCK, "its own table"), ("(SELECT amount FROM totals)", "totals")];
    let function = match database.backend {
        Backend::Postgres => Some("STABLE LANGUAGE sql AS 'SELECT MIN(stock) FROM bins'"),
        Backend::MySql => Some("READS SQL DATA RETURN (SELECT MIN(stock) FROM bins)"),
        Backend::Sqlite => None,
    };
    if let Some(function) = function {
        execute(&database.db, &format!("CREATE FUNCTION lowest() RETURNS int {function}")).await;
        refused.push(("LOWEST()", "lowest"));
    }
    let add = |amount: &str| {
        let update = Entity::update_with_events()
            .col_expr(Column::Stock, Expr::cust(format!("bins.stock + {amount}")));
        without_events(update.exec(&database.db))
    };
    for (amount, reason) in refused {
        let error = add(amount).await.map(drop).expect_err(amount).to_string();
        assert!(
            ["at most 5000 rows", "query first", reason].iter().all(|part| error.contains(part)),
            "{error}"
        );
    }
    assert_eq!(add("(SELECT MAX(amount) FROM deliveries)").await.unwrap().len(), 5_001);
    assert_eq!(database.count("bins WHERE stock = number + 11").await, 5_001);
}

async fn a_view_of_another_schema_counts_only_if_it_is_named(database: &TestDatabase) {
    let db = &database.db;
    fill_bins(database, 5_001).await;
    execute(db, "CREATE TABLE arrivals (amount INT); INSERT INTO arrivals VALUES (1)").await;
    // On MySQL, all tests share the names of schemas.
    let schema = format!("reports_{}", MessageId::new().as_uuid().simple());
    execute(db, &format!("CREATE SCHEMA {schema}; CREATE VIEW {schema}.arrivals AS SELECT 2 AS amount"))
        .await;
    let add_from = |table: &str| {
        let stock = Expr::cust(format!("stock + (SELECT amount FROM {table})"));
        without_events(Entity::update_with_events().col_expr(Column::Stock, stock).exec(db))
    };
    let (of_view, of_table) = (add_from(&format!("{schema}.arrivals")).await, add_from("arrivals").await);
    execute(db, &format!("DROP VIEW {schema}.arrivals; DROP SCHEMA {schema}")).await;
    assert!(of_view.map(drop).unwrap_err().to_string().contains("view or function arrivals"));
    assert_eq!(of_table.unwrap().len(), 5_001);
}

async fn many_rows_of_a_view_with_a_join_are_updated(database: &TestDatabase) {
    fill_bins(database, 600).await;
    let view = "RENAME TABLE bins TO all_bins; CREATE TABLE aisles (id INT PRIMARY KEY);
        INSERT INTO aisles SELECT DISTINCT aisle FROM all_bins;
        CREATE VIEW bins AS SELECT aisle, number, stock FROM all_bins JOIN aisles ON id = aisle";
    execute(&database.db, view).await;
    let update = Entity::update_with_events().col_expr(Column::Stock, Expr::cust("stock + (NOW() > 0)"));
    assert_eq!(update.exec(&database.db).await.unwrap().len(), 600);
    assert_eq!(database.count("all_bins WHERE stock = number + 11").await, 600);
}

/// For so many keys, the server would rather scan the table.
async fn a_write_of_many_keys_locks_no_other_row(database: &TestDatabase) {
    let db = &database.db;
    fill_bins(database, 6_000).await;
    execute(db, "ANALYZE TABLE bins").await;
    let other = db.begin().await.unwrap();
    execute(&other, "UPDATE bins SET stock = 0 WHERE aisle = 850 AND number = 5950").await;
    let first_aisles = || Expr::cust("aisle < 700 AND NOW() > 0");
    let tx = db.begin().await.unwrap();
    execute(&tx, "SET innodb_lock_wait_timeout = 1").await;
    let update = Entity::update_with_events().col_expr(Column::Stock, 1.into()).filter(first_aisles());
    assert_eq!(without_events(update.exec(&tx)).await.unwrap().len(), 4_900);
    execute(&tx, "SET innodb_lock_wait_timeout = DEFAULT").await;
}

async fn a_model_that_omits_an_updated_column_is_the_only_one_written_alone(database: &TestDatabase) {
    create_wares(database, "tenant INT DEFAULT 7, UNIQUE (sku)").await;
    let mut db = database.connect().await;
    let statements = Statements::listen(&mut db);
    for omitted in [None, Some(50)] {
        let models = (0..100).map(|number| ware::ActiveModel {
            tenant: if omitted == Some(number) { NotSet } else { Set(Some(1)) },
            ..ware(&number.to_string(), number)
        });
        let upsert =
            ware::Entity::insert_with_events(models).on_conflict([ware::Column::Sku], [ware::Column::Tenant]);
        upsert.exec(&db).await.unwrap();
        let count = statements.take().len();
        assert!(count <= 20, "{count} statements");
    }
    assert_eq!(database.count("wares WHERE tenant = 1").await, 99);
    assert_eq!(database.count("wares WHERE tenant = 7 AND price = 50").await, 1);
    db.close().await.unwrap();
}

/// A connection caches 100 prepared statements, and one for hundreds of rows costs its session some megabytes.
async fn upserts_of_differing_sizes_share_their_prepared_statements(database: &TestDatabase) {
    fill_bins(database, 64).await;
    let mut db = database.connect().await;
    let statements = Statements::listen(&mut db);
    for size in 33..=64 {
        upsert(&db, 0..size, size).await;
        assert_eq!(
            database.count(&format!("bins WHERE stock = {size} AND number < {size}")).await,
            i64::from(size)
        );
    }
    let texts = BTreeSet::from_iter(statements.take());
    assert!(texts.len() < 10, "{} different statements", texts.len());
    db.close().await.unwrap();
}
