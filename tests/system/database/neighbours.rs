use super::{execute, keyed, texts};
use outbox_core::MessageId;
use outbox_seaorm::{Inbox, Outbox, SaveError, append};
use outbox_tests::{
    database::{Backend, TestDatabase, connect, count},
    entities::{Order, orders},
    events::{OrderPlaced, placed, placed_many},
    for_each_database, for_each_server,
    statements::Statements,
    wait::until,
};
use sea_orm::{ConnectionTrait, DatabaseTransaction, EntityTrait, IsolationLevel, TransactionTrait};
use std::{collections::BTreeSet, time::Duration};

for_each_server! {
    requests_that_add_children_and_raise_events_on_their_parent_do_not_deadlock,
    append_once_holds_up_no_other_save,
    writers_of_one_key_succeed_with_old_snapshots,
    a_purge_of_the_inbox_waits_for_no_open_transaction,
}

for_each_database! {
    batches_of_many_sizes_need_few_different_statements,
    a_batch_that_fails_leaves_none_of_its_events,
}

const PLACED: OrderPlaced = OrderPlaced { order_id: 1, total_cents: 1 };

/// Begins a transaction whose statements fail instead of waiting for long.
async fn impatient(database: &TestDatabase) -> DatabaseTransaction {
    let tx = connect(&database.url, 1).await.begin().await.unwrap();
    let is_mysql = database.backend == Backend::MySql;
    execute(&tx, if is_mysql { "SET innodb_lock_wait_timeout = 5" } else { "SET lock_timeout = '5s'" }).await;
    tx
}

async fn requests_that_add_children_and_raise_events_on_their_parent_do_not_deadlock(
    database: &TestDatabase,
) {
    let db = &database.db;
    Order::place("a").save(db).await.unwrap();
    let parent = orders::Entity::find().one(db).await.unwrap().unwrap();
    let (first, second) = (impatient(database).await, db.begin().await.unwrap());
    for tx in [&first, &second] {
        execute(tx, "INSERT INTO order_lines (order_id, sku) VALUES (1, 'x')").await;
    }
    let [mut early, mut late] = [1, 2].map(|number| {
        let mut order = Order::from(parent.clone());
        order.number(number);
        order
    });
    early.save(&first).await.unwrap();
    let waiting = tokio::spawn(async move { late.save(&second).await.map(|_| second) });
    until("the second save waits for the first", async || database.waiting_sessions().await == 1).await;
    let unrelated = impatient(database).await;
    Order::place("b").save(&unrelated).await.unwrap();
    unrelated.commit().await.unwrap();
    first.commit().await.unwrap();
    waiting.await.unwrap().unwrap().commit().await.unwrap();
    let numbers = texts(db, "payload", "FROM outbox WHERE ordered = 1 ORDER BY id").await;
    assert_eq!(numbers, [r#"{"number":1}"#, r#"{"number":2}"#]);
}

async fn append_once_holds_up_no_other_save(database: &TestDatabase) {
    // The ids of other saves sort before the first, and after the second.
    for id in [uuid::Uuid::max(), uuid::Uuid::now_v7()].map(MessageId::from) {
        for is_new in [true, false] {
            let open = database.db.begin().await.unwrap();
            let appended = Outbox::new().append_once(&open, id, PLACED).await.unwrap();
            assert_eq!(appended.is_new, is_new);
            let other = impatient(database).await;
            append(&other, PLACED).await.unwrap();
            other.commit().await.unwrap();
            open.commit().await.unwrap();
            let stored =
                outbox_core::OutboxStore::find(&outbox_seaorm::SeaOrmStore::new(database.db.clone()), id)
                    .await;
            assert_eq!(stored.unwrap().unwrap().id, appended.row_id);
        }
    }
}

async fn writers_of_one_key_succeed_with_old_snapshots(database: &TestDatabase) {
    let begin = async || {
        let db = connect(&database.url, 1).await;
        // Only MariaDB has the setting; newer versions have it on.
        drop(db.execute_unprepared("SET innodb_snapshot_isolation = ON").await);
        let tx = db.begin_with_config(Some(IsolationLevel::RepeatableRead), None).await.unwrap();
        count(&tx, "orders").await.unwrap();
        tx
    };
    if database.backend == Backend::Postgres {
        // There, the first event of a key is a conflict for older snapshots.
        outbox_tests::subject::append(&database.db, &[keyed(0, "a")]).await;
    }
    let once = MessageId::new();
    for (order, tx) in (1..).zip([begin().await, begin().await, begin().await]) {
        Outbox::new().append_envelopes(&tx, &[keyed(order, "a")]).await.unwrap();
        if database.backend == Backend::MySql {
            assert_eq!(Outbox::new().append_once(&tx, once, PLACED).await.unwrap().is_new, order == 1);
        }
        tx.commit().await.unwrap();
    }
    assert_eq!(database.count("outbox").await, 4);
}

async fn a_purge_of_the_inbox_waits_for_no_open_transaction(database: &TestDatabase) {
    let record = async |tx: &DatabaseTransaction| {
        let nothing = async |_: &DatabaseTransaction| Ok::<_, SaveError>(());
        assert!(!Inbox::new().once(tx, "tests", MessageId::new(), nothing).await.unwrap().is_duplicate());
    };
    let (old, open) = (database.db.begin().await.unwrap(), database.db.begin().await.unwrap());
    record(&old).await;
    old.commit().await.unwrap();
    record(&open).await;
    assert_eq!(Inbox::new().purge(&database.db, Duration::ZERO).await.unwrap(), 1);
    open.commit().await.unwrap();
}

/// A session keeps each of them prepared.
async fn batches_of_many_sizes_need_few_different_statements(database: &TestDatabase) {
    let mut db = connect(&database.url, 1).await;
    let statements = Statements::listen(&mut db);
    let events: Vec<_> = (0..500).map(|order| keyed(order, &order.to_string())).collect();
    for size in (5..=500).step_by(5) {
        let tx = db.begin().await.unwrap();
        Outbox::new().append_envelopes(&tx, &events[..size]).await.unwrap();
        tx.rollback().await.unwrap();
    }
    let different: BTreeSet<_> = statements.take().into_iter().collect();
    let values: usize = different.iter().map(|sql| sql.matches(['$', '?']).count()).sum();
    assert!(values < 30_000, "{values} values in {} statements", different.len());
    if database.backend == Backend::Postgres {
        // The view exists since PostgreSQL 14.
        let memory = "pg_backend_memory_contexts HAVING sum(total_bytes) >= 40e6";
        assert_eq!(count(&db, memory).await.unwrap_or(0), 0);
    }
    db.close().await.unwrap();
}

async fn a_batch_that_fails_leaves_none_of_its_events(database: &TestDatabase) {
    let (stored, mut batch) = (placed(0), placed_many(40));
    outbox_tests::subject::append(&database.db, std::slice::from_ref(&stored)).await;
    batch.push(stored);
    let tx = database.db.begin().await.unwrap();
    assert!(Outbox::new().append_envelopes(&tx, &batch).await.is_err());
    tx.commit().await.unwrap();
    assert_eq!(database.count("outbox").await, 1);
}
