use super::*;
use outbox_core::MessageContext;
use outbox_tests::{entities::Order, for_each_database, for_each_server};
use sea_orm::{DatabaseTransaction, IntoDatabaseExecutor, TransactionTrait};
use std::sync::{Arc, Mutex};
use tokio::sync::Barrier;

for_each_database! {
    functions_of_the_application_commit_with_the_progress,
    a_savepoint_that_outlives_its_call_stores_nothing_and_blocks_nothing,
}

for_each_server! {
    a_deadlock_is_retried_even_if_the_handler_goes_on,
    events_of_a_plain_transaction_wake_the_relay,
}

async fn with_transaction(tx: &DatabaseTransaction) -> Result<(), DbErr> {
    tx.execute_unprepared("INSERT INTO effects VALUES ('transaction', 1)").await.map(drop)
}

async fn with_executor<'c>(db: impl IntoDatabaseExecutor<'c>) -> Result<(), DbErr> {
    let savepoint = db.into_database_executor().begin().await?;
    savepoint.execute_unprepared("INSERT INTO effects VALUES ('executor', 1)").await?;
    savepoint.commit().await
}

async fn functions_of_the_application_commit_with_the_progress(database: &TestDatabase) {
    let (effects, order) = Effects::of_one(database).await;
    let calls = async |event: OrderPlaced, tx: Tx, cx: MessageContext| {
        with_transaction(tx.begin_plain().await?).await?;
        effect(tx.begin().await?, &event, "between").await?;
        with_executor(tx.begin_plain().await?).await?;
        if cx.attempt() == 1 { Err(HandlerError::transient("no")) } else { Ok(()) }
    };
    assert_eq!((effects.pass(calls).await.retried, effects.count().await), (1, 0));
    assert_eq!((effects.pass(calls).await.dispatched, effects.count().await), (1, 3));
    assert_eq!(effects.row(&order).await.progress.len(), 1);
    assert_eq!(database.count("outbox_inbox").await, 0);
}

async fn a_savepoint_that_outlives_its_call_stores_nothing_and_blocks_nothing(database: &TestDatabase) {
    let (effects, left) = (Effects::of_one(database).await.0, Arc::new(Mutex::new(None)));
    let leave = left.clone();
    let leaves = move |_: OrderPlaced, tx: Tx| {
        let leave = leave.clone();
        async move {
            let savepoint = tx.begin_plain().await?.begin().await?;
            with_transaction(&savepoint).await?;
            *leave.lock().unwrap() = Some(savepoint);
            Fine::Ok(())
        }
    };
    assert_eq!(effects.pass(leaves).await.dispatched, 0);
    let savepoint = left.lock().unwrap().take().unwrap();
    drop(savepoint.commit().await);
    for _ in 0..10 {
        effects.pool.execute_unprepared("INSERT INTO effects VALUES ('later', 0)").await.unwrap();
    }
    assert_eq!(effects.count().await, 10);
}

/// MySQL rolls the transaction back, and would commit later statements one by one.
async fn a_deadlock_is_retried_even_if_the_handler_goes_on(database: &TestDatabase) {
    let effects = Effects::new(database).await;
    faults::prepare_deadlock(&effects).await;
    let both_locked = Arc::new(Barrier::new(2));
    let stubborn = move |event: OrderPlaced, tx: Tx, cx: MessageContext| {
        let both_locked = both_locked.clone();
        async move {
            let tx = tx.begin_plain().await?;
            let add = |id| format!("UPDATE two SET n = n + 1 WHERE id = {id}");
            tx.execute_unprepared(&add(event.order_id)).await?;
            if cx.attempt() == 1 {
                both_locked.wait().await;
            }
            drop(tx.execute_unprepared(&add(3 - event.order_id)).await);
            drop(with_transaction(tx).await);
            Fine::Ok(())
        }
    };
    let report = effects.pass(stubborn.clone()).await;
    assert_eq!((report.dispatched, report.retried, effects.count().await), (1, 1, 1));
    assert_eq!(effects.pass(stubborn).await.dispatched, 1);
    assert_eq!((effects.count().await, database.count("two WHERE n = 2").await), (2, 2));
}

async fn events_of_a_plain_transaction_wake_the_relay(database: &TestDatabase) {
    let (effects, _) = Effects::of_one(database).await;
    let saves = async |_: OrderPlaced, tx: Tx| {
        Order::place("a").save(tx.begin_plain().await?).await?;
        Fine::Ok(())
    };
    let mut commits = outbox_core::spi::LocalCommits::subscribe();
    assert_eq!(
        effects
            .relay(saves)
            .with_config(RelayConfig { batch_size: 1, ..impatient() })
            .pass()
            .await
            .unwrap()
            .dead,
        0
    );
    tokio::time::timeout(outbox_tests::wait::TIMEOUT, commits.next()).await.unwrap();
}
