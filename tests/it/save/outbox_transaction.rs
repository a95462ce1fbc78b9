use outbox_core::{
    HandlerError, Relay, RelayConfig, Router,
    spi::{LastSave, TransactionOutcome},
};
use outbox_seaorm::{OutboxTransaction, SaveError, SeaOrmStore, append};
use outbox_tests::{
    database::{Backend, TestDatabase, connect},
    entities::{FullOrder, Note, Order, orders},
    events::OrderPlaced,
    for_each_database,
    interposed::{Asked, Interposed},
    proxy::Proxy,
    statements::Statements,
    wait::{polls, until},
};
use sea_orm::{
    ActiveModelTrait, ConnectionTrait, DbErr, EntityTrait, IntoActiveModel, IsolationLevel, PaginatorTrait,
    Set, StreamTrait, TransactionError, TransactionTrait,
};
use std::{assert_matches, time::Duration};
use tokio::sync::{oneshot, watch};

for_each_database! {
    several_aggregates_share_one_transaction,
    a_failed_closure_rolls_back_everything,
    aggregates_learn_of_every_kind_of_rollback,
    aggregates_without_events_learn_of_a_rollback,
    after_a_commit_no_messages_are_looked_up,
    aggregates_learn_how_their_savepoint_ended,
    an_outbox_transaction_works_like_any_connection,
    an_outbox_transaction_can_move_to_another_task,
    a_half_finished_save_is_never_committed,
    a_commit_wakes_the_relay,
    a_commit_that_stores_nothing_is_an_error,
    a_commit_without_an_answer_is_not_repeated on [postgres, mysql], // It has no connection that could break.
    a_transaction_without_its_savepoint_stores_nothing on [postgres, mysql], // It has no such errors.
}

async fn counts(database: &TestDatabase) -> (i64, i64) {
    (database.count("orders").await, database.count("outbox").await)
}

/// Stores an order and loads it.
async fn loaded(database: &TestDatabase, code: &str) -> Order {
    let root =
        orders::ActiveModel { code: Set(code.into()), status: Set("old".into()), ..Default::default() };
    Order::from(root.insert(&database.db).await.unwrap())
}

fn outcome(order: &Order) -> Option<TransactionOutcome> {
    match order.last_save() {
        LastSave::Joined { outcome, .. } => outcome.as_ref().map(outbox_core::spi::OutcomeReader::outcome),
        _ => None,
    }
}

async fn several_aggregates_share_one_transaction(database: &TestDatabase) {
    OutboxTransaction::run(&database.db, async |tx| {
        Order::place("A-1").save(tx).await?;
        FullOrder::place("A-2", 2).save(tx).await?;
        Note::take("title", "body").save(tx).await?;
        append(tx, OrderPlaced { order_id: 9, total_cents: 1 }).await
    })
    .await
    .unwrap();
    assert_eq!((counts(database).await, database.count("notes").await), ((2, 4), 1));
}

async fn a_failed_closure_rolls_back_everything(database: &TestDatabase) {
    let mut order = Order::place("A-1");
    let failed = OutboxTransaction::run(&database.db, async |tx| {
        order.save(tx).await?;
        Err::<(), _>(DbErr::Custom("mine".to_owned()))
    });
    assert_eq!(failed.await, Err(DbErr::Custom("mine".to_owned())));
    assert_eq!((counts(database).await, outcome(&order)), ((0, 0), Some(TransactionOutcome::RolledBack)));
}

async fn a_commit_without_an_answer_is_not_repeated(database: &TestDatabase) {
    let proxy = Proxy::before(&database.url).await;
    let db = connect(&proxy.url, 1).await;
    proxy.lose_the_next_commits_answer();
    let placed = OutboxTransaction::run(&db, async |tx| Order::place("A-1").save(tx).await);
    let error = placed.await.unwrap_err();
    assert!(!error.is_transient() && error.to_string().contains("lost during the COMMIT"), "{error}");
    proxy.lose_the_next_commits_answer();
    let root =
        orders::ActiveModel { code: Set("A-2".into()), status: Set("new".into()), ..Default::default() };
    let error = Order::new(root.clone()).save(&db).await.unwrap_err();
    assert!(!error.is_transient(), "without an event, a second save would store a second order: {error}");
    assert_eq!(counts(database).await, (2, 1));
}

/// After a failed statement, PostgreSQL answers COMMIT with success and rolls back.
async fn a_commit_that_stores_nothing_is_an_error(database: &TestDatabase) {
    let saved = OutboxTransaction::run(&database.db, async |tx| {
        Order::place("A-1").save(tx).await?;
        assert!(tx.execute_unprepared("INSERT INTO no_such_table VALUES (1)").await.is_err());
        Ok::<_, SaveError>(())
    });
    let saved = saved.await;
    if database.backend == Backend::Postgres {
        assert!(saved.unwrap_err().to_string().contains("its error was ignored"));
        assert_eq!(counts(database).await, (0, 0));
    } else {
        saved.unwrap();
        assert_eq!(counts(database).await, (1, 1));
    }
}

/// If SeaORM can't create a savepoint, it rolls back the transaction, and later statements would be committed one by one.
async fn a_transaction_without_its_savepoint_stores_nothing(database: &TestDatabase) {
    let tx = OutboxTransaction::begin(&database.db).await.unwrap();
    Order::place("A-1").save(&tx).await.unwrap();
    match database.backend {
        Backend::Postgres => {
            assert!(tx.execute_unprepared("INSERT INTO no_such_table VALUES (1)").await.is_err());
        }
        Backend::MySql => {
            let level = Some(IsolationLevel::ReadCommitted);
            assert!(tx.begin_with_config(level, None).await.is_err());
        }
        Backend::Sqlite => unreachable!(),
    }
    for code in ["A-2", "A-3"] {
        assert!(Order::place(code).save(&tx).await.is_err());
    }
    assert!(tx.commit().await.is_err());
    assert_eq!(counts(database).await, (0, 0));
}

async fn aggregates_learn_of_every_kind_of_rollback(database: &TestDatabase) {
    for way in ["rollback", "drop", "savepoint rollback", "savepoint drop", "outer rollback"] {
        let mut order = loaded(database, way).await;
        order.ship("x");
        let tx = OutboxTransaction::begin(&database.db).await.unwrap();
        match way {
            "rollback" => {
                order.save(&tx).await.unwrap();
                tx.rollback().await.unwrap();
            }
            "drop" => {
                order.save(&tx).await.unwrap();
                drop(tx);
            }
            "outer rollback" => {
                let inner = TransactionTrait::begin(&tx).await.unwrap();
                order.save(&inner).await.unwrap();
                inner.commit().await.unwrap();
                assert_eq!(outcome(&order), Some(TransactionOutcome::Open));
                tx.rollback().await.unwrap();
            }
            savepoint => {
                let inner = TransactionTrait::begin(&tx).await.unwrap();
                order.save(&inner).await.unwrap();
                if savepoint.ends_with("drop") {
                    drop(inner);
                } else {
                    inner.rollback().await.unwrap();
                }
                // The outer transaction is still open, but the rollback is already known.
                assert_matches!(order.save(&tx).await, Err(SaveError::RolledBack { .. }));
                tx.commit().await.unwrap();
            }
        }
        let error = order.save(&database.db).await.unwrap_err();
        assert!(matches!(error, SaveError::RolledBack { aggregate_type: "order" }), "{way}: {error}");
        let stored = orders::Entity::find_by_code(way).one(&database.db).await.unwrap().unwrap();
        assert_eq!(stored.status, "old", "{way}");
    }
    assert_eq!(database.count("outbox").await, 0);
}

async fn aggregates_without_events_learn_of_a_rollback(database: &TestDatabase) {
    let mut order = loaded(database, "A-1").await;
    order.status = Set("new".into());
    let tx = OutboxTransaction::begin(&database.db).await.unwrap();
    order.save(&tx).await.unwrap();
    tx.rollback().await.unwrap();
    // Without this error, SeaORM would take the root for unchanged and silently write nothing.
    assert_matches!(order.save(&database.db).await, Err(SaveError::RolledBack { .. }));
}

async fn after_a_commit_no_messages_are_looked_up(database: &TestDatabase) {
    let mut db = database.connect().await;
    let statements = Statements::listen(&mut db);
    let mut order = Order::place("A-1");
    OutboxTransaction::run(&db, async |tx| order.save(tx).await).await.unwrap();
    assert_eq!(outcome(&order), Some(TransactionOutcome::Committed));
    statements.take();
    order.ship("x");
    order.save(&db).await.unwrap();
    let looks = statements.take().iter().filter(|sql| sql.contains("SELECT message_id")).count();
    assert_eq!((looks, counts(database).await), (0, (1, 2)));
}

async fn aggregates_learn_how_their_savepoint_ended(database: &TestDatabase) {
    let (mut kept, mut undone) = (Order::place("kept"), Order::place("undone"));
    OutboxTransaction::run(&database.db, async |tx| {
        let inner = TransactionTrait::begin(tx).await?;
        undone.save(&inner).await?;
        inner.rollback().await?;
        let inner = TransactionTrait::begin(tx).await?;
        kept.save(&inner).await?;
        inner.commit().await?;
        Ok::<_, SaveError>(())
    })
    .await
    .unwrap();
    assert_eq!(
        (outcome(&kept), outcome(&undone)),
        (Some(TransactionOutcome::Committed), Some(TransactionOutcome::RolledBack))
    );
    assert_eq!(counts(database).await, (1, 1));
}

async fn an_outbox_transaction_works_like_any_connection(database: &TestDatabase) {
    let mut order = FullOrder::place("A-1", 1);
    let tx = OutboxTransaction::begin(&database.db).await.unwrap();
    order.save(&tx).await.unwrap();
    let model = orders::Entity::find().one(&tx).await.unwrap().unwrap();
    let mut root = model.into_active_model();
    root.status = Set("by SeaORM itself".into());
    root.update(&tx).await.unwrap();
    // Nested closures of SeaORM, one of which fails.
    let kept = tx.transaction(|tx| Box::pin(async move { Order::place("kept").save(tx).await }));
    kept.await.unwrap();
    let undone = tx.transaction(|tx| {
        Box::pin(async move {
            Order::place("undone").save(tx).await?;
            Err::<(), _>(SaveError::Database(DbErr::Custom("mine".to_owned())))
        })
    });
    assert_matches!(undone.await, Err(TransactionError::Transaction(_)));
    drop(
        StreamTrait::stream_raw(&tx, sea_orm::Statement::from_string(tx_backend(database), "SELECT 1"))
            .await
            .unwrap(),
    );
    tx.commit().await.unwrap();
    assert_eq!(counts(database).await, (2, 2));
    let changed = orders::Entity::find_by_code("A-1").one(&database.db).await.unwrap().unwrap();
    assert_eq!(changed.status, "by SeaORM itself");
    assert_eq!(orders::Entity::find().count(&database.db).await.unwrap(), 2);
}

fn tx_backend(database: &TestDatabase) -> sea_orm::DbBackend {
    ConnectionTrait::get_database_backend(&database.db)
}

async fn an_outbox_transaction_can_move_to_another_task(database: &TestDatabase) {
    let db = database.db.clone();
    let work = tokio::spawn(async move {
        let tx = OutboxTransaction::begin(&db).await?;
        let inner = TransactionTrait::begin(&tx).await?;
        FullOrder::place("A-1", 1).save(&inner).await?;
        inner.commit().await?;
        tokio::spawn(tx.commit()).await.unwrap()?;
        OutboxTransaction::run(&db, async |tx| Order::place("A-2").save(tx).await).await
    });
    work.await.unwrap().unwrap();
    assert_eq!(counts(database).await, (2, 2));
}

async fn a_half_finished_save_is_never_committed(database: &TestDatabase) {
    // SeaORM miscounts its savepoints after a cancelled begin. In a plain transaction the first order would be lost, and
    // the commit would report success.
    let tx = OutboxTransaction::begin(&database.db).await.unwrap();
    let (mut first, mut dropped, mut later) =
        (Order::place("first"), Order::place("dropped"), Order::place("later"));
    first.save(&tx).await.unwrap();
    // How far one poll gets depends on the driver and the scheduler, so both results are allowed.
    let was_saved = polls(1, dropped.save(&tx)).await.transpose().unwrap().is_some();
    match later.save(&tx).await {
        Ok(_) => match tx.commit().await {
            Ok(()) => {
                let saved = 2 + i64::from(was_saved);
                assert_eq!(
                    (outcome(&first), counts(database).await),
                    (Some(TransactionOutcome::Committed), (saved, saved))
                );
            }
            // SeaORM has released the wrong savepoint instead of committing.
            Err(_) => assert_eq!(counts(database).await, (0, 0)),
        },
        Err(error) => {
            let refused = tx.commit().await.unwrap_err();
            for error in [error.to_string(), refused.to_string()] {
                // The database notices a lost savepoint too.
                let error = error.to_lowercase();
                assert!(error.contains("was dropped half-way") || error.contains("savepoint"), "{error}");
            }
            assert_eq!(
                (outcome(&first), counts(database).await),
                (Some(TransactionOutcome::RolledBack), (0, 0))
            );
            assert_matches!(first.save(&database.db).await, Err(SaveError::RolledBack { .. }));
        }
    }
    // The cancelled save can be repeated.
    if !was_saved {
        let before = counts(database).await.0;
        dropped.save(&database.db).await.unwrap();
        assert_eq!(counts(database).await, (before + 1, before + 1));
    }
    later.discard_events();
}

async fn a_commit_wakes_the_relay(database: &TestDatabase) {
    let accept = |_: OrderPlaced| async { Ok::<(), HandlerError>(()) };
    let router = Router::builder().on("tests.accept", accept).build().unwrap();
    let hour = Duration::from_hours(1);
    let config = RelayConfig { poll_min: hour, poll_max: hour, ..RelayConfig::default() };
    let (polled, mut first_poll) = watch::channel(0);
    let store = Interposed::new(SeaOrmStore::new(database.db.clone()), move |asked| {
        polled
            .send_modify(|count| *count += u8::from(matches!(asked, Asked::Claimed | Asked::ClaimedOrdered)));
        None
    });
    let relay = Relay::new(store, router).with_config(config);
    let (stop, stopped) = oneshot::channel::<()>();
    let running = tokio::spawn(relay.run(async { drop(stopped.await) }));
    // Otherwise the first poll could find the event. The next one is an hour later.
    drop(first_poll.wait_for(|claims| *claims >= 2).await.unwrap());
    OutboxTransaction::run(&database.db, async |tx| Order::place("A-1").save(tx).await).await.unwrap();
    until("it is dispatched", || async { database.count("outbox WHERE status = 'dispatched'").await == 1 })
        .await;
    drop(stop);
    running.await.unwrap().unwrap();
}
