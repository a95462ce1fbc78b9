//! MySQL records no lock for a new index entry until a locking statement meets it. If the entry's page is split after
//! that, the lock also covers the gap before the entry, and other saves wait for the open transaction.

use super::{execute, keyed, mixed, texts};
use outbox_core::{
    ErrorClass, EventName, HandlerError, OutboxOperator, OutboxStore, Relay, Router,
    operate::{Erase, Purge, PurgeTarget},
    spi::{AttemptOutcome, FailedAttempt, Renewal, RetryFailing, Transition},
};
use outbox_seaorm::{Outbox, ScheduleChange, SeaOrmStore};
use outbox_tests::{
    conformance::{BESIDE, LEASE, When, at, claim, mark, recover, request},
    database::{SESSIONS, TestDatabase, connect},
    events::{OrderPlaced, placed, placed_many},
    for_each_database,
    subject::{Sql, Subject, append},
    wait::{TIMEOUT, until},
};
use sea_orm::{
    ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbBackend, IsolationLevel, Statement,
    TransactionTrait,
    sqlx::{Row, raw_sql},
};
use std::time::Duration;
use tokio::time::timeout;

for_each_database! {
    an_open_save_holds_up_no_other_save on [mysql],
    claims_add_no_lock_to_an_open_save on [mysql],
    purges_add_no_lock_to_an_open_save on [mysql],
    operators_add_no_lock_to_an_open_save on [mysql],
    a_claim_skips_a_row_that_changes_before_it_is_locked on [mysql],
}

/// A transaction at the default isolation level that has stored events and cancelled one.
struct OpenSave {
    db: DatabaseConnection,
    tx: DatabaseTransaction,
    session: String,
    own_locks: u32,
}

impl OpenSave {
    async fn begin(database: &TestDatabase) -> Self {
        let cancelled = placed(0);
        append(&database.db, std::slice::from_ref(&cancelled)).await;
        let tx = database.db.begin().await.unwrap();
        Outbox::new().append_envelopes(&tx, &[placed(0), keyed(0, "open")]).await.unwrap();
        assert_eq!(Outbox::new().cancel(&tx, cancelled.message_id).await.unwrap(), ScheduleChange::Done);
        let session = texts(&tx, "CONNECTION_ID()", "").await.remove(0);
        let mut open = Self { db: database.db.clone(), tx, session, own_locks: 0 };
        open.own_locks = open.locks().await;
        open
    }

    /// Returns the number of row locks that the server has recorded. `information_schema` would return a cached number.
    async fn locks(&self) -> u32 {
        let status =
            raw_sql("SHOW ENGINE INNODB STATUS").fetch_one(self.db.get_mysql_connection_pool()).await;
        let status: Vec<u8> = status.unwrap().get_unchecked(2);
        let status = String::from_utf8_lossy(&status);
        let (before, _) = status.rsplit_once(&format!(" thread id {},", self.session)).unwrap();
        let (before, _) = before.rsplit_once(" row lock(s)").unwrap();
        before.rsplit_once(' ').unwrap().1.parse().unwrap()
    }

    /// Runs a step, and checks that it neither waits for this transaction nor adds to its locks.
    async fn ignored_by<T>(&self, what: &str, step: impl Future<Output = T>) -> T {
        let output = timeout(TIMEOUT, step).await.expect(what);
        assert_eq!(self.locks().await, self.own_locks, "{what}");
        output
    }
}

/// A store that fails instead of waiting for a lock.
async fn impatient(database: &TestDatabase) -> Sql {
    let db = connect(&database.url, 1).await;
    execute(&db, "SET innodb_lock_wait_timeout = 1").await;
    Sql::with_store_on(database, db)
}

async fn an_open_save_holds_up_no_other_save(database: &TestDatabase) {
    let open = database.db.begin().await.unwrap();
    Outbox::new().append_envelopes(&open, &[placed(0)]).await.unwrap();
    let subject = impatient(database).await;
    append(&database.db, &[placed(1)]).await;
    assert_eq!(claim(&subject, 9, at(0)).await.1.len(), 1);
    let save = async |event: &str, rows: usize| {
        let row = format!("(UNHEX(REPLACE(UUID(), '-', '')), '{event}', 1, NOW(), '{{}}', '{{}}')");
        let columns = "message_id, event_type, event_version, occurred_at, headers, payload";
        let insert = format!("INSERT INTO outbox ({columns}) VALUES {}", vec![row; rows].join(", "));
        execute(subject.store().connection(), &insert).await;
    };
    // These names sort before that of the open event. Ascending inserts split a page at the second entry behind them.
    save("a.b", 1).await;
    save("a.a", 1_500).await;
    save("a.c", 1).await;
    open.rollback().await.unwrap();
}

async fn claims_add_no_lock_to_an_open_save(database: &TestDatabase) {
    let subject = impatient(database).await;
    let store = subject.store();
    // A small table and a long list of ids each make the optimizer prefer a scan.
    for rows in [12, 1_100] {
        append(&database.db, &mixed(0..2 * i32::try_from(rows).unwrap())).await;
        let open = OpenSave::begin(database).await;
        let (token, claimed) = open.ignored_by("a claim", claim(&subject, 2 * rows, at(0))).await;
        assert_eq!(claimed.len(), rows as usize);
        let leases: Vec<_> = claimed.iter().map(|row| (row.id, token)).collect();
        let renewal = Renewal { rows: &leases, lease: LEASE };
        assert_eq!(open.ignored_by("a renewal", store.renew(&renewal).at(0)).await.unwrap().skipped, []);
        let (_, recovered) = open.ignored_by("a recovery", recover(&subject, BESIDE, 999)).await;
        assert_ne!(recovered.rows, []);
        let ordered = request(rows);
        let ordered = open.ignored_by("an ordered claim", store.claim_ordered(&ordered, BESIDE).at(0)).await;
        assert_ne!(ordered.unwrap().rows, []);
        open.tx.rollback().await.unwrap();
        execute(&database.db, "DELETE FROM outbox").await;
    }

    append(&database.db, &[placed(1)]).await;
    let (token, rows) = claim(&subject, 1, None).await;
    let failed = FailedAttempt { handler: None, class: ErrorClass::Transient, error: "down".to_owned() };
    let outcome = AttemptOutcome::new(<_>::default(), vec![failed]);
    mark(&subject, token, &rows, &Transition::Retry { delay: LEASE, outcome }, None).await;
    let open = OpenSave::begin(database).await;
    let events: &[EventName] = request(1).routes;
    let now = Some(chrono::Utc::now() - LEASE);
    let retry =
        RetryFailing { handler: "a.b", events, failing_for: LEASE, longest_delay: 9 * LEASE, limit: 9 };
    assert_eq!(
        open.ignored_by("an early retry", store.retry_failing(&retry).when(now)).await.unwrap().rows,
        1
    );
}

async fn purges_add_no_lock_to_an_open_save(database: &TestDatabase) {
    let subject = impatient(database).await;
    let ids = subject.append(&mixed(0..40)).await;
    for id in &ids[..20] {
        subject.store().skip(*id, "ann", None).await.unwrap();
    }
    let router = Router::builder().ignore::<OrderPlaced>().build().unwrap();
    assert_eq!(Relay::new(subject.store().clone(), router).pass().await.unwrap().dispatched, 20);
    let open = OpenSave::begin(database).await;
    for target in [PurgeTarget::Dispatched, PurgeTarget::Resolved, PurgeTarget::Keys] {
        let purge = Purge { target, older_than: Duration::ZERO, limit: 99 };
        let purged = open.ignored_by(&format!("{target:?}"), subject.store().purge(&purge).at(0)).await;
        assert_eq!(purged.unwrap().rows, 20, "{target:?}");
    }
}

async fn operators_add_no_lock_to_an_open_save(database: &TestDatabase) {
    let subject = impatient(database).await;
    let store: &SeaOrmStore = subject.store();
    let events = mixed(0..20);
    let ids = subject.append(&events).await;
    execute(&database.db, "UPDATE outbox SET aggregate_type = 'order', aggregate_id = '7'").await;
    let open = OpenSave::begin(database).await;
    let fail = async |_: OrderPlaced| Err::<(), _>(HandlerError::terminal("no"));
    let router = Router::builder().on("tests.fail", fail).independent("*").build().unwrap();
    open.ignored_by("retry-now", store.retry_now(ids[0])).await.unwrap();
    open.ignored_by("skip", store.skip(ids[1], "ann", None)).await.unwrap();
    open.ignored_by("process-again", store.process_again(ids[1], "ann", None)).await.unwrap();
    open.ignored_by("deliveries", Relay::new(store.clone(), router).pass()).await.unwrap();
    let messages: Vec<_> = events.iter().map(|event| event.message_id).collect();
    let mut erase = Erase::new("order", "7");
    erase.delete_dead_letters = true;
    assert_eq!(open.ignored_by("erase", store.erase_messages(&erase, &messages)).await.unwrap(), 20);
}

/// Runs the scan of a claim with a pause between reading a row and locking it.
async fn a_claim_skips_a_row_that_changes_before_it_is_locked(database: &TestDatabase) {
    let (subject, statements) = Sql::heard(database).await;
    let ids = subject.append(&placed_many(3)).await;
    let (token, rows) = claim(&subject, 9, at(0)).await;
    mark(&subject, token, &rows, &Transition::Release, at(0)).await;
    let scan = statements.take_filled().into_iter().find(|sql| sql.contains("SKIP LOCKED")).unwrap();
    assert!(scan.contains("AND (SELECT 1"), "{scan}");
    let scan = scan.replacen("AND (SELECT 1", "AND GET_LOCK(DATABASE(), 170 + 0 * crashes) AND (SELECT 1", 1);

    let gate = connect(&database.url, 1).await;
    execute(&gate, "DO GET_LOCK(DATABASE(), 0)").await;
    let tx = database.db.begin_with_config(Some(IsolationLevel::ReadCommitted), None).await.unwrap();
    // It is the default from MariaDB 11.6, and other servers may lack it.
    drop(tx.execute_unprepared("SET innodb_snapshot_isolation = ON").await);
    let take_second = async {
        let paused = format!("{SESSIONS} AS p WHERE db = DATABASE() AND state = 'User lock'");
        until("the scan has begun", async || database.count(&paused).await == 1).await;
        let take = "UPDATE outbox SET status = 'claimed', lease_token = message_id, lease_expires_at = NOW()";
        execute(&gate, &format!("{take} WHERE id = {}; DO RELEASE_LOCK(DATABASE())", ids[1])).await;
    };
    let (found, ()) =
        tokio::join!(tx.query_all_raw(Statement::from_string(DbBackend::MySql, scan)), take_second);
    let found: Vec<i64> = found.unwrap().iter().map(|row| row.try_get("", "id").unwrap()).collect();
    assert_eq!(found, [ids[0].0, ids[2].0]);
}
