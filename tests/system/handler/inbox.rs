use outbox_core::MessageId;
use outbox_seaorm::{Inbox, Once, OutboxTransaction, SaveError, TableNames, inbox::InboxError};
use outbox_tests::{
    conformance::When,
    database::{Backend, SESSIONS, TestDatabase, begin_immediate},
    entities::{Order, notes},
    for_each_database,
    statements::Statements,
    wait::until,
};
use sea_orm::{
    ActiveModelTrait, ConnectionTrait, DatabaseConnection, DbErr, Set, TransactionTrait, prelude::Uuid,
};
use std::{assert_matches, sync::Arc, time::Duration};
use tokio::{
    sync::{Barrier, oneshot},
    task::JoinSet,
};

for_each_database! {
    a_repeated_message_has_no_second_effect,
    the_effect_and_its_record_share_the_callers_transaction,
    a_failed_effect_leaves_no_record_and_a_usable_transaction,
    each_consumer_handles_a_message_once,
    concurrent_copies_have_one_effect,
    concurrent_copies_in_the_callers_transactions_have_one_effect,
    copies_that_wait_for_a_failing_one_have_one_effect,
    a_batch_effect_sees_only_new_messages_in_order,
    a_batch_is_recorded_in_one_statement_except_on_mysql,
    overlapping_batches_handle_each_message_once,
    an_invalid_consumer_name_is_refused_without_a_query,
    a_missing_inbox_table_is_reported_with_instructions,
    the_inbox_purge_deletes_old_records_in_batches,
    a_purged_message_is_handled_again,
    inboxes_with_different_table_names_are_independent,
    an_effect_can_save_an_aggregate,
    a_message_is_handled_again_if_its_effect_was_not_stored,
}

/// Inserts a row that can be counted.
async fn effect(tx: &impl ConnectionTrait) -> Result<(), DbErr> {
    let note = notes::ActiveModel { title: Set(Uuid::now_v7().to_string()), body: Set("x".into()) };
    note.insert(tx).await.map(drop)
}

async fn counts(database: &TestDatabase) -> (i64, i64) {
    (database.count("notes").await, database.count("outbox_inbox").await)
}

const INBOX: Inbox = Inbox::new();

async fn a_repeated_message_has_no_second_effect(database: &TestDatabase) {
    let (id, other) = (MessageId::new(), MessageId::new());
    for expected in [Once::Done(()), Once::Duplicate, Once::Duplicate] {
        assert_eq!(INBOX.once_in(&database.db, "a", id, async |tx| effect(tx).await).await, Ok(expected));
    }
    // Also within one transaction.
    let tx = begin_immediate(&database.db).await;
    for expected in [Once::Done(7), Once::Duplicate] {
        let once = INBOX.once(&tx, "a", other, async |tx| effect(tx).await.map(|()| 7)).await;
        assert_eq!(once, Ok(expected));
    }
    tx.commit().await.unwrap();
    assert_eq!(counts(database).await, (2, 2));
}

async fn a_message_is_handled_again_if_its_effect_was_not_stored(database: &TestDatabase) {
    let id = MessageId::new();
    let careless = async |tx: &OutboxTransaction| {
        effect(tx).await?;
        assert!(tx.execute_unprepared("INSERT INTO no_such_table VALUES (1)").await.is_err());
        Ok::<_, SaveError>(())
    };
    let once = INBOX.once_in(&database.db, "a", id, careless).await;
    assert_eq!(once.is_err(), database.backend == Backend::Postgres, "{once:?}");
    let again = INBOX.once_in(&database.db, "a", id, async |tx| effect(tx).await).await;
    assert!(again.is_ok(), "{again:?}");
    assert_eq!(counts(database).await, (1, 1));
}

async fn the_effect_and_its_record_share_the_callers_transaction(database: &TestDatabase) {
    let id = MessageId::new();
    for way in ["rollback", "drop", "commit"] {
        let tx = begin_immediate(&database.db).await;
        let once = INBOX.once(&tx, "a", id, async |tx| effect(tx).await).await;
        assert_eq!(once, Ok(Once::Done(())), "{way}: after a rollback it is not a duplicate");
        match way {
            "rollback" => tx.rollback().await.unwrap(),
            "drop" => drop(tx),
            _ => tx.commit().await.unwrap(),
        }
        let expected = i64::from(way == "commit");
        assert_eq!(counts(database).await, (expected, expected), "{way}");
    }
}

async fn a_failed_effect_leaves_no_record_and_a_usable_transaction(database: &TestDatabase) {
    let id = MessageId::new();
    let fails = async |tx: &_, at_the_database: bool| {
        effect(tx).await?;
        if at_the_database {
            // On PostgreSQL this makes the transaction unusable until a rollback to a savepoint.
            ConnectionTrait::execute_unprepared(tx, "INSERT INTO nowhere VALUES (1)").await?;
        }
        Err::<(), _>(DbErr::Custom("mine".to_owned()))
    };
    for at_the_database in [false, true] {
        let failed = INBOX.once_in(&database.db, "a", id, async |tx: &OutboxTransaction| {
            effect(tx).await?;
            Err::<(), _>(DbErr::Custom("mine".to_owned()))
        });
        assert_eq!(failed.await, Err(DbErr::Custom("mine".to_owned())));
        let tx = begin_immediate(&database.db).await;
        assert!(INBOX.once(&tx, "a", id, async |tx| fails(tx, at_the_database).await).await.is_err());
        effect(&tx).await.unwrap();
        tx.commit().await.unwrap();
    }
    assert_eq!(counts(database).await, (2, 0), "only the rows of the caller");
    assert_eq!(INBOX.once_in(&database.db, "a", id, async |tx| effect(tx).await).await, Ok(Once::Done(())));
}

async fn each_consumer_handles_a_message_once(database: &TestDatabase) {
    let id = MessageId::new();
    let mut copies = JoinSet::new();
    let start = Arc::new(Barrier::new(8));
    for copy in 0..8 {
        let (db, start) = (database.db.clone(), start.clone());
        // Names that a case-insensitive collation would treat as equal.
        let consumer = ["mail", "Mail"][copy % 2];
        copies.spawn(async move {
            start.wait().await;
            INBOX.once_in(&db, consumer, id, async |tx| effect(tx).await).await.map(Once::done)
        });
    }
    let done = copies.join_all().await.into_iter().filter_map(Result::unwrap).count();
    assert_eq!((done, counts(database).await), (2, (2, 2)));
}

async fn concurrent_copies_have_one_effect(database: &TestDatabase) {
    for _ in 0..5 {
        let (before, _) = counts(database).await;
        let (id, start) = (MessageId::new(), Arc::new(Barrier::new(8)));
        let mut copies = JoinSet::new();
        for _ in 0..8 {
            let (db, start) = (database.db.clone(), start.clone());
            copies.spawn(async move {
                start.wait().await;
                INBOX.once_in(&db, "a", id, async |tx| effect(tx).await).await.map(Once::done)
            });
        }
        let done = copies.join_all().await.into_iter().filter_map(Result::unwrap).count();
        assert_eq!((done, counts(database).await.0 - before), (1, 1));
    }
}

async fn concurrent_copies_in_the_callers_transactions_have_one_effect(database: &TestDatabase) {
    let (id, start) = (MessageId::new(), Arc::new(Barrier::new(6)));
    let mut copies = JoinSet::new();
    for _ in 0..6 {
        let (db, start) = (database.db.clone(), start.clone());
        copies.spawn(async move {
            start.wait().await;
            let tx = begin_immediate(&db).await;
            let once = INBOX.once(&tx, "a", id, async |tx| effect(tx).await).await;
            tx.commit().await?;
            once.map(Once::done)
        });
    }
    let done = copies.join_all().await.into_iter().filter_map(Result::unwrap).count();
    assert_eq!((done, counts(database).await), (1, (1, 1)));
}

/// Number of sessions that wait to insert a record. SQLite doesn't show them, so it is assumed there.
async fn waiting(database: &TestDatabase) -> i64 {
    match database.backend {
        Backend::Postgres => {
            let waits = "pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";
            database.count(waits).await
        }
        Backend::MySql => {
            let waits = "db = DATABASE() AND info LIKE 'INSERT INTO `outbox_inbox`%'";
            database.count(&format!("{SESSIONS} WHERE {waits}")).await
        }
        Backend::Sqlite => 5,
    }
}

async fn copies_that_wait_for_a_failing_one_have_one_effect(database: &TestDatabase) {
    let id = MessageId::new();
    let db = database.db.clone();
    let (recorded, is_recorded) = oneshot::channel::<()>();
    let (fail, must_fail) = oneshot::channel::<()>();
    let first = tokio::spawn(async move {
        let fails = async |tx: &OutboxTransaction| {
            effect(tx).await?;
            recorded.send(()).unwrap();
            drop(must_fail.await);
            Err::<(), _>(DbErr::Custom("mine".to_owned()))
        };
        INBOX.once_in(&db, "a", id, fails).await
    });
    is_recorded.await.unwrap();
    let mut copies = JoinSet::new();
    for _ in 0..5 {
        let db = database.db.clone();
        copies.spawn(async move {
            INBOX.once_in(&db, "a", id, async |tx| effect(tx).await).await.map(Once::done)
        });
    }
    until("all copies wait", || async { waiting(database).await == 5 }).await;
    fail.send(()).unwrap();
    assert_eq!(first.await.unwrap(), Err(DbErr::Custom("mine".to_owned())));
    // On MySQL they deadlock, and all but one are retried.
    let done = copies.join_all().await.into_iter().filter_map(Result::unwrap).count();
    assert_eq!((done, counts(database).await), (1, (1, 1)));
}

async fn a_batch_effect_sees_only_new_messages_in_order(database: &TestDatabase) {
    let mut ids: Vec<_> = (0..4).map(|_| MessageId::new()).collect();
    ids.reverse();
    let tx = begin_immediate(&database.db).await;
    let seen = async |_: &_, fresh: &[MessageId]| Ok::<_, InboxError>(fresh.to_vec());
    let once = INBOX.once_many(&tx, "a", &[ids[1], ids[2], ids[1]], seen).await.unwrap();
    assert_eq!(once, Once::Done(vec![ids[1], ids[2]]));
    let once = INBOX.once_many(&tx, "a", &ids, seen).await.unwrap();
    assert_eq!(once, Once::Done(vec![ids[0], ids[3]]));
    assert!(INBOX.once_many(&tx, "a", &ids, seen).await.unwrap().is_duplicate());
    assert!(INBOX.once_many(&tx, "a", &[], seen).await.unwrap().is_duplicate());
    let fails = async |_: &_, _: &[MessageId]| Err::<(), _>(DbErr::Custom("mine".to_owned()));
    let more = [ids[0], MessageId::new()];
    INBOX.once_many(&tx, "a", &more, fails).await.unwrap_err();
    tx.commit().await.unwrap();
    assert_eq!(database.count("outbox_inbox").await, 4);
}

async fn a_batch_is_recorded_in_one_statement_except_on_mysql(database: &TestDatabase) {
    let mut db = database.connect().await;
    let statements = Statements::listen(&mut db);
    let ids: Vec<_> = (0..32).map(|_| MessageId::new()).collect();
    let done = OutboxTransaction::run(&db, async |tx| {
        INBOX.once_many(tx, "a", &ids, async |_, fresh| Ok::<_, DbErr>(fresh.len())).await
    });
    assert_eq!(done.await, Ok(Once::Done(32)));
    let expected = if database.backend == Backend::MySql { 32 } else { 1 };
    assert_eq!((statements.take().len(), database.count("outbox_inbox").await), (expected, 32));
}

async fn overlapping_batches_handle_each_message_once(database: &TestDatabase) {
    let ids: Vec<_> = (0..30).map(|_| MessageId::new()).collect();
    let start = Arc::new(Barrier::new(4));
    let mut batches = JoinSet::new();
    for batch in 0..4 {
        let (db, start, mut ids) = (database.db.clone(), start.clone(), ids.clone());
        if batch % 2 == 1 {
            ids.reverse();
        }
        batches.spawn(async move {
            start.wait().await;
            let handled = OutboxTransaction::run(&db, async |tx| {
                let count = async |_: &_, fresh: &[MessageId]| Ok::<_, SaveError>(fresh.len());
                INBOX.once_many(tx, "a", &ids, count).await
            });
            handled.await.unwrap().done().unwrap_or(0)
        });
    }
    let handled: usize = batches.join_all().await.into_iter().sum();
    assert_eq!((handled, database.count("outbox_inbox").await), (30, 30));
}

async fn an_invalid_consumer_name_is_refused_without_a_query(database: &TestDatabase) {
    let mut db = database.connect().await;
    let statements = Statements::listen(&mut db);
    let tx = db.begin().await.unwrap();
    for name in ["", "a ", "a\0b", &"x".repeat(201)] {
        let never = async |_: &OutboxTransaction| -> Result<(), InboxError> { panic!("the effect ran") };
        let error = INBOX.once_in(&db, name, MessageId::new(), never).await.unwrap_err();
        assert_matches!(error, InboxError::Consumer { .. });
        assert!(error.to_string().contains("use another name"), "{error}");
        let never = async |_: &_| -> Result<(), InboxError> { panic!("the effect ran") };
        let error = INBOX.once(&tx, name, MessageId::new(), never).await.unwrap_err();
        assert_matches!(error, InboxError::Consumer { .. });
    }
    tx.rollback().await.unwrap();
    assert_eq!(statements.take(), [""; 0]);
}

async fn a_missing_inbox_table_is_reported_with_instructions(database: &TestDatabase) {
    database.db.execute_unprepared("DROP TABLE outbox_inbox").await.unwrap();
    let never = async |_: &OutboxTransaction| -> Result<(), InboxError> { panic!("the effect ran") };
    let error = INBOX.once_in(&database.db, "a", MessageId::new(), never).await.unwrap_err();
    assert_matches!(error, InboxError::Schema(_));
    assert!(error.to_string().contains("run the migrations"), "{error}");
}

/// Deletes the records that will be older than a day after a number of days, in batches of two.
async fn purge_after(days: i64, inbox: Inbox, db: &DatabaseConnection) -> u64 {
    let now = Some(chrono::Utc::now() + chrono::TimeDelta::days(days));
    inbox.purge_in_batches(db, Duration::from_hours(24), 2).when(now).await.unwrap()
}

async fn the_inbox_purge_deletes_old_records_in_batches(database: &TestDatabase) {
    let mut db = database.connect().await;
    let statements = Statements::listen(&mut db);
    for _ in 0..5 {
        assert_eq!(
            INBOX.once_in(&db, "a", MessageId::new(), async |tx| effect(tx).await).await,
            Ok(Once::Done(()))
        );
    }
    // With the database's clock.
    assert_eq!(INBOX.purge(&db, Duration::from_hours(1)).await.unwrap(), 0);
    assert_eq!(purge_after(0, INBOX, &db).await, 0);
    statements.take();
    assert_eq!(purge_after(2, INBOX, &db).await, 5);
    let batches = statements.take().iter().filter(|sql| sql.contains("DELETE")).count();
    assert_eq!((batches, database.count("outbox_inbox").await), (3, 0));
}

async fn a_purged_message_is_handled_again(database: &TestDatabase) {
    let (db, id) = (&database.db, MessageId::new());
    assert_eq!(INBOX.once_in(db, "a", id, async |tx| effect(tx).await).await, Ok(Once::Done(())));
    assert_eq!(purge_after(2, INBOX, db).await, 1);
    assert_eq!(INBOX.once_in(db, "a", id, async |tx| effect(tx).await).await, Ok(Once::Done(())));
    assert_eq!(counts(database).await, (2, 1));
}

async fn inboxes_with_different_table_names_are_independent(database: &TestDatabase) {
    const OTHER: TableNames = TableNames::new().prefix("other_");
    OTHER.migrate(&database.db).await.unwrap();
    let id = MessageId::new();
    for inbox in [Inbox::default(), OTHER.inbox()] {
        let once = inbox.once_in(&database.db, "a", id, async |tx| effect(tx).await).await;
        assert_eq!(once, Ok(Once::Done(())));
    }
    assert_eq!(purge_after(2, OTHER.inbox(), &database.db).await, 1);
    assert_eq!((database.count("outbox_inbox").await, database.count("other_outbox_inbox").await), (1, 0));
}

async fn an_effect_can_save_an_aggregate(database: &TestDatabase) {
    let (db, id) = (database.db.clone(), MessageId::new());
    let saved = tokio::spawn(async move {
        let mut orders = [Order::place("A-1"), Order::place("A-2")];
        let mut outcomes = Vec::new();
        for order in &mut orders {
            outcomes.push(INBOX.once_in(&db, "a", id, async |tx| order.save(tx).await.map(drop)).await?);
        }
        orders[1].discard_events();
        // The aggregate knows that its transaction was committed.
        orders[0].ship("DHL");
        orders[0].save(&db).await?;
        Ok::<_, SaveError>(outcomes)
    });
    assert_eq!(saved.await.unwrap().unwrap(), [Once::Done(()), Once::Duplicate]);
    assert_eq!((database.count("orders").await, database.count("outbox").await), (1, 2));
}
