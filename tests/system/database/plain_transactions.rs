use super::{
    cancelled_saves::{Caller, Neighbour, cancel_everywhere, checking_pool},
    execute,
    interrupted::{assert_usable, slow_pool},
    save_forms::{self, Form, MAY_CONTINUE, memo, stuck, until_stuck},
    texts,
};
use futures_util::FutureExt;
use outbox_core::{HandlerError, Relay, Router};
use outbox_seaorm::{HandlerPool, Inbox, MessageId, Outbox, Raise, SaveError, SeaOrmStore, Tx};
use outbox_tests::{
    database::{Backend, TestDatabase, behind_pooler, connect},
    entities::Order,
    events::{OrderPlaced, placed_many},
    for_each_database,
    log::Log,
    wait::{TIMEOUT, polls},
};
use sea_orm::{
    ConnectionTrait, DatabaseConnection, DatabaseExecutor, DatabaseTransaction, DbErr, Set, Statement,
    StreamTrait, TransactionTrait,
};
use std::{env, panic::AssertUnwindSafe};
use tokio::time::timeout;
use tracing::Level;

// MySQL has no way to refuse a COMMIT.
for_each_database! {
    a_save_is_cancelled_alone on [sqlite, postgres],
    a_save_is_cancelled_while_a_query_runs on [sqlite, postgres],
    a_save_is_cancelled_between_other_writes on [sqlite, postgres],
    a_request_is_dropped_with_its_save_and_its_query on [sqlite, postgres],
    a_save_is_cancelled_while_a_stream_is_open on [sqlite, postgres],
    a_dropped_request_loses_no_later_write,
    a_request_that_is_dropped_at_any_wait_harms_no_later_one on [mysql],
    a_cancelled_save_is_logged_if_it_has_no_guard,
    a_failed_effect_of_the_inbox_undoes_the_saves_in_it,
    the_saves_in_an_effect_of_the_inbox_take_turns,
    saves_through_two_executors_of_one_transaction_are_both_stored,
    nothing_is_written_after_the_transaction_has_ended on [mysql],
    an_executor_of_a_pool_without_autocommit_commits_its_save on [mysql],
    a_cancelled_append_commits_all_its_events_or_none on [sqlite, postgres],
    only_a_rollback_ends_the_refusal_of_the_commit on [sqlite, postgres],
    the_commit_is_also_refused_behind_a_pooler on [postgres],
    an_extended_model_that_is_dropped_during_a_query_does_not_abort_the_process,
    a_handler_that_cancels_a_save_is_retried on [sqlite, postgres],
    a_save_that_is_repeated_after_its_cancellation_is_not_lost on [sqlite, postgres],
    a_cancelled_save_hides_no_rollback_of_an_earlier_one on [sqlite, postgres],
    without_foreign_keys_a_cancelled_save_is_logged_and_harms_no_later_request on [sqlite],
    a_save_waits_for_another_writer on [sqlite],
    seaorm_alone_loses_writes_after_a_dropped_savepoint,
}

/// The forms that use no nested transaction of SeaORM, and in which SeaORM writes no row between two hooks.
const GUARDED: [Form; 12] = [
    Form::Aggregate,
    Form::Executor,
    Form::Unit,
    Form::Raising,
    Form::Insert,
    Form::Update,
    Form::Delete,
    Form::GenericUpdate,
    Form::BulkInsert,
    Form::BulkUpdate,
    Form::BulkDelete,
    Form::Upsert,
];

impl Caller for DatabaseTransaction {
    async fn open(db: &DatabaseConnection) -> Self {
        db.begin().await.unwrap()
    }

    async fn save(&self, form: Form, id: i32) -> Result<(), SaveError> {
        match form {
            Form::Executor => {
                Order::place(&id.to_string()).save(&DatabaseExecutor::from(self)).await.map(drop)
            }
            _ => form.run(self, id).await,
        }
    }
}

/// Each neighbour gets the inbox and another quarter of the forms, or all of them with `OUTBOX_TEST_ALL_SAVE_FORMS`.
async fn cancel_on(database: &TestDatabase, neighbour: Neighbour) {
    let step = if env::var_os("OUTBOX_TEST_ALL_SAVE_FORMS").is_some() { 1 } else { 4 };
    let forms = GUARDED.into_iter().skip(neighbour as usize % step).step_by(step);
    let forms: Vec<_> = forms.chain([Form::Inbox]).collect();
    let db = slow_pool(database).await;
    cancel_everywhere::<DatabaseTransaction>(&db, &database.db, &forms, neighbour).await;
    db.close().await.unwrap();
}

async fn a_save_is_cancelled_alone(database: &TestDatabase) {
    cancel_on(database, Neighbour::Nothing).await;
}

async fn a_save_is_cancelled_while_a_query_runs(database: &TestDatabase) {
    cancel_on(database, Neighbour::Query).await;
}

async fn a_save_is_cancelled_between_other_writes(database: &TestDatabase) {
    cancel_on(database, Neighbour::Writes).await;
}

async fn a_request_is_dropped_with_its_save_and_its_query(database: &TestDatabase) {
    cancel_on(database, Neighbour::DroppedQuery).await;
}

async fn a_save_is_cancelled_while_a_stream_is_open(database: &TestDatabase) {
    cancel_on(database, Neighbour::Stream).await;
}

async fn a_dropped_request_loses_no_later_write(database: &TestDatabase) {
    save_forms::create_table(&database.db).await;
    let db = connect(&database.url, 1).await;
    drop_a_request_during_a_stream(database, &db).await;
    db.close().await.unwrap();
}

async fn drop_a_request_during_a_stream(database: &TestDatabase, db: &DatabaseConnection) {
    let tx = db.begin().await.unwrap();
    let mut save = Box::pin(stuck().insert(&tx));
    until_stuck(&mut save).await;
    let stream = tx.stream_raw(Statement::from_string(db.get_database_backend(), "SELECT 1")).await.unwrap();
    let dropped = std::panic::catch_unwind(AssertUnwindSafe(|| drop(save)));
    drop(stream);
    drop(tx);
    assert_usable(database, db, "later").await;
    assert!(dropped.is_ok());
    assert_eq!(database.count("memos").await, 0);
}

/// The statements are prepared beforehand: MySQL's driver survives no cancellation of that step, with or without a save.
async fn a_request_that_is_dropped_at_any_wait_harms_no_later_one(database: &TestDatabase) {
    save_forms::create_table(&database.db).await;
    let db = slow_pool(database).await;
    let mut ids = 1..;
    for form in GUARDED.into_iter().chain([Form::Inbox]) {
        let mut prepared_on = Vec::new();
        for (waits, id) in (1..).zip(&mut ids) {
            let name = format!("{form:?}, {waits} waits");
            form.prepare(&database.db, id).await;
            // The pool may have replaced its connection after the last cancellation.
            let session = texts(&db, "CONNECTION_ID()", "").await;
            if session != prepared_on {
                let tx = db.begin().await.unwrap();
                tx.save(form, id).await.unwrap();
                tx.rollback().await.unwrap();
                prepared_on = session;
            }
            let tx = db.begin().await.unwrap();
            let mut save = Box::pin(tx.save(form, id));
            let has_ended = polls(waits, &mut save).await.map(Result::unwrap).is_some();
            // The query has the connection, or waits for it.
            let mut query = tx.execute_unprepared("DO 0");
            if query.as_mut().now_or_never().is_some() || id % 2 == 0 {
                query = Box::pin(std::future::pending());
            }
            let dropped = std::panic::catch_unwind(AssertUnwindSafe(|| drop(save)));
            drop(query);
            drop(tx);
            assert_usable(database, &db, &format!("{name} {id}")).await;
            assert!(dropped.is_ok(), "{name}");
            assert_eq!(form.is_stored(&database.db, id).await, Some(false), "{name}");
            assert_eq!(database.count("outbox").await, 0, "{name}");
            if has_ended {
                break;
            }
        }
    }
    db.close().await.unwrap();
}

async fn a_cancelled_save_is_logged_if_it_has_no_guard(database: &TestDatabase) {
    save_forms::create_table(&database.db).await;
    let (log, _guard) = Log::start(Level::WARN);
    let warnings = || log.text().matches("a save was cancelled").count();
    until_stuck(stuck().raising(OrderPlaced { order_id: 1, total_cents: 0 }).insert(&database.db)).await;
    let tx = database.db.begin().await.unwrap();
    Order::place("twice").save(&tx).await.unwrap();
    Order::place("twice").save(&tx).await.unwrap_err();
    assert_eq!(warnings(), 0, "{}", log.text());
    until_stuck(stuck().insert(&tx)).await;
    assert_eq!(warnings(), usize::from(database.backend == Backend::MySql), "{}", log.text());
}

async fn a_failed_effect_of_the_inbox_undoes_the_saves_in_it(database: &TestDatabase) {
    save_forms::create_table(&database.db).await;
    let tx = database.db.begin().await.unwrap();
    Order::place("before").save(&tx).await.unwrap();
    let effect = async |tx: &DatabaseTransaction| {
        Order::place("inside").save(tx).await?;
        until_stuck(stuck().insert(tx)).await;
        Err::<(), _>(SaveError::from(DbErr::Custom("timeout".into())))
    };
    Inbox::new().once(&tx, "tests", MessageId::new(), effect).await.unwrap_err();
    tx.commit().await.unwrap();
    for (table, rows) in [("orders", 1), ("outbox", 1), ("memos", 0), ("outbox_inbox", 0)] {
        assert_eq!(database.count(table).await, rows, "{table}");
    }
}

/// Otherwise the rollback of a failed save would undo a part of another.
async fn the_saves_in_an_effect_of_the_inbox_take_turns(database: &TestDatabase) {
    let db = slow_pool(database).await;
    let tx = db.begin().await.unwrap();
    Order::place("taken").save(&tx).await.unwrap();
    let save = async |tx: &DatabaseTransaction, code: &str| Order::place(code).save(tx).await.is_ok();
    let effect = async |tx: &DatabaseTransaction| {
        Ok::<_, SaveError>(tokio::join!(save(tx, "a"), save(tx, "taken"), save(tx, "b")))
    };
    let once = Inbox::new().once(&tx, "tests", MessageId::new(), effect);
    let all = Box::pin(async { tokio::join!(once, save(&tx, "taken"), save(&tx, "c")) });
    let (inside, taken, outside) = timeout(TIMEOUT, all).await.unwrap();
    assert_eq!((inside.unwrap().done(), taken, outside), (Some((true, false, true)), false, true));
    tx.commit().await.unwrap();
    for (table, rows) in [("orders", 4), ("outbox", 4), ("outbox_inbox", 1)] {
        assert_eq!(database.count(table).await, rows, "{table}");
    }
    db.close().await.unwrap();
}

/// These saves don't take turns, so the first one ends before the savepoint of the second.
async fn saves_through_two_executors_of_one_transaction_are_both_stored(database: &TestDatabase) {
    let db = slow_pool(database).await;
    let tx = db.begin().await.unwrap();
    let save = async |code: &str| Order::place(code).save(&DatabaseExecutor::from(&tx)).await;
    Box::pin(async { tokio::try_join!(save("a"), save("b")) }).await.unwrap();
    tx.commit().await.unwrap();
    assert_eq!((database.count("orders").await, database.count("outbox").await), (2, 2));
    db.close().await.unwrap();
}

/// As after a deadlock, MySQL would commit each statement by itself.
async fn nothing_is_written_after_the_transaction_has_ended(database: &TestDatabase) {
    save_forms::create_table(&database.db).await;
    for (form, id) in GUARDED.into_iter().chain([Form::Inbox]).zip(1..) {
        form.prepare(&database.db, id).await;
        let tx = database.db.begin().await.unwrap();
        execute(&tx, "ROLLBACK").await;
        tx.save(form, id).await.unwrap_err();
        assert_eq!(form.is_stored(&database.db, id).await, Some(false), "{form:?}");
        assert_eq!(database.count("outbox").await, 0, "{form:?}");
    }
}

/// A savepoint then outlives its statement, as in a transaction.
async fn an_executor_of_a_pool_without_autocommit_commits_its_save(database: &TestDatabase) {
    let db = connect(&database.url, 1).await;
    execute(&db, "SET autocommit = 0").await;
    Order::place("a").save(&DatabaseExecutor::from(&db)).await.unwrap();
    assert_eq!((database.count("orders").await, database.count("outbox").await), (1, 1));
    db.close().await.unwrap();
}

/// 40 events take two statements.
async fn a_cancelled_append_commits_all_its_events_or_none(database: &TestDatabase) {
    let db = slow_pool(database).await;
    for waits in 1.. {
        execute(&database.db, "DELETE FROM outbox").await;
        let tx = db.begin().await.unwrap();
        let appended = polls(waits, Outbox::new().append_envelopes(&tx, &placed_many(40))).await;
        let is_committed = tx.commit().await.is_ok();
        let stored = database.count("outbox").await;
        assert!(stored == 0 || (stored == 40 && is_committed), "{waits} waits: {stored}");
        if let Some(appended) = appended {
            assert!(appended.is_ok() && stored == 40, "{appended:?}");
            break;
        }
    }
    db.close().await.unwrap();
}

async fn only_a_rollback_ends_the_refusal_of_the_commit(database: &TestDatabase) {
    assert_commits_are_refused(database, &database.url).await;
}

async fn the_commit_is_also_refused_behind_a_pooler(database: &TestDatabase) {
    assert_commits_are_refused(database, &format!("{}?statement-cache-capacity=0", behind_pooler(database)))
        .await;
}

async fn assert_commits_are_refused(database: &TestDatabase, url: &str) {
    save_forms::create_table(&database.db).await;
    let db = connect(url, 1).await;
    for case in ["later save", "failed save", "released", "rolled back"] {
        let tx = db.begin().await.unwrap();
        Order::place(case).save(&tx).await.unwrap();
        let nested = tx.begin().await.unwrap();
        until_stuck(stuck().insert(&nested)).await;
        match case {
            "later save" => drop(Order::place("later").save(&nested).await.unwrap()),
            "failed save" => drop(Order::place(case).save(&nested).await.unwrap_err()),
            _ => {}
        }
        if case == "rolled back" { nested.rollback().await } else { nested.commit().await }.unwrap();
        let committed = tx.commit().await.map_err(|error| error.to_string());
        let reason = if database.backend == Backend::Postgres { "was cancelled" } else { "FOREIGN KEY" };
        let is_refused = committed.as_ref().is_err_and(|error| error.contains(reason));
        assert_eq!(is_refused, case != "rolled back", "{case}: {committed:?}");
        let stored = [database.count("orders").await, database.count("outbox").await];
        assert_eq!((stored, database.count("memos").await), ([i64::from(!is_refused); 2], 0), "{case}");
        assert_usable(database, &db, case).await;
    }
    db.close().await.unwrap();
}

/// SeaORM's own nested transaction still panics. A second one would panic during that panic.
async fn an_extended_model_that_is_dropped_during_a_query_does_not_abort_the_process(
    database: &TestDatabase,
) {
    save_forms::create_table(&database.db).await;
    let db = checking_pool(&database.url).await;
    let tx = db.begin().await.unwrap();
    let mut save = Box::pin(stuck().into_ex().insert(&tx));
    until_stuck(&mut save).await;
    let stream = tx.stream_raw(Statement::from_string(db.get_database_backend(), "SELECT 1")).await.unwrap();
    std::panic::catch_unwind(AssertUnwindSafe(|| drop(save))).unwrap_err();
    drop(stream);
    drop(tx);
    assert_usable(database, &db, "later").await;
    assert_eq!(database.count("memos").await, 0);
    db.close().await.unwrap();
}

async fn a_handler_that_cancels_a_save_is_retried(database: &TestDatabase) {
    save_forms::create_table(&database.db).await;
    Order::place("first").save(&database.db).await.unwrap();
    let cancels = async |_: OrderPlaced, tx: Tx| {
        until_stuck(stuck().insert(tx.begin_plain().await?)).await;
        Ok::<_, HandlerError>(())
    };
    let pool = HandlerPool::new(database.connect().await);
    let router = Router::builder().state(pool).on("tests.cancels", cancels).build().unwrap();
    let report = Relay::new(SeaOrmStore::new(database.db.clone()), router).pass().await.unwrap();
    assert_eq!((report.retried, database.count("memos").await), (1, 0), "{report:?}");
}

/// The repeat can find the events of the cancelled save, which are never committed.
async fn a_save_that_is_repeated_after_its_cancellation_is_not_lost(database: &TestDatabase) {
    let db = slow_pool(database).await;
    for waits in 1.. {
        let mut order = Order::from(Order::place(&waits.to_string()).save(&db).await.unwrap());
        order.ship("DHL");
        let tx = db.begin().await.unwrap();
        if polls(waits, order.save(&tx)).await.is_some() {
            break;
        }
        let repeated = order.save(&tx).await;
        tx.rollback().await.unwrap();
        match order.save(&db).await {
            Ok(saved) => assert_eq!(saved.status, "shipped"),
            Err(SaveError::RolledBack { .. }) if repeated.is_ok() => {}
            Err(error) => panic!("{waits} waits: {error}"),
        }
    }
    db.close().await.unwrap();
}

async fn a_cancelled_save_hides_no_rollback_of_an_earlier_one(database: &TestDatabase) {
    let db = slow_pool(database).await;
    for waits in 1.. {
        let mut order = Order::from(Order::place(&waits.to_string()).save(&db).await.unwrap());
        let tx = db.begin().await.unwrap();
        order.ship("DHL");
        order.save(&tx).await.unwrap();
        order.number(1);
        let has_ended = polls(waits, order.save(&tx)).await.is_some();
        tx.rollback().await.unwrap();
        let retried = order.save(&db).await;
        assert!(matches!(retried, Err(SaveError::RolledBack { .. })), "{waits} waits: {retried:?}");
        if has_ended {
            break;
        }
    }
    db.close().await.unwrap();
}

async fn without_foreign_keys_a_cancelled_save_is_logged_and_harms_no_later_request(database: &TestDatabase) {
    save_forms::create_table(&database.db).await;
    let db = connect(&database.url, 1).await;
    execute(&db, "PRAGMA foreign_keys = OFF").await;
    let tx = db.begin().await.unwrap();
    Order::place("twice").save(&tx).await.unwrap();
    Order::place("twice").save(&tx).await.unwrap_err();
    tx.commit().await.unwrap();
    assert_eq!((database.count("orders").await, database.count("outbox").await), (1, 1));

    let tx = db.begin().await.unwrap();
    execute(&tx, "ROLLBACK").await;
    Order::place("after the end").save(&tx).await.unwrap_err();
    execute(&tx, "BEGIN").await;
    tx.rollback().await.unwrap();

    let (log, _guard) = Log::start(Level::WARN);
    drop_a_request_during_a_stream(database, &db).await;
    assert_eq!(log.text().matches("a save was cancelled").count(), 1, "{}", log.text());
    db.close().await.unwrap();
}

/// A transaction that has read the main database fails if another one writes before it.
async fn a_save_waits_for_another_writer(database: &TestDatabase) {
    save_forms::create_table(&database.db).await;
    let db = connect(&database.url, 1).await;
    let tx = db.begin().await.unwrap();
    let executor = DatabaseExecutor::from(&tx);
    let mut save = Box::pin(memo::ActiveModel { text: Set("waiting".into()), ..stuck() }.insert(&executor));
    until_stuck(&mut save).await;
    execute(&database.db, "INSERT INTO notes VALUES ('other', '')").await;
    MAY_CONTINUE.notify_one();
    save.await.unwrap();
    tx.commit().await.unwrap();
    assert_eq!(database.count("memos").await, 1);
    db.close().await.unwrap();
}

/// If this fails, SeaORM has been fixed, and `docs/limits.md` and the guards may be out of date.
async fn seaorm_alone_loses_writes_after_a_dropped_savepoint(database: &TestDatabase) {
    assert_eq!(super::upstream::stored_writes(&database.url).await, Ok(0));
}
