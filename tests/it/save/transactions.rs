use outbox_core::spi::LastSave;
use outbox_seaorm::{OutboxConnection, OutboxTransaction, SaveError};
use outbox_tests::{
    database::{Backend, TestDatabase, connect},
    entities::{FullOrder, Order, orders},
    events::OrderShipped,
    for_each_database,
    proxy::Proxy,
    statements::Statements,
};
use sea_orm::{
    ActiveModelTrait, ConnectionTrait, DatabaseConnection, DatabaseExecutor, DatabaseTransaction,
    EntityTrait, IntoActiveModel, QueryOrder, Set, TransactionTrait,
};
use std::{assert_matches, sync::Arc};
use tokio::sync::Barrier;

for_each_database! {
    rows_and_events_are_stored_together_or_not_at_all,
    a_savepoint_rollback_removes_its_events,
    an_outer_rollback_removes_events_of_released_savepoints,
    saving_an_aggregate_after_a_rollback_is_an_error,
    an_aggregate_can_be_saved_twice_in_one_transaction,
    an_aggregate_can_be_saved_again_after_its_transaction_committed,
    a_save_with_a_lost_commit_response_is_recognised_as_stored,
    a_save_that_failed_before_its_commit_can_be_repeated,
    an_ordered_event_locks_an_unchanged_root,
    a_deadlock_in_a_save_reaches_the_caller on [postgres, mysql], // A single writer can't deadlock.
    a_row_that_changed_after_the_snapshot_ends_the_transaction on [mysql],
    ids_that_exist_already_do_not_look_like_a_stored_message on [postgres], // The others continue after the highest id.
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Write {
    Insert,
    Update,
    Save,
    Delete,
    EventOnly,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Outcome {
    Commit,
    Rollback,
    Drop,
    SavepointRollback,
}

/// Creates a separate aggregate for each case.
async fn aggregate(db: &DatabaseConnection, write: Write, code: &str) -> Order {
    if matches!(write, Write::Insert) {
        return Order::place(code);
    }
    let root =
        orders::ActiveModel { code: Set(code.into()), status: Set("old".into()), ..Default::default() };
    let mut order = Order::from(root.insert(db).await.unwrap());
    order.raise(OrderShipped { carrier: code.into() });
    if matches!(write, Write::Update | Write::Save) {
        order.status = Set("new".into());
    }
    order
}

/// A macro, because it takes every type of connection.
macro_rules! write {
    ($write:expr, $order:expr, $db:expr) => {
        match $write {
            Write::Insert => $order.insert($db).await,
            Write::Update => $order.update($db).await,
            Write::Save | Write::EventOnly => $order.save($db).await,
            Write::Delete => $order.delete($db).await,
        }
    };
}

async fn in_transaction(tx: DatabaseTransaction, write: Write, outcome: Outcome, order: &mut Order) {
    match outcome {
        Outcome::SavepointRollback => {
            let inner = tx.begin().await.unwrap();
            write!(write, order, &inner).unwrap();
            inner.rollback().await.unwrap();
            tx.commit().await.unwrap();
        }
        Outcome::Commit => {
            write!(write, order, &DatabaseExecutor::Transaction(&tx)).unwrap();
            tx.commit().await.unwrap();
        }
        Outcome::Rollback => {
            write!(write, order, &tx).unwrap();
            tx.rollback().await.unwrap();
        }
        Outcome::Drop => {
            write!(write, order, &tx).unwrap();
            drop(tx);
        }
    }
}

async fn rows_and_events_are_stored_together_or_not_at_all(database: &TestDatabase) {
    let db = &database.db;
    for write in [Write::Insert, Write::Update, Write::Save, Write::Delete, Write::EventOnly] {
        for outcome in [
            None,
            Some(Outcome::Commit),
            Some(Outcome::Rollback),
            Some(Outcome::Drop),
            Some(Outcome::SavepointRollback),
        ] {
            let case = format!("{write:?}-{outcome:?}");
            let mut order = aggregate(db, write, &case).await;
            let before = database.count("outbox").await;
            match outcome {
                None => drop(write!(write, order, db).unwrap()),
                Some(outcome) => in_transaction(db.begin().await.unwrap(), write, outcome, &mut order).await,
            }
            let happened = matches!(outcome, None | Some(Outcome::Commit));
            let events = database.count("outbox").await - before;
            assert_eq!(events, i64::from(happened), "events of {case}");
            let status = orders::Entity::find_by_code(&case).one(db).await.unwrap().map(|order| order.status);
            let expected = match (write, happened) {
                (Write::Insert, true) => Some("placed"),
                (Write::Insert, false) | (Write::Delete, true) => None,
                (Write::Update | Write::Save, true) => Some("new"),
                _ => Some("old"),
            };
            assert_eq!(status.as_deref(), expected, "row of {case}");
        }
    }
}

async fn a_savepoint_rollback_removes_its_events(database: &TestDatabase) {
    let tx = database.db.begin().await.unwrap();
    Order::place("outer").save(&tx).await.unwrap();
    let inner = tx.begin().await.unwrap();
    Order::place("inner").save(&inner).await.unwrap();
    inner.rollback().await.unwrap();
    Order::place("last").save(&tx).await.unwrap();
    tx.commit().await.unwrap();
    assert_eq!((database.count("orders").await, database.count("outbox").await), (2, 2));
}

async fn an_outer_rollback_removes_events_of_released_savepoints(database: &TestDatabase) {
    let tx = database.db.begin().await.unwrap();
    let inner = tx.begin().await.unwrap();
    Order::place("inner").save(&inner).await.unwrap();
    inner.commit().await.unwrap();
    tx.rollback().await.unwrap();
    assert_eq!((database.count("orders").await, database.count("outbox").await), (0, 0));
}

async fn saving_an_aggregate_after_a_rollback_is_an_error(database: &TestDatabase) {
    let db = &database.db;
    Order::place("A-1").save(db).await.unwrap();
    let mut order = Order::from(orders::Entity::find().one(db).await.unwrap().unwrap());
    order.ship("DHL");
    let tx = db.begin().await.unwrap();
    order.save(&tx).await.unwrap();
    assert_matches!(order.last_save(), LastSave::Joined { ids, .. } if ids.len() == 1);
    tx.rollback().await.unwrap();
    // Without this error, SeaORM would take the root for unchanged and silently write nothing.
    for _ in 0..2 {
        let error = order.save(db).await.unwrap_err();
        assert_matches!(error, SaveError::RolledBack { aggregate_type: "order", .. });
    }
    assert_eq!(database.count("outbox").await, 1);
    let stored = orders::Entity::find().one(db).await.unwrap().unwrap();
    assert_eq!(stored.status, "placed");
}

async fn an_aggregate_can_be_saved_twice_in_one_transaction(database: &TestDatabase) {
    let tx = database.db.begin().await.unwrap();
    let mut order = Order::place("A-1");
    order.save(&tx).await.unwrap();
    order.ship("DHL");
    order.save(&tx).await.unwrap();
    tx.commit().await.unwrap();
    assert_eq!((database.count("orders").await, database.count("outbox").await), (1, 2));
}

async fn an_aggregate_can_be_saved_again_after_its_transaction_committed(database: &TestDatabase) {
    let tx = database.db.begin().await.unwrap();
    let mut order = Order::place("A-1");
    order.save(&tx).await.unwrap();
    tx.commit().await.unwrap();
    order.ship("DHL");
    order.save(&database.db).await.unwrap();
    assert_matches!(order.last_save(), LastSave::Settled);
    assert_eq!(database.count("outbox").await, 2);
}

async fn a_save_with_a_lost_commit_response_is_recognised_as_stored(database: &TestDatabase) {
    let mut order = Order::place("A-1");
    if database.backend == Backend::Sqlite {
        // SQLite has no connection that could break, so the save is cancelled at each step instead.
        return cancel_at_each_step(database, order).await;
    }
    let proxy = Proxy::before(&database.url).await;
    let db = connect(&proxy.url, 1).await;
    proxy.lose_the_next_commits_answer();
    let error = order.save(&db).await.unwrap_err();
    assert_matches!(error, SaveError::Database(_));
    assert_matches!(order.last_save(), LastSave::CommitUnknown(ids) if ids.len() == 1);
    // The key is generated, so only the stored events show that the order exists.
    for _ in 0..2 {
        let error = order.save(&database.db).await.unwrap_err();
        assert_matches!(error, SaveError::AlreadyStored { aggregate_type: "order", .. });
    }
    assert_eq!((database.count("orders").await, database.count("outbox").await), (1, 1));
}

async fn cancel_at_each_step(database: &TestDatabase, mut order: Order) {
    for steps in 1.. {
        let db = database.connect().await;
        let polled = outbox_tests::wait::polls(steps, order.save(&db)).await;
        db.close().await.unwrap();
        let stored = database.count("outbox").await;
        match polled {
            None => assert!(stored == 0 || !matches!(order.last_save(), LastSave::Settled), "{steps} steps"),
            Some(Ok(_) | Err(SaveError::AlreadyStored { .. })) => break,
            Some(Err(error)) => panic!("after {steps} steps: {error}"),
        }
    }
    assert_eq!((database.count("orders").await, database.count("outbox").await), (1, 1));
    order.discard_events();
}

async fn a_save_that_failed_before_its_commit_can_be_repeated(database: &TestDatabase) {
    let mut order = Order::place("A-1");
    let closed = database.connect().await;
    closed.clone().close().await.unwrap();
    assert!(order.save(&closed).await.is_err());
    assert_eq!(order.pending_events(), 1);
    order.save(&database.db).await.unwrap();
    assert_eq!((database.count("orders").await, database.count("outbox").await), (1, 1));
}

async fn an_ordered_event_locks_an_unchanged_root(database: &TestDatabase) {
    let mut db = database.connect().await;
    let statements = Statements::listen(&mut db);
    let locks = || {
        statements.take().iter().filter(|sql| sql.trim_end_matches(" NOWAIT").ends_with(" UPDATE")).count()
    };
    let is_server = usize::from(database.backend.has_concurrent_writers());

    let mut order = FullOrder::place("A-1", 1);
    order.save(&db).await.unwrap();
    assert_eq!(locks(), 0, "an insert locks its row");
    order.add_line(1);
    order.save(&db).await.unwrap();
    assert_eq!(locks(), is_server, "only a child changed");

    let model = orders::Entity::find().one(&database.db).await.unwrap().unwrap();
    let mut order = Order::from(model.clone());
    order.number(2);
    order.save(&db).await.unwrap();
    assert_eq!(locks(), is_server, "nothing changed");
    order.number(3);
    order.status = Set("changed".into());
    order.save(&db).await.unwrap();
    assert_eq!(locks(), 0, "an update locks its row");
    order.raise(OrderShipped { carrier: "x".into() });
    order.save(&db).await.unwrap();
    assert_eq!(locks(), 0, "the event is not ordered");

    model.into_active_model().delete(&database.db).await.ok();
}

/// Changes both orders in one transaction, and waits between them for the other transaction.
async fn change_both<C: OutboxConnection>(
    tx: &C,
    [first, second]: [orders::Model; 2],
    both_locked: &Barrier,
) -> Result<(), SaveError> {
    for (n, model) in [first, second].into_iter().enumerate() {
        let mut order = Order::from(model);
        order.status = Set("new".into());
        order.save(tx).await?;
        if n == 0 {
            both_locked.wait().await;
        }
    }
    Ok(())
}

async fn a_deadlock_in_a_save_reaches_the_caller(database: &TestDatabase) {
    let db = connect(&database.url, 2).await;
    for code in ["A-1", "A-2"] {
        Order::place(code).save(&db).await.unwrap();
    }
    for is_plain in [true, false] {
        let models = orders::Entity::find().order_by_asc(orders::Column::Id).all(&db).await.unwrap();
        let both_locked = Arc::new(Barrier::new(2));
        let change = |models: [orders::Model; 2]| {
            let (db, both_locked) = (db.clone(), both_locked.clone());
            async move {
                if !is_plain {
                    let work = async |tx: &OutboxTransaction| change_both(tx, models, &both_locked).await;
                    return OutboxTransaction::run(&db, work).await;
                }
                // What SeaORM's `transaction` does.
                let tx = db.begin().await.unwrap();
                match change_both(&tx, models, &both_locked).await {
                    Ok(()) => Ok(tx.commit().await?),
                    Err(error) => {
                        tx.rollback().await?;
                        Err(error)
                    }
                }
            }
        };
        let [first, second] = [0, 1].map(|n| models[n].clone());
        let both = tokio::join!(change([first.clone(), second.clone()]), change([second, first]));
        let failed = both.0.and(both.1).unwrap_err();
        let text = failed.to_string();
        assert!(text.to_lowercase().contains("deadlock") && failed.is_transient(), "{text}");
        // The connection of the victim is as good as new.
        let before = database.count("orders").await;
        for _ in 0..2 {
            let tx = db.begin().await.unwrap();
            Order::place("undone").save(&tx).await.unwrap();
            tx.rollback().await.unwrap();
        }
        assert_eq!(database.count("orders").await, before);
    }
}

/// With this setting, which newer versions of MariaDB have by default, the error undoes the whole transaction.
async fn a_row_that_changed_after_the_snapshot_ends_the_transaction(database: &TestDatabase) {
    Order::place("A-1").save(&database.db).await.unwrap();
    let db = connect(&database.url, 1).await;
    let has_setting = db.execute_unprepared("SET innodb_snapshot_isolation = ON").await.is_ok();
    let tx = OutboxTransaction::begin(&db).await.unwrap();
    Order::place("undone").save(&tx).await.unwrap();
    let mut order = Order::from(orders::Entity::find().one(&tx).await.unwrap().unwrap());
    // By the primary key, so that it doesn't wait for the row of the other transaction.
    let change = "UPDATE orders SET status = 'changed' WHERE id = 1";
    database.db.execute_unprepared(change).await.unwrap();
    order.status = Set("mine".into());
    order.raise(OrderShipped { carrier: "x".into() });
    // MySQL doesn't have the setting, and changes the row.
    let failed = order.save(&tx).await.err();
    assert_eq!(failed.as_ref().map(SaveError::is_transient), has_setting.then_some(true), "{failed:?}");
    assert_eq!(Order::place("too late").save(&tx).await.is_err(), has_setting);
    assert_eq!(tx.commit().await.is_err(), has_setting);
    let expected = if has_setting { (1, 1) } else { (3, 4) };
    assert_eq!((database.count("orders").await, database.count("outbox").await), expected);
}

/// This happens if a database was restored without the values of its sequences.
async fn ids_that_exist_already_do_not_look_like_a_stored_message(database: &TestDatabase) {
    Order::place("A-1").save(&database.db).await.unwrap();
    database.db.execute_unprepared("ALTER TABLE outbox ALTER COLUMN id RESTART WITH 1").await.unwrap();
    let mut order = Order::place("A-2");
    assert_matches!(order.save(&database.db).await, Err(SaveError::Database(_)));
    order.save(&database.db).await.unwrap();
}
