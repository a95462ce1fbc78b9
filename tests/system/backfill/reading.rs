use super::{
    bank::{self, NAME, account, backfill, latest_run, options, with_mirror},
    random_keys::Size,
    walks::{declare, entity, resume, walk},
};
use outbox_core::OutboxTools;
use outbox_seaorm::{RouterBuilder, append, backfill::BackfillState, prelude::*};
use outbox_tests::{
    command::outbox,
    database::{Backend, TestDatabase, connect, count},
    for_each_database,
    statements::Statements,
    wait::until,
};
use sea_orm::{Condition, ConnectionTrait, Statement, TransactionTrait};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::SeqCst},
    },
    time::Duration,
};

for_each_database! {
    a_run_names_the_locked_table_that_it_waits_for on [postgres, mysql],
    store_page_does_not_wait_for_a_locked_table on [postgres, mysql],
    the_pages_of_a_slow_function_end_by_time on [sqlite, postgres],
    the_retry_of_a_failed_page_tries_a_few_rows on [sqlite],
    large_rows_are_read_a_few_at_a_time,
    only_the_column_of_an_undecodable_row_is_named,
    a_run_waits_after_the_order_of_its_key_has_changed on [postgres, mysql],
    a_run_waits_after_the_enum_of_its_key_was_reordered on [postgres, mysql],
    a_char_key_without_padding_is_refused on [mysql],
    a_run_that_saw_far_fewer_rows_than_it_counted_is_reported on [sqlite],
    a_page_gives_an_open_save_no_gap_lock on [mysql],
}

entity!(note, "read_notes", [title: String], body: String, size: super::Size);
entity!(shirt, "read_shirts", [size: super::Size, id: i32], price: i32);

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "bank.holder-found", version = 1, ordering = key(holder))]
struct HolderFound {
    holder: i32,
}

/// Returns the statements that lock a table as an `ALTER TABLE` does, and that unlock it.
fn table_lock(database: &TestDatabase, table: &str) -> (String, &'static str) {
    match database.backend {
        Backend::MySql => (format!("LOCK TABLES {table} WRITE"), "UNLOCK TABLES"),
        _ => (format!("BEGIN; LOCK TABLE {table}"), "ROLLBACK"),
    }
}

async fn a_run_names_the_locked_table_that_it_waits_for(database: &TestDatabase) {
    let (db, other) = (&database.db, connect(&database.url, 1).await);
    bank::create(db, 1_100).await;
    outbox(database, &["pause", "--all", "--yes"]).await.success();
    let relay = with_mirror().backfill(backfill()).start(db).await.unwrap();

    let (lock, unlock) = table_lock(database, "bank_accounts");
    other.execute_unprepared(&lock).await.unwrap();
    backfill().start(db).await.unwrap();
    assert_eq!(bank::waiting_for(db, "locked the table bank_accounts").await.total_rows, None);
    other.execute_unprepared(unlock).await.unwrap();
    bank::waiting_for(db, "paused").await;

    other.execute_unprepared(&table_lock(database, "outbox").0).await.unwrap();
    bank::waiting_for(db, "locked a table of the outbox").await;
    other.execute_unprepared(&format!("{unlock}; {lock}")).await.unwrap();
    outbox(database, &["resume", "--all"]).await.success();
    assert!(bank::waiting_for(db, "locked the table bank_accounts").await.rows > 0);
    options().store(db).cancel_backfill(NAME, "ann").await.unwrap();
    other.execute_unprepared(unlock).await.unwrap();
    relay.shutdown().await.unwrap();
}

async fn store_page_does_not_wait_for_a_locked_table(database: &TestDatabase) {
    let (db, other) = (connect(&database.url, 1).await, connect(&database.url, 1).await);
    bank::create(&db, 3).await;
    let (lock, unlock) = table_lock(database, "bank_accounts");
    other.execute_unprepared(&lock).await.unwrap();
    let page =
        tokio::time::timeout(outbox_tests::wait::TIMEOUT, backfill().store_page(&db, Condition::all(), None));
    assert!(SaveError::from(page.await.unwrap().unwrap_err()).is_transient());
    other.execute_unprepared(unlock).await.unwrap();
    assert_eq!(backfill().store_page(&db, Condition::all(), None).await.unwrap().rows, 3);
    if database.backend == Backend::MySql {
        let unchanged = "bank_accounts WHERE @@lock_wait_timeout = @@GLOBAL.lock_wait_timeout";
        assert_eq!(count(&db, unchanged).await.unwrap(), 3);
    }
}

/// On PostgreSQL, the first attempt at each row only creates its ordering key.
async fn the_pages_of_a_slow_function_end_by_time(database: &TestDatabase) {
    let mut db = database.connect().await;
    bank::create(&db, 5).await;
    let slow = declare(|row: &account::Model, events| {
        std::thread::sleep(Duration::from_millis(510));
        events.raise(HolderFound { holder: row.id });
    });
    let statements = Statements::listen(&mut db);
    slow.start(&db).await.unwrap();
    let options = options().router(RouterBuilder::ignore::<HolderFound>).backfill(slow);
    options.test_relay(&db).await.unwrap().drain().await.assert_no_warnings();
    let pages = statements.take().iter().filter(|sql| sql.contains("(message_id, event_type")).count();
    assert!(pages >= 3, "{pages} pages");
    assert_eq!((latest_run(&db).await.state, database.count("outbox").await), (BackfillState::Finished, 5));
}

async fn the_retry_of_a_failed_page_tries_a_few_rows(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 120).await;
    let (calls, first_good) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicU32::new(999)));
    let shared = (calls.clone(), first_good.clone());
    let broken = declare(move |row: &account::Model, _| {
        shared.0.fetch_add(1, SeqCst);
        assert!(row.id.unsigned_abs() >= shared.1.load(SeqCst), "broken");
    });
    walk(db, &broken).await;
    calls.store(0, SeqCst);
    let (_, warnings) = resume(db, &broken).await;
    assert!(warnings.contains("a whole page would be left out"), "{warnings}");
    assert!(calls.swap(0, SeqCst) <= 6);
    broken.store_page(db, Condition::all(), None).await.unwrap_err();
    assert!(calls.load(SeqCst) <= 3);

    // The first rows stay bad, so a retry has to try others too.
    first_good.store(11, SeqCst);
    until("the run has ended", async || !resume(db, &broken).await.0.is_running()).await;
    let run = latest_run(db).await;
    assert_eq!((run.rows, run.left_out), (110, 10));
}

/// Creates the table of `note`, with the titles 1000, 1001 and so on.
async fn create_notes(database: &TestDatabase, rows: u32) {
    let body = if database.backend == Backend::MySql { "longtext" } else { "text" };
    let rows: Vec<_> = (1_000..1_000 + rows).map(|title| format!("('{title}', '', 'small')")).collect();
    let sql = format!(
        "CREATE TABLE read_notes (title varchar(10) PRIMARY KEY, body {body}, size text);
         INSERT INTO read_notes VALUES {}",
        rows.join(", ")
    );
    database.db.execute_unprepared(&sql).await.unwrap();
}

async fn large_rows_are_read_a_few_at_a_time(database: &TestDatabase) {
    create_notes(database, 400).await;
    let large =
        if database.backend == Backend::Sqlite { "hex(zeroblob(1000000))" } else { "repeat('x', 2000000)" };
    // Nothing in the earlier rows announces the large ones, and one of those exceeds the size of a read.
    let grow = format!(
        "UPDATE read_notes SET body = {large} WHERE title BETWEEN '1310' AND '1317';
         UPDATE read_notes SET body = {} WHERE title = '1312'",
        large.replace("000000", "000000 * 5")
    );
    database.db.execute_unprepared(&grow).await.unwrap();
    let mut db = database.connect().await;
    let statements = Statements::listen(&mut db);
    let (run, _) = walk(&db, &declare(|_: &note::Model, _| {})).await;
    assert_eq!((run.state, run.rows), (BackfillState::Finished, 400));

    let mut total = 0;
    for sql in
        statements.take_filled().iter().filter(|sql| sql.contains("read_notes") && sql.contains("body"))
    {
        let rows =
            database.db.query_all_raw(Statement::from_string(db.get_database_backend(), sql)).await.unwrap();
        let bytes: usize =
            rows.iter().map(|row| row.try_get::<String>("", "body").map_or(0, |body| body.len())).sum();
        assert!(rows.len() == 1 || bytes <= 8 << 20, "{bytes} bytes in {} rows", rows.len());
        total += bytes;
    }
    assert!(total >= 24_000_000, "{total}");
}

async fn only_the_column_of_an_undecodable_row_is_named(database: &TestDatabase) {
    let db = &database.db;
    create_notes(database, 4).await;
    let spoil = "UPDATE read_notes SET size = 'ann@example.com' WHERE title = '1001';
        UPDATE read_notes SET body = NULL WHERE title = '1002'";
    db.execute_unprepared(spoil).await.unwrap();
    let (run, _) = walk(db, &declare(|row: &note::Model, _| assert_eq!(row.size, Size::Small))).await;
    let mut left_out: Vec<_> = run.left_out_rows.iter().map(|row| (&*row.key, &*row.reason)).collect();
    left_out.sort_unstable();
    assert_eq!(
        left_out,
        [
            ("1001", "its column size can't be decoded"),
            ("1002", "its column body can't be decoded, because it is NULL")
        ]
    );
}

async fn a_run_waits_after_the_order_of_its_key_has_changed(database: &TestDatabase) {
    let db = &database.db;
    create_notes(database, 520).await;
    let is_broken = Arc::new(AtomicBool::new(true));
    let stops = is_broken.clone();
    let notes = declare(move |row: &note::Model, _| assert!(*row.title < *"1500" || !stops.load(SeqCst)));
    assert_eq!(walk(db, &notes).await.0.rows, 500);

    let (alter, collation) = match database.backend {
        Backend::MySql => ("ALTER TABLE read_notes MODIFY title varchar(30)", "latin1_bin"),
        _ => ("ALTER TABLE read_notes ALTER title TYPE text", "\"POSIX\""),
    };
    db.execute_unprepared(alter).await.unwrap();
    let (_, warnings) = resume(&database.connect().await, &notes).await;
    assert!(warnings.contains("a whole page would be left out"), "{warnings}");

    is_broken.store(false, SeqCst);
    db.execute_unprepared(&format!("{alter} COLLATE {collation}")).await.unwrap();
    let db = database.connect().await;
    let (_, warnings) = resume(&db, &notes).await;
    assert!(warnings.contains("the order of the primary key of read_notes has changed"), "{warnings}");
    assert_eq!(walk(&db, &notes).await.0.rows, 520);
}

async fn a_run_waits_after_the_enum_of_its_key_was_reordered(database: &TestDatabase) {
    let db = &database.db;
    let [create, append, reorder] = match database.backend {
        Backend::MySql => [
            "CREATE TABLE read_shirts (size enum('small', 'large'), id int, price int, PRIMARY KEY (size, id))",
            "ALTER TABLE read_shirts MODIFY size enum('small', 'large', 'medium')",
            "ALTER TABLE read_shirts MODIFY size enum('large', 'medium', 'small')",
        ],
        _ => [
            "CREATE TYPE size AS ENUM ('small', 'large');
             CREATE TABLE read_shirts (size size, id int, price int, PRIMARY KEY (size, id))",
            "ALTER TYPE size ADD VALUE 'medium'",
            "ALTER TYPE size RENAME TO old_size; CREATE TYPE size AS ENUM ('large', 'medium', 'small');
             ALTER TABLE read_shirts ALTER size TYPE size USING CAST(CAST(size AS text) AS size)",
        ],
    };
    let row = |id| format!("('{}', {id}, 0)", if id < 500 { "small" } else { "large" });
    let rows = (0..520).map(row).collect::<Vec<_>>().join(", ");
    db.execute_unprepared(&format!("{create}; INSERT INTO read_shirts VALUES {rows}")).await.unwrap();
    let broken = declare(|row: &shirt::Model, _| assert!(row.id < 500));
    assert_eq!(walk(db, &broken).await.0.rows, 500);

    db.execute_unprepared(append).await.unwrap();
    let (_, warnings) = resume(&database.connect().await, &broken).await;
    assert!(warnings.contains("a whole page would be left out"), "{warnings}");

    db.execute_unprepared(reorder).await.unwrap();
    let (db, shirts) = (database.connect().await, declare(|_: &shirt::Model, _| {}));
    let (_, warnings) = resume(&db, &shirts).await;
    assert!(warnings.contains("the order of the primary key of read_shirts has changed"), "{warnings}");
    assert_eq!(walk(&db, &shirts).await.0.rows, 520);
}

async fn a_char_key_without_padding_is_refused(database: &TestDatabase) {
    let db = &database.db;
    // Only MariaDB has these collations.
    if database.count("information_schema.COLLATIONS WHERE COLLATION_NAME = 'latin1_nopad_bin'").await == 0 {
        return;
    }
    create_notes(database, 3).await;
    let notes = declare(|_: &note::Model, _| {});
    let alter = |kind| format!("ALTER TABLE read_notes MODIFY title {kind}(10) COLLATE latin1_nopad_bin");
    db.execute_unprepared(&alter("char")).await.unwrap();
    let (run, warnings) = walk(db, &notes).await;
    assert!(run.is_running() && warnings.contains("make it a VARCHAR"), "{warnings}");

    db.execute_unprepared(&alter("varchar")).await.unwrap();
    let (run, _) = resume(&database.connect().await, &notes).await;
    assert_eq!((run.state, run.rows), (BackfillState::Finished, 3));
}

async fn a_run_that_saw_far_fewer_rows_than_it_counted_is_reported(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 1_250).await;
    outbox(database, &["pause", "--all", "--yes"]).await.success();
    let relay = with_mirror().backfill(backfill()).start(db).await.unwrap();
    let lose_rows = async {
        until("the run has begun", async || backfill().latest_run(db).await.unwrap().is_some()).await;
        bank::waiting_for(db, "paused").await;
        db.execute_unprepared("DELETE FROM bank_accounts WHERE id > 1000").await.unwrap();
        outbox(database, &["resume", "--all"]).await.success();
    };
    let (waited, ()) = tokio::join!(outbox(database, &["backfill", "start", NAME, "--wait"]), lose_rows);
    let report = "it saw only 1000 of the 1250 rows";
    waited.failed(1, report);
    let list = outbox(database, &["backfill", "list"]).await.success().out;
    assert!(list.contains(report) && list.contains("80 %"), "{list}");
    assert_eq!(
        outbox(database, &["backfill", "list", "--json"]).await.json()["backfills"][0]["unseen_rows"],
        250
    );
    assert!(outbox(database, &["doctor"]).await.out.contains(report));
    outbox(database, &["backfill", "cancel", NAME]).await.success();
    assert!(!outbox(database, &["doctor"]).await.out.contains(report));
    relay.shutdown().await.unwrap();
}

/// `database/gap_locks.rs` describes the cause.
async fn a_page_gives_an_open_save_no_gap_lock(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 5).await;
    bank::fill(db, [90_000].into_iter()).await;
    db.execute_unprepared("ANALYZE TABLE bank_accounts").await.unwrap();
    // On MySQL, the first append of a process locks its key twice, which itself makes the server record the lock.
    let first = db.begin().await.unwrap();
    append(&first, HolderFound { holder: 0 }).await.unwrap();
    first.rollback().await.unwrap();
    let open = db.begin().await.unwrap();
    open.execute_unprepared("INSERT INTO bank_accounts VALUES (50000, 0, 0)").await.unwrap();
    append(&open, HolderFound { holder: 5 }).await.unwrap();
    let holders = declare(|row: &account::Model, events| events.raise(HolderFound { holder: row.id }));
    let page = holders.store_page(db, Condition::all(), None).await.unwrap();
    assert_eq!(page.rows, 5);

    // Ascending inserts split a page at the second entry behind them, which is that of the open transaction.
    let other = connect(&database.url, 1).await;
    other.execute_unprepared("SET innodb_lock_wait_timeout = 1").await.unwrap();
    let mut held_up = Vec::new();
    for numbers in [49_000..49_001, 40_000..41_500, 49_500..49_501] {
        let rows = |row: &str| {
            numbers.clone().map(|n| row.replace('#', &n.to_string())).collect::<Vec<_>>().join(", ")
        };
        for (table, row) in [("bank_accounts", "(#, 0, 0)"), ("outbox_keys (ordering_key)", "('holder=#')")] {
            let inserted =
                other.execute_unprepared(&format!("INSERT INTO {table} VALUES {}", rows(row))).await;
            held_up.extend(inserted.err().map(|error| format!("{table}: {error}")));
        }
    }
    assert_eq!(held_up, [""; 0]);
    open.commit().await.unwrap();
    assert_eq!(holders.store_page(db, Condition::all(), page.next).await.unwrap().rows, 1);
}
