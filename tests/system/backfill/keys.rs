use super::bank::options;
use outbox_seaorm::{Backfill, OutboxEntity};
use outbox_tests::{
    database::{Backend, TestDatabase, connect},
    for_each_database,
    statements::{Statements, rows_read},
};
use sea_orm::{ConnectionTrait, DatabaseConnection, EntityTrait, IntoActiveModel, ModelTrait, Statement};
use serde_json::Value;
use std::sync::{Arc, Mutex};

for_each_database! {
    each_kind_of_key_is_read_completely,
    the_last_page_reads_no_more_than_the_first,
}

macro_rules! entity {
    ($module:ident, $table:literal, $($column:ident: $type:ty),+) => {
        mod $module {
            use sea_orm::entity::prelude::*;

            #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
            #[sea_orm(table_name = $table)]
            pub(super) struct Model {
                $(#[sea_orm(primary_key, auto_increment = false)] pub $column: $type,)+
            }

            #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
            pub(super) enum Relation {}

            impl ActiveModelBehavior for ActiveModel {}
        }

        impl OutboxEntity for $module::Entity {
            const NAME: &str = $table;
        }
    };
}

type Id = uuid::Uuid;

entity!(word, "key_words", word: String);
entity!(code, "key_codes", code: String);
entity!(number, "key_numbers", id: i64);
entity!(seat, "key_seats", number: i32, hall: String);

mod file {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "key_files")]
    pub(super) struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub owner: Uuid,
        #[sea_orm(primary_key, auto_increment = false)]
        pub hash: Vec<u8>,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub(super) enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}

impl OutboxEntity for file::Entity {
    const NAME: &str = "key_files";
}

/// Creates and fills a table, runs a backfill that raises nothing, and checks that it has read each row once.
async fn read_all<M, E>(db: &DatabaseConnection, columns: &str, rows: impl Iterator<Item = M>)
where
    M: ModelTrait<Entity = E> + IntoActiveModel<E::ActiveModel>,
    E: OutboxEntity + EntityTrait<Model = M>,
{
    db.execute_unprepared(&format!("CREATE TABLE {} ({columns})", E::NAME)).await.unwrap();
    let rows: Vec<_> = rows.map(IntoActiveModel::into_active_model).collect();
    let expected = rows.len();
    E::insert_many(rows).exec_without_returning(db).await.unwrap();

    let seen = Arc::new(Mutex::new(Vec::new()));
    let sink = seen.clone();
    let backfill = Backfill::new(E::NAME, move |row: &M, _| sink.lock().unwrap().push(format!("{row:?}")))
        .deliver_to_all();
    backfill.start(db).await.unwrap();
    options().backfill(backfill).test_relay(db).await.unwrap().drain().await.assert_no_warnings();
    let seen = seen.lock().unwrap();
    let distinct = seen.iter().collect::<std::collections::BTreeSet<_>>().len();
    assert_eq!((seen.len(), distinct), (expected, expected), "{}", E::NAME);
}

async fn each_kind_of_key_is_read_completely(database: &TestDatabase) {
    let db = &database.db;
    let (without_case, uuid, bytes) = match database.backend {
        Backend::Postgres => ("citext", "uuid", "bytea"),
        Backend::MySql => ("varchar(20) COLLATE utf8mb4_general_ci", "binary(16)", "varbinary(20)"),
        Backend::Sqlite => ("text COLLATE NOCASE", "blob", "blob"),
    };
    if database.backend == Backend::Postgres {
        db.execute_unprepared("CREATE EXTENSION IF NOT EXISTS citext").await.unwrap();
    }
    // The first page ends among the words with "c". Those with "D" follow, although their bytes are lower.
    let words = (0..620).map(|n| word::Model {
        word: format!("{}'{n}", ["a", "B", "c", "c", "c", "c", "c", "c", "c", "D"][n % 10]),
    });
    read_all(db, &format!("word {without_case} PRIMARY KEY"), words).await;
    // PostgreSQL pads these with spaces.
    read_all(db, "code char(8) PRIMARY KEY", (0..620).map(|n| code::Model { code: n.to_string() })).await;
    let extremes = (-300..300).chain([i64::MIN, i64::MAX]);
    read_all(db, "id bigint PRIMARY KEY", extremes.map(|id| number::Model { id })).await;
    let files = (0..620_u16).map(|n| file::Model {
        owner: Id::from_u128(u128::from(n % 3) << 126),
        hash: n.to_le_bytes().to_vec(),
    });
    read_all(db, &format!("owner {uuid}, hash {bytes}, PRIMARY KEY (owner, hash)"), files).await;
}

async fn the_last_page_reads_no_more_than_the_first(database: &TestDatabase) {
    let mut db = database.connect().await;
    let statements = Statements::listen(&mut db);
    let probe = connect(&database.url, 1).await;

    read_all(&db, "id bigint PRIMARY KEY", (0..4_100).map(|id| number::Model { id })).await;
    check_pages(&probe, database.backend, "key_numbers", &statements.take_filled()).await;

    // The index has another order than the entity's fields, and most rows share its first column.
    let with_enum = (database.backend == Backend::MySql).then_some("enum('b', 'a')");
    for hall in ["varchar(10)"].into_iter().chain(with_enum) {
        let seats = (0..4_100)
            .map(|number| seat::Model { number, hall: if number % 50 == 0 { "a" } else { "b" }.to_owned() });
        read_all(&db, &format!("number integer, hall {hall}, PRIMARY KEY (hall, number)"), seats).await;
        check_pages(&probe, database.backend, "key_seats", &statements.take_filled()).await;
        probe.execute_unprepared("DROP TABLE key_seats").await.unwrap();
    }
}

/// Repeats the queries of a run, and checks that none reads much more than it returns.
async fn check_pages(db: &DatabaseConnection, backend: Backend, table: &str, statements: &[String]) {
    let is_page = |sql: &&String| {
        sql.replace(['"', '`'], "")
            .replace(" FORCE INDEX (PRIMARY)", "")
            .contains(&format!("FROM {table} WHERE"))
    };
    // A run looks once for its last key, and for keys with NULL.
    let is_first_step = |sql: &str| sql.ends_with("DESC LIMIT 1") || sql.ends_with("LIMIT 501");
    let queries: Vec<_> = statements.iter().filter(is_page).filter(|sql| !is_first_step(sql)).collect();
    assert!(queries.iter().filter(|sql| sql.ends_with("LIMIT 500")).count() >= 9, "{queries:#?}");
    if backend == Backend::Postgres {
        // The settings of the store's transactions.
        let settings = "SET enable_seqscan = off; SET enable_bitmapscan = off; SET enable_sort = off; \
                        SET enable_hashjoin = off; SET enable_mergejoin = off; SET jit = off";
        db.execute_unprepared(settings).await.unwrap();
    }
    for sql in queries {
        let query = async |sql: String| {
            db.query_all_raw(Statement::from_string(db.get_database_backend(), sql)).await.unwrap()
        };
        match backend {
            Backend::Postgres => {
                let plan = query(format!("EXPLAIN (ANALYZE, FORMAT JSON) {sql}")).await;
                let plan: Value = plan[0].try_get_by_index(0).unwrap();
                assert!(scanned_rows(&plan[0]["Plan"]) <= 500.0, "{sql}: {plan}");
            }
            Backend::MySql => {
                let before = rows_read(db).await;
                query(sql.clone()).await;
                let read = rows_read(db).await - before;
                assert!(read <= 600, "{read} rows: {sql}");
            }
            Backend::Sqlite => {
                for step in query(format!("EXPLAIN QUERY PLAN {sql}")).await {
                    let step: String = step.try_get("", "detail").unwrap();
                    assert!(!step.contains("SCAN") && !step.contains("TEMP B-TREE"), "{step}: {sql}");
                }
            }
        }
    }
}

/// Sums the rows of tables that a plan of PostgreSQL has read.
fn scanned_rows(node: &Value) -> f64 {
    let number = |name: &str| node[name].as_f64().unwrap_or_default();
    let own = (number("Actual Rows") + number("Rows Removed by Filter")) * number("Actual Loops");
    let children: f64 = node["Plans"].as_array().into_iter().flatten().map(scanned_rows).sum();
    children + if node["Relation Name"].is_string() { own } else { 0.0 }
}
