use super::*;
use outbox_core::MessageContext;
use outbox_tests::{
    database::{behind_pooler, connect},
    for_each_database,
    wait::until,
};
use sea_orm::{AccessMode, DatabaseTransaction, IsolationLevel, Statement, StreamTrait, TransactionTrait};
use std::sync::{Arc, Mutex};
use tokio::sync::Barrier;

for_each_database! {
    a_commit_is_found_although_the_pool_has_no_free_connection on [mysql],
    a_commit_of_a_later_transaction_is_found on [mysql],
    a_deadlock_in_a_stream_stores_nothing on [postgres, mysql],
    an_error_after_the_rows_of_a_procedure_fails_the_call on [mysql],
    a_stream_that_waits_loses_its_session on [postgres, mysql],
    a_statement_ends_although_its_pooler_has_no_free_session on [postgres],
    a_temporary_table_ends_with_its_call,
}

async fn a_commit_is_found_although_the_pool_has_no_free_connection(database: &TestDatabase) {
    let (mut effects, order) = Effects::of_one(database).await;
    effects.pool = connect(&database.url, 1).await;
    let (pool, next) = (effects.pool.clone(), Arc::new(Mutex::new(None)));
    let waits = next.clone();
    let commits = move |event: OrderPlaced, tx: Tx| {
        let (pool, waits) = (pool.clone(), waits.clone());
        async move {
            effect(tx.begin().await?, &event, "commits").await?;
            // It gets the only place in the pool after this call, and keeps it.
            *waits.lock().unwrap() = Some(tokio::spawn(async move { pool.begin().await }));
            tx.begin_plain().await?.execute_unprepared("DROP TABLE IF EXISTS no_such_table").await?;
            Fine::Ok(())
        }
    };
    assert_eq!((effects.pass(commits).await.dead, effects.error(&order).await.0), (1, ErrorClass::Uncertain));
    assert_eq!(database.count("outbox_inbox").await, 0);
    let next = next.lock().unwrap().take().unwrap();
    next.await.unwrap().unwrap().rollback().await.unwrap();
}

/// The first two tries make SeaORM roll back the handler's transaction, and the third begins a new one.
async fn a_commit_of_a_later_transaction_is_found(database: &TestDatabase) {
    async fn service(tx: &DatabaseTransaction) -> Result<(), DbErr> {
        let own =
            tx.begin_with_config(Some(IsolationLevel::Serializable), Some(AccessMode::ReadWrite)).await?;
        own.execute_unprepared("INSERT INTO effects VALUES ('service', 1)").await?;
        own.commit().await
    }
    let (effects, order) = Effects::of_one(database).await;
    let tries = async |_: OrderPlaced, tx: Tx| {
        let tx = tx.begin_plain().await?;
        assert!(service(tx).await.is_err() && service(tx).await.is_err());
        Fine::Ok(service(tx).await?)
    };
    assert_eq!((effects.pass(tries).await.dead, effects.count().await), (1, 1));
    assert_eq!(effects.error(&order).await.0, ErrorClass::Uncertain);
}

async fn lock_in_stream(tx: &OutboxTransaction, id: i32) -> Result<(), DbErr> {
    let sql = format!("SELECT n FROM two WHERE id = {id} FOR UPDATE");
    let mut rows =
        tx.stream_raw(Statement::from_string(ConnectionTrait::get_database_backend(tx), sql)).await?;
    while futures_util::TryStreamExt::try_next(&mut rows).await?.is_some() {}
    Ok(())
}

async fn a_deadlock_in_a_stream_stores_nothing(database: &TestDatabase) {
    let effects = Effects::new(database).await;
    faults::prepare_deadlock(&effects).await;
    let both_locked = Arc::new(Barrier::new(2));
    let stubborn = move |event: OrderPlaced, tx: Tx, cx: MessageContext| {
        let both_locked = both_locked.clone();
        async move {
            let tx = tx.begin().await?;
            lock_in_stream(tx, event.order_id).await?;
            if cx.attempt() == 1 {
                both_locked.wait().await;
            }
            drop(lock_in_stream(tx, 3 - event.order_id).await);
            drop(effect(tx, &event, "stubborn").await);
            Fine::Ok(())
        }
    };
    let report = effects.pass(stubborn).await;
    assert_eq!((report.dispatched, report.retried, effects.count().await), (1, 1, 1));
}

async fn an_error_after_the_rows_of_a_procedure_fails_the_call(database: &TestDatabase) {
    let (effects, _) = Effects::of_one(database).await;
    let procedure = "CREATE PROCEDURE half() BEGIN
        INSERT INTO effects VALUES ('half', 1); SELECT 1; INSERT INTO no_such_table VALUES (1); END";
    database.db.execute_unprepared(procedure).await.unwrap();
    let calls = async |_: OrderPlaced, tx: Tx| {
        tx.begin()
            .await?
            .query_one_raw(Statement::from_string(sea_orm::DbBackend::MySql, "CALL half()"))
            .await?;
        Fine::Ok(())
    };
    assert_eq!((effects.pass(calls).await.retried, effects.count().await), (1, 0));
}

/// Lets two handlers wait for a locked row until their time is over.
async fn wait_in_vain(database: &TestDatabase, url: &str) {
    let mut effects = Effects::new(database).await;
    faults::prepare_deadlock(&effects).await;
    effects.pool = connect(url, 4).await;
    let holder = database.db.begin().await.unwrap();
    holder.execute_unprepared("UPDATE two SET n = 1").await.unwrap();
    let waits =
        async |event: OrderPlaced, tx: Tx| Fine::Ok(lock_in_stream(tx.begin().await?, event.order_id).await?);
    let config = RelayConfig { handler_timeout: Duration::from_secs(2), ..impatient() };
    assert_eq!(effects.relay(waits).with_config(config).pass().await.unwrap().retried, 2);
    assert_eq!(database.count("outbox WHERE last_error LIKE '%waited for the database%'").await, 2);
    until("no session waits", async || database.waiting_sessions().await == 0).await;
    holder.rollback().await.unwrap();
}

async fn a_stream_that_waits_loses_its_session(database: &TestDatabase) {
    wait_in_vain(database, &database.url).await;
}

async fn a_statement_ends_although_its_pooler_has_no_free_session(database: &TestDatabase) {
    wait_in_vain(database, &behind_pooler(database)).await;
}

async fn a_temporary_table_ends_with_its_call(database: &TestDatabase) {
    let (mut effects, _) = Effects::of_one(database).await;
    effects.pool = connect(&database.url, 1).await;
    let hides = async |_: OrderPlaced, tx: Tx| {
        tx.begin()
            .await?
            .execute_unprepared("CREATE TEMPORARY TABLE effects (handler TEXT, order_id INT)")
            .await?;
        Fine::Ok(())
    };
    assert_eq!(effects.pass(hides).await.dispatched, 1);
    effects.pool.execute_unprepared("INSERT INTO effects VALUES ('later', 0)").await.unwrap();
    assert_eq!(effects.count().await, 1);
}
