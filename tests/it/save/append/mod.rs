#![allow(clippy::duplicate_mod)] // The same cases run through both entry points.

/// A transaction of SeaORM or of sqlx.
mod any_transaction;

/// The cases in a transaction of SeaORM.
#[path = "."]
mod with_seaorm {
    use super::any_transaction::begin_with_seaorm as begin;
    mod cases;
}

/// The cases in a transaction of sqlx.
#[path = "."]
mod with_sqlx {
    use super::any_transaction::begin_with_sqlx as begin;
    mod cases;
}

use outbox_core::{HandlerError, Relay, Router};
use outbox_seaorm::{Outbox, SeaOrmStore};
use outbox_tests::{
    database::{Backend, TestDatabase},
    events::{OrderShipped, placed_many},
    for_each_database,
    statements::Statements,
};
use sea_orm::{ConnectionTrait, TransactionTrait};

for_each_database!(many_events_are_appended_with_few_statements);

async fn many_events_are_appended_with_few_statements(database: &TestDatabase) {
    let mut db = database.connect().await;
    let statements = Statements::listen(&mut db);
    let tx = db.begin().await.unwrap();
    Outbox::default().append_envelopes(&tx, &placed_many(2000)).await.unwrap();
    tx.commit().await.unwrap();
    assert_eq!((statements.take().len(), database.count("outbox").await), (9, 2000));
}

#[outbox_tests::test]
#[ignore = "needs PostgreSQL"]
async fn an_event_can_be_stored_with_the_sql_of_the_docs() {
    let path = concat!(module_path!(), "::sql_of_the_docs");
    let database = TestDatabase::ready(Backend::Postgres, path).await;
    let (_, rest) = include_str!("../../../../docs/transactions.md").split_once("```sql\n").unwrap();
    let (sql, _) = rest.split_once("```").unwrap();
    database.db.execute_unprepared(sql).await.unwrap();
    let handle = |event: OrderShipped| async move {
        assert_eq!(event.carrier, "DHL");
        Ok::<(), HandlerError>(())
    };
    let router = Router::builder().on("tests.handle", handle).build().unwrap();
    let relay = Relay::new(SeaOrmStore::new(database.db.clone()), router);
    assert_eq!(relay.pass().await.unwrap().dispatched, 1);
    database.drop().await;
}
