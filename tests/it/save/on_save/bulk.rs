use super::{create_tables, events, invoice, ticket};
use outbox_seaorm::WithEvents;
use outbox_tests::{
    database::{Backend, TestDatabase},
    for_each_database,
    statements::Statements,
};
use sea_orm::{IsolationLevel, Set, TransactionTrait, entity::prelude::*, sea_query::Expr};
use ticket::{Column, Entity};

for_each_database! {
    each_row_of_a_bulk_write_has_its_event,
    two_hundred_rows_take_a_few_statements,
    a_bulk_write_with_a_bad_row_writes_nothing,
    an_upsert_raises_what_it_did,
    concurrent_bulk_inserts_get_their_own_rows,
}

fn paid(code: &str) -> ticket::ActiveModel {
    ticket::ActiveModel { status: Set("paid".into()), ..ticket(code) }
}

async fn each_row_of_a_bulk_write_has_its_event(database: &TestDatabase) {
    let db = database.db.clone();
    create_tables(&db).await;
    // The futures can be sent to other threads.
    let writes = async move {
        let models = [ticket("a"), ticket("b"), paid("c"), ticket::ActiveModel { id: Set(9), ..ticket("d") }];
        assert_eq!(Entity::insert_with_events(models).exec(&db).await.unwrap().len(), 4);
        let pay = Entity::update_with_events().col_expr(Column::Status, Expr::value("paid"));
        let updated = pay.filter(Column::Id.gt(1)).filter(Column::Id.lt(9)).exec(&db).await.unwrap();
        assert_eq!(updated.iter().map(|row| (row.id, row.version)).collect::<Vec<_>>(), [(2, 2), (3, 2)]);
        let deleted = Entity::delete_with_events().filter(Column::Status.eq("new")).exec(&db).await.unwrap();
        assert_eq!(deleted.iter().map(|row| row.id).collect::<Vec<_>>(), [1, 9]);
        assert_eq!(Entity::insert_with_events([]).exec(&db).await.unwrap(), []);
        assert_eq!(Entity::delete_with_events().filter(Column::Id.eq(1)).exec(&db).await.unwrap(), []);
    };
    tokio::spawn(writes).await.unwrap();
    let expected = [
        "1 1 +a:new",
        "2 1 +b:new",
        "3 1 +c:paid",
        "9 1 +d:new",
        "2 2 b:new>b:paid",
        "1 2 -a:new",
        "9 2 -d:new",
    ];
    assert_eq!(events(database).await, expected.map(|event| format!("ticket/{event}")));
}

async fn two_hundred_rows_take_a_few_statements(database: &TestDatabase) {
    create_tables(&database.db).await;
    let mut db = database.connect().await;
    let statements = Statements::listen(&mut db);
    for rows in [200, 1100] {
        let mut counts = Vec::new();
        Entity::insert_with_events((0..rows).map(|number| ticket(&number.to_string())))
            .exec(&db)
            .await
            .unwrap();
        counts.push(statements.take_each().len());
        invoice::Entity::insert_with_events((0..rows).map(|id| invoice(rows + id, "new")))
            .exec(&db)
            .await
            .unwrap();
        counts.push(statements.take_each().len());
        let change = ticket::ActiveModel { status: Set("paid".into()), ..Default::default() };
        Entity::update_with_events().set(change).exec(&db).await.unwrap();
        counts.push(statements.take_each().len());
        Entity::delete_with_events().exec(&db).await.unwrap();
        counts.push(statements.take_each().len());
        assert!(counts.iter().all(|count| *count <= if rows == 200 { 7 } else { 17 }), "{rows}: {counts:?}");
    }
    assert_eq!(database.count("outbox").await, 4 * 1300);
    db.close().await.unwrap();
}

async fn a_bulk_write_with_a_bad_row_writes_nothing(database: &TestDatabase) {
    create_tables(&database.db).await;
    ticket("a").insert(&database.db).await.unwrap();
    let tx = database.db.begin().await.unwrap();
    let update = |column, value: Expr| Entity::update_with_events().col_expr(column, value).exec(&tx);
    let upsert =
        |unique: Column| Entity::insert_with_events([ticket("b")]).on_conflict([unique], []).exec(&tx);
    for (failed, reason) in [
        (Entity::insert_with_events([paid("b"), ticket("a")]).exec(&tx).await, "code"),
        (Entity::insert_with_events([ticket("b"), ticket("huge")]).exec(&tx).await, "bytes"),
        (update(Column::Status, "huge".into()).await, "bytes"),
        (update(Column::Id, 7.into()).await, "can't write id"),
        (update(Column::Version, 7.into()).await, "can't write version"),
        (upsert(Column::Status).await, "each model has to set it"),
    ] {
        let error = failed.unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
    tx.commit().await.unwrap();
    assert_eq!(
        (database.count("desk_tickets WHERE status = 'new'").await, database.count("desk_tickets").await),
        (1, 1)
    );
    assert_eq!(events(database).await, ["ticket/1 1 +a:new"]);
}

async fn an_upsert_raises_what_it_did(database: &TestDatabase) {
    let db = database.db.clone();
    create_tables(&db).await;
    ticket("a").insert(&db).await.unwrap();
    let upsert = |models: Vec<_>, update: Vec<_>| {
        Entity::insert_with_events(models).on_conflict([Column::Code], update)
    };
    assert_eq!(upsert(vec![paid("a")], vec![]).exec(&db).await.unwrap()[0].status, "new");
    upsert(vec![paid("a"), paid("b"), paid("b")], vec![Column::Status]).exec(&db).await.unwrap();
    // The second one finds no row, and its INSERT waits for the first.
    let first = db.begin().await.unwrap();
    ticket("c").insert(&first).await.unwrap();
    let second = upsert(vec![paid("c")], vec![Column::Status]);
    let second = async move { drop(second.exec(&db).await.unwrap()) };
    super::super::key_locks::assert_waits(database, second, async || first.commit().await.unwrap()).await;
    let expected = ["1 2 a:new>a:paid", "2 1 +b:paid", "3 1 +c:new", "3 2 c:new>c:paid"];
    assert_eq!(events(database).await[1..], expected.map(|event| format!("ticket/{event}")));
}

async fn concurrent_bulk_inserts_get_their_own_rows(database: &TestDatabase) {
    create_tables(&database.db).await;
    // MySQL generates a key instead of 0, so these rows aren't found by the given keys.
    let is_mysql = database.backend == Backend::MySql;
    let mut writers = tokio::task::JoinSet::new();
    for writer in 0..6 {
        let db = database.db.clone();
        writers.spawn(async move {
            for round in 0..5 {
                let isolation = (is_mysql && writer % 2 == 0).then_some(IsolationLevel::ReadCommitted);
                let tx = db.begin_with_config(isolation, None).await.unwrap();
                let codes = [0, 1, 2].map(|number| format!("{writer}-{round}-{number}"));
                let id = if is_mysql && round == 0 { Set(0) } else { sea_orm::NotSet };
                let models = codes.iter().map(|code| ticket::ActiveModel { id: id.clone(), ..ticket(code) });
                let rows = Entity::insert_with_events(models).exec(&tx).await.unwrap();
                assert_eq!(rows.into_iter().map(|row| row.code).collect::<Vec<_>>(), codes);
                tx.commit().await.unwrap();
            }
        });
    }
    writers.join_all().await;
    assert_eq!((database.count("desk_tickets").await, database.count("outbox").await), (90, 90));
}
