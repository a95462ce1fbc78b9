use super::{execute, texts};
use outbox_core::{
    ErrorClass, HandlerError, OutboxStore, Relay, Router,
    spi::{AttemptOutcome, FailedAttempt, Mark, MarkReport, Renewal, Transition},
};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    conformance::{LEASE, When, at, claim, mark},
    database::{TestDatabase, connect, count},
    events::{OrderPlaced, placed, placed_many},
    for_each_database,
    subject::{Sql, Subject, append},
    wait::until,
};
use sea_orm::{ConnectionTrait, DbBackend, Statement, TransactionTrait};
use std::time::Duration;

for_each_database! {
    the_relay_has_no_open_transaction_while_a_handler_runs,
    an_open_claim_blocks_no_save on [mysql], // Only MySQL locks the gaps between rows.
    a_transaction_of_the_store_has_the_write_lock_before_it_reads on [sqlite],
    updates_of_claimed_rows_use_the_primary_key on [mysql],
    a_lease_that_is_lost_during_a_mark_leaves_no_history on [postgres, mysql],
    a_claim_and_a_renewal_change_no_indexed_column on [postgres],
}

async fn the_relay_has_no_open_transaction_while_a_handler_runs(database: &TestDatabase) {
    append(&database.db, &[placed(1)]).await;
    let (only, other) = (connect(&database.url, 1).await, database.db.clone());
    let store = SeaOrmStore::new(only.clone());
    let handler = move |_: OrderPlaced| {
        let (only, other) = (only.clone(), other.clone());
        async move {
            assert_eq!(count(&other, "outbox WHERE status = 'claimed'").await?, 1, "the claim is committed");
            // These wait for a lock on the row, and for the relay's only connection.
            execute(&other, "UPDATE outbox SET correlation_id = 'free'").await;
            Ok::<(), HandlerError>(only.begin().await?.commit().await?)
        }
    };
    let router = Router::builder().on("tests.look", handler).build().unwrap();
    assert_eq!(Relay::new(store, router).pass().await.unwrap().dispatched, 1);
}

async fn an_open_claim_blocks_no_save(database: &TestDatabase) {
    append(&database.db, &placed_many(3)).await;
    let saver = connect(&database.url, 1).await;
    let stall =
        "CREATE TRIGGER stall BEFORE UPDATE ON outbox FOR EACH ROW SET @free = GET_LOCK(DATABASE(), 170)";
    for sql in [stall, "DO GET_LOCK(DATABASE(), 0)", "SET innodb_lock_wait_timeout = 1"] {
        execute(&saver, sql).await;
    }
    let subject = Sql::new(database);
    let claiming = tokio::spawn(async move { claim(&subject, 9, None).await.1.len() });
    let stalled = "information_schema.processlist WHERE db = DATABASE() AND state = 'User lock'";
    until("the claim has locked its rows", async || database.count(stalled).await == 1).await;
    append(&saver, &[placed(4)]).await;
    saver.close().await.unwrap();
    assert_eq!(claiming.await.unwrap(), 3);
}

fn failure() -> Transition {
    let failed = FailedAttempt { handler: None, class: ErrorClass::Transient, error: "down".to_owned() };
    let outcome = AttemptOutcome { failed: vec![failed], ..AttemptOutcome::default() };
    Transition::Retry { delay: Duration::ZERO, outcome }
}

/// Otherwise a save that commits after the first read would make the transaction fail.
async fn a_transaction_of_the_store_has_the_write_lock_before_it_reads(database: &TestDatabase) {
    append(&database.db, &[placed(1)]).await;
    let (token, rows) = claim(&Sql::new(database), 1, at(0)).await;
    let (mut db, saver) = (database.connect().await, connect(&database.url, 1).await);
    execute(&saver, "PRAGMA busy_timeout = 0").await;
    let (sender, tries) = std::sync::mpsc::channel();
    db.set_metric_callback(move |info| {
        if info.statement.sql.starts_with("SELECT id") {
            let write = saver.execute_unprepared("BEGIN IMMEDIATE; ROLLBACK");
            let result = tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(write));
            sender.send(result.is_ok()).unwrap();
        }
    });
    mark(&Sql::with_store_on(database, db), token, &rows, &failure(), at(0)).await;
    assert_eq!(tries.try_recv(), Ok(false), "whether another connection could write");
}

/// An update that scans the table or another index can wait for the rows of open saves.
async fn updates_of_claimed_rows_use_the_primary_key(database: &TestDatabase) {
    append(&database.db, &placed_many(40)).await;
    execute(&database.db, "ANALYZE TABLE outbox").await;
    let (subject, statements) = Sql::heard(database).await;
    for transition in [Transition::Release, Transition::Dispatched] {
        let (token, rows) = claim(&subject, 40, at(0)).await;
        mark(&subject, token, &rows, &transition, at(0)).await;
    }
    let updates: Vec<_> =
        statements.take_filled().into_iter().filter(|sql| sql.starts_with("UPDATE")).collect();
    assert_eq!(updates.len(), 4, "{updates:?}");
    for sql in updates {
        let explain = Statement::from_string(DbBackend::MySql, format!("EXPLAIN FORMAT=TRADITIONAL {sql}"));
        let plan = database.db.query_one_raw(explain).await.unwrap().unwrap();
        let access = ["type", "key"].map(|column| plan.try_get::<String>("", column).unwrap_or_default());
        assert_eq!(access, ["range", "PRIMARY"], "{sql}");
    }
}

async fn a_lease_that_is_lost_during_a_mark_leaves_no_history(database: &TestDatabase) {
    let subject = Sql::new(database);
    let id = subject.append(&[placed(1)]).await[0];
    let (token, _) = claim(&subject, 1, at(0)).await;
    let takeover = database.db.begin().await.unwrap();
    execute(&takeover, "UPDATE outbox SET lease_token = message_id").await;
    let marking = tokio::spawn(async move {
        // Each try waits a second for the lock.
        loop {
            match subject
                .store()
                .mark(&[Mark { id, token, transition: failure(), is_replay: false }])
                .at(0)
                .await
            {
                Err(error) if error.is_transient() => {}
                result => break result.unwrap(),
            }
        }
    });
    until("the mark waits for the row", async || database.waiting_sessions().await == 1).await;
    takeover.commit().await.unwrap();
    assert_eq!(marking.await.unwrap(), MarkReport { marked: 0, lost: 1 });
    assert_eq!(database.count("outbox_attempts").await, 0);
}

/// That is PostgreSQL's condition for a HOT update.
async fn a_claim_and_a_renewal_change_no_indexed_column(database: &TestDatabase) {
    let subject = Sql::new(database);
    subject.append(&[placed(1)]).await;
    let indexed = "FROM outbox AS o, jsonb_each(to_jsonb(o)) WHERE key IN (
        SELECT attname FROM pg_index JOIN pg_depend ON objid = indexrelid AND refobjid = indrelid
          JOIN pg_attribute ON attrelid = indrelid AND attnum = refobjsubid
         WHERE indrelid = 'outbox'::regclass) ORDER BY key";
    let values = async || texts(&database.db, "concat(key, '=', value)", indexed).await;
    let before = values().await;
    assert!(before.contains(&"finished_at=null".to_owned()), "{before:?}");
    let (token, rows) = claim(&subject, 1, at(0)).await;
    let renewal = Renewal { rows: &[(rows[0].id, token)], lease: LEASE };
    assert_eq!(subject.store().renew(&renewal).at(9).await.unwrap().lost, []);
    assert_eq!(values().await, before);
}
