use super::{
    accepting, booked, booking, claim_ordered, execute, findings, keyed, mixed, short_lease, texts,
    until_unfinished,
};
use outbox_core::{
    HandlerError, OutboxStore, Relay, RelayConfig, Retention, Router,
    operate::{Purge, PurgeTarget},
    spi::{AttemptOutcome, Mark, MarksHeldUp, Transition},
};
use outbox_seaorm::{Outbox, SeaOrmStore};
use outbox_tests::{
    conformance::{When, at, claim, mark},
    database::{Backend, TestDatabase, connect},
    events::{OrderPlaced, placed, placed_many},
    for_each_server,
    running::{Running, fast},
    subject::{Sql, Subject, append},
    wait::{TIMEOUT, until},
};
use sea_orm::{DatabaseTransaction, IsolationLevel, TransactionTrait};
use std::{error::Error, sync::Arc, time::Duration};
use tokio::{sync::mpsc, time::timeout};

for_each_server! {
    an_open_save_holds_up_no_delivery,
    an_open_save_holds_up_no_mark_and_no_purge,
    a_locked_row_holds_up_only_the_marks_behind_it,
    many_locked_rows_hold_up_no_others_and_are_marked_later,
    a_locked_key_with_a_backlog_hides_no_other_key,
    a_key_keeps_its_order_whichever_of_its_rows_is_locked,
}

async fn open_save(database: &TestDatabase) -> DatabaseTransaction {
    let tx = database.db.begin().await.unwrap();
    Outbox::new().append_envelopes(&tx, &[keyed(0, "open")]).await.unwrap();
    tx
}

async fn lock(database: &TestDatabase, id: impl std::fmt::Display) -> DatabaseTransaction {
    let tx = database.db.begin().await.unwrap();
    execute(&tx, &format!("SELECT id FROM outbox WHERE id = {id} FOR UPDATE")).await;
    tx
}

async fn an_open_save_holds_up_no_delivery(database: &TestDatabase) {
    let open = open_save(database).await;
    append(&database.db, &mixed(1..41)).await;
    let retention = Retention { dispatched: Some(Duration::ZERO), ..Retention::default() };
    let running =
        Running::start(accepting(&database.db).with_config(RelayConfig { retention, ..short_lease() }));
    until_unfinished(&database.db, 0).await;
    // It holds nothing that a relay needs.
    assert_eq!(findings(&database.db, "rows-locked").await, []);
    open.commit().await.unwrap();
    until_unfinished(&database.db, 0).await;
    running.stop().await;
}

/// With nearly all rows of a table in one statement, an optimizer prefers to scan it.
async fn an_open_save_holds_up_no_mark_and_no_purge(database: &TestDatabase) {
    let (db, open) = (connect(&database.url, 1).await, open_save(database).await);
    if database.backend == Backend::MySql {
        execute(&db, "SET innodb_lock_wait_timeout = 1").await;
    }
    let subject = Sql::on(db);
    let retry = Transition::Retry { delay: Duration::ZERO, outcome: AttemptOutcome::default() };
    for rows in [40, 1_100] {
        append(&database.db, &placed_many(rows)).await;
        let rows = rows.unsigned_abs();
        for transition in [Transition::Release, retry.clone(), Transition::Dispatched] {
            let (token, claimed) = claim(&subject, rows, at(0)).await;
            let report = mark(&subject, token, &claimed, &transition, at(0));
            let report = timeout(TIMEOUT, report).await.unwrap();
            assert_eq!(report.marked, u64::from(rows), "{transition:?}");
        }
        let purge = Purge { target: PurgeTarget::Dispatched, older_than: Duration::ZERO, limit: rows };
        assert_eq!(subject.store().purge(&purge).at(9).await.unwrap().rows, u64::from(rows));
    }
    append(&database.db, &mixed(0..20)).await;
    let purge = Purge { target: PurgeTarget::Keys, older_than: Duration::ZERO, limit: 99 };
    assert_eq!(subject.store().purge(&purge).at(9).await.unwrap().rows, 10);
    open.rollback().await.unwrap();
}

async fn a_locked_row_holds_up_only_the_marks_behind_it(database: &TestDatabase) {
    let subject = Sql::new(database);
    let events = [keyed(1, "a"), keyed(2, "a"), keyed(3, "a"), keyed(4, "b"), keyed(5, "c"), placed(6)];
    let ids = subject.append(&events).await;
    let claims = [claim_ordered(&subject, 20, at(0)).await, claim(&subject, 9, at(0)).await];
    let mut marks = Vec::new();
    for (token, rows) in claims {
        let mark = |id| Mark { id, token, transition: Transition::Dispatched, is_replay: false };
        marks.extend(rows.iter().map(|row| mark(row.id)));
    }
    marks[4].transition = Transition::Release;
    let holder = lock(database, ids[1]).await;
    let error = subject.store().mark(&marks).at(0).await.unwrap_err();
    let held_up = error.source().unwrap().downcast_ref::<MarksHeldUp>();
    assert_eq!(held_up, Some(&MarksHeldUp { rows: [ids[1], ids[2]].into(), lost: 0 }));
    let waiting = texts(&database.db, "id", "FROM outbox WHERE status = 'claimed' ORDER BY id").await;
    assert_eq!(waiting, [ids[1].to_string(), ids[2].to_string()]);
    holder.rollback().await.unwrap();
}

/// More rows than a relay has writes of marks.
async fn many_locked_rows_hold_up_no_others_and_are_marked_later(database: &TestDatabase) {
    let db = &database.db;
    let holder = Arc::new(db.begin_with_config(Some(IsolationLevel::ReadCommitted), None).await.unwrap());
    let (calls, mut called) = mpsc::unbounded_channel();
    let locking = Arc::downgrade(&holder);
    let handler = move |event: OrderPlaced| {
        let (calls, locking) = (calls.clone(), locking.clone());
        async move {
            if let Some(holder) = locking.upgrade().filter(|_| event.order_id < 8) {
                execute(
                    &*holder,
                    &format!("SELECT id FROM outbox WHERE id = {} FOR UPDATE", event.order_id + 1),
                )
                .await;
            }
            calls.send(event.order_id).map_err(HandlerError::transient)
        }
    };
    let router = Router::builder().on("tests.lock", handler).build().unwrap();
    let config = RelayConfig { lease: Duration::from_hours(1), ..fast() };
    let running = Running::start(Relay::new(SeaOrmStore::new(db.clone()), router).with_config(config));
    for order in 0..8 {
        append(db, &[placed(order)]).await;
        assert_eq!(timeout(TIMEOUT, called.recv()).await.unwrap(), Some(order));
    }
    append(db, &mixed(8..28)).await;
    until_unfinished(db, 8).await;
    Arc::into_inner(holder).unwrap().rollback().await.unwrap();
    until_unfinished(db, 0).await;
    running.stop().await;
    assert_eq!(called.len(), 20, "nothing ran twice");
}

async fn a_locked_key_with_a_backlog_hides_no_other_key(database: &TestDatabase) {
    let subject = Sql::new(database);
    let first = subject.append(&[keyed(0, "a")]).await[0];
    append(&database.db, &(1..2_100).map(|order| keyed(order, "a")).collect::<Vec<_>>()).await;
    let other = subject.append(&[keyed(0, "b")]).await[0];
    let holder = lock(database, first).await;
    let (_, rows) = claim_ordered(&subject, 10, at(0)).await;
    assert_eq!(rows.iter().map(|row| row.id).collect::<Vec<_>>(), [other]);
    holder.rollback().await.unwrap();
}

async fn a_key_keeps_its_order_whichever_of_its_rows_is_locked(database: &TestDatabase) {
    let (db, subject) = (&database.db, Sql::new(database));
    for locked in 0..5 {
        let ids = subject.append(&(0..5).map(|order| keyed(order, "a")).collect::<Vec<_>>()).await;
        let holder = lock(database, ids[locked]).await;
        let running =
            Running::start(booking(db, db).with_config(RelayConfig { batch_size: 2, ..short_lease() }));
        for other in 0..3 {
            append(db, &[keyed(9, &format!("other {other}"))]).await;
            until("the other key is delivered", async || {
                database.count("tickets WHERE lock_version = 9").await > other
            })
            .await;
        }
        holder.rollback().await.unwrap();
        until_unfinished(db, 0).await;
        running.stop().await;
        let of_key: Vec<_> = booked(db).await.into_iter().filter(|order| order != "9").collect();
        assert_eq!(of_key, ["0", "1", "2", "3", "4"], "{locked}");
        execute(db, "DELETE FROM tickets").await;
    }
}
