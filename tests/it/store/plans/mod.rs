mod explained;
mod postgres;
mod statistics;

pub(super) use statistics::empty;

use super::{
    conformance,
    cost::{SEARCH, pages_of, store_many},
};
use outbox_core::{
    Envelope, HandlerError, OutboxStore, Relay, Router,
    observe::ClaimedRow,
    operate::{ListFilter, ReplayPlan},
    spi::{Mark, Transition},
};
use outbox_seaorm::{Outbox, ScheduleChange, SeaOrmStore, doctor};
use outbox_tests::{
    conformance::{BESIDE, request},
    database::{Backend, TestDatabase, connect},
    events::{OrderPlaced, placed_many},
    for_each_database,
    log::Log,
    statements::Statements,
    subject::{Sql, Subject},
    wait::until,
};
use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, IsolationLevel, Statement, TransactionTrait};
use statistics::{Analysed, ROWS, freeze_statistics};
use std::collections::BTreeSet;

for_each_database! {
    no_statement_scans_a_table_with_outdated_statistics on [sqlite, mysql],
    no_executed_plan_scans_a_table_with_outdated_statistics on [postgres],
    no_executed_plan_scans_a_table_with_other_statistics on [postgres],
    a_backlog_costs_the_same_with_any_statistics on [postgres, mysql], // SQLite doesn't count the rows that it reads.
    a_backlog_is_not_scanned_with_plans_for_an_empty_table on [postgres], // The others plan each statement again.
    deleted_deliveries_are_not_scanned_with_plans_for_an_empty_table on [postgres], // The others plan each statement again.
    a_replay_reads_only_the_first_of_many_dead_letters on [postgres], // The others don't estimate what a subquery finds.
}

/// Runs the conformance suite, and the statements that it lacks.
async fn send_all_statements(database: &TestDatabase, subject: &Sql) {
    subject.store().check().await.unwrap();
    conformance::all(subject, async || empty(database).await).await;
    let event = placed_many(1);
    subject.append(&event).await;
    doctor::examine(subject.store(), &doctor::DoctorOptions::default()).await.unwrap();
    let tx = subject.store().connection().begin().await.unwrap();
    assert_eq!(Outbox::new().cancel(&tx, event[0].message_id).await.unwrap(), ScheduleChange::Done);
    tx.commit().await.unwrap();
}

async fn no_statement_scans_a_table_with_outdated_statistics(database: &TestDatabase) {
    let (subject, statements) = Sql::heard(database).await;
    send_all_statements(database, &subject).await;
    let mut sent = statements.take_each();
    for sql in &mut sent {
        // MariaDB's settings for one statement can't follow EXPLAIN.
        if let Some((_, statement)) = sql.strip_prefix("/*M!").and_then(|rest| rest.split_once("*/ ")) {
            *sql = statement.to_owned();
        }
    }
    sent.retain(|sql| {
        ["SELECT", "WITH", "UPDATE", "DELETE", "INSERT"].iter().any(|word| sql.starts_with(word))
    });
    // The doctor also reads catalogues, and tables that may not exist.
    sent.retain(|sql| explained::has_large_table(sql));
    assert!(sent.len() > 60, "only {} statements were recorded", sent.len());
    // MariaDB rightly scans an empty history instead of looking up many ids in it.
    let is_lookup = |sql: &String| {
        sql.contains("PARTITION BY outbox_id")
            || (sql.contains(IS_BATCH) && sql.contains("a.outbox_id = o.id"))
    };
    let (lookups, sent): (Vec<_>, Vec<_>) = sent.into_iter().partition(is_lookup);
    let mut scans = Scans::default();
    for analysed in Analysed::ALL {
        analysed.prepare(database).await;
        // An open connection to SQLite doesn't load the statistics that another one has written.
        let db = connect(&database.url, 1).await;
        for sql in &sent {
            scans.add(&format!("{analysed:?}"), sql, explained::full_scans(&db, sql).await);
        }
        statistics::add_history(database).await;
        for sql in &lookups {
            scans.add(&format!("{analysed:?}"), sql, explained::full_scans(&db, sql).await);
        }
        db.close().await.unwrap();
    }
    scans.assert_none();
}

/// The normal state of a healthy outbox, with the plans of a relay that has run for a while.
async fn no_executed_plan_scans_a_table_with_outdated_statistics(database: &TestDatabase) {
    assert_no_executed_scans(database, &[(Analysed::Aged, "force_generic_plan")]).await;
}

/// A test of its own, because each case runs the conformance suite, and `.ci/run` has no time for that.
async fn no_executed_plan_scans_a_table_with_other_statistics(database: &TestDatabase) {
    let cases = [
        (Analysed::Empty, "force_custom_plan"),
        (Analysed::Aged, "force_custom_plan"),
        (Analysed::Backlog, "force_generic_plan"),
        (Analysed::Drained, "force_custom_plan"),
        (Analysed::Drained, "force_generic_plan"),
    ];
    assert_no_executed_scans(database, &cases).await;
}

async fn assert_no_executed_scans(database: &TestDatabase, cases: &[(Analysed, &'static str)]) {
    let mut scans = Scans::default();
    for &(analysed, mode) in cases {
        analysed.prepare(database).await;
        let pool = postgres::connect(&database.url, mode).await;
        let (log, _guard) = Log::start(tracing::Level::INFO);
        send_all_statements(database, &Sql::with_store_on(database, pool.clone())).await;
        pool.close().await.unwrap();
        let plans = postgres::plans(&log.text());
        assert!(
            plans.iter().any(|(sql, _)| sql.contains("unnest(keys, heads)")),
            "the claim function wasn't explained"
        );
        for (sql, plan) in plans {
            scans.add(&format!("{analysed:?}, {mode}"), &sql, postgres::full_scans(&plan));
        }
    }
    scans.assert_none();
}

/// Identifies the statement that looks up a batch of matches.
const IS_BATCH: &str = "THEN 1 ELSE 0 END = 1";

/// Parts of statements, each with a table or an index that the statement has to read from one end.
const INTENDED_SCANS: &[(&str, &str)] = &[
    // Lists read a section of the table, or pages of all rows. `cost.rs` tests what they cost.
    ("SELECT o.id, o.message_id", ""),
    ("AS candidate", ""),
    ("SELECT 1 AS one", ""),
    ("AS last_read", ""),
    // These count or group up to a limit.
    ("AS queued) AS n", "outbox_live"),
    ("AS dead GROUP BY", "outbox_unresolved"),
    ("GROUP BY tenant, named", "outbox_failing"),
    ("SELECT f.last_error", "outbox_failing"),
    // The dead letters of a handler that is retired, or whose queue is closed.
    ("AS live UNION ALL", "outbox_unresolved"),
    // The start of a catch-up.
    ("AS firsts", "outbox_live"),
    ("AS candidates", "outbox_live"),
    ("AS candidates", "outbox_unresolved"),
    // The doctor reads the first rows.
    ("ORDER BY lease_token IS NULL", "outbox_live"),
    ("AS gone ON", "outbox_pkey"),
    ("AS gone ON", "outbox_finished_at"),
    // The check of the sequences reads the last entry of each primary key.
    ("<= (SELECT max(id)", "outbox_pkey"),
    ("<= (SELECT max(id)", "outbox_attempts_pkey"),
    ("<= (SELECT max(id)", "outbox_delivery_attempts_pkey"),
    // The manual says that `erase` reads the whole history.
    ("SELECT DISTINCT outbox_id", ""),
    // The check of the columns reads no row.
    ("WHERE 1 = 0", ""),
    // The methods of `Inspect` are only for tests.
    ("resolved_at FROM outbox ORDER BY id", ""),
    ("ORDER BY COALESCE(lease_expires_at, available_at) LIMIT", ""),
    ("FROM outbox_deliveries ORDER BY id", ""),
];

/// The full scans that aren't intended.
#[derive(Default)]
struct Scans(BTreeSet<String>);

impl Scans {
    fn add(&mut self, case: &str, sql: &str, steps: Vec<String>) {
        let sql = sql.replace(['"', '`'], "").split_whitespace().collect::<Vec<_>>().join(" ");
        for step in steps {
            let is_intended = |(part, scanned): &(&str, &str)| {
                sql.contains(part) && step.starts_with(&format!("all of {scanned}"))
            };
            // A batch of matches has the columns of a list, but must be looked up by its ids.
            if sql.contains(&format!("{IS_BATCH} ORDER BY o.id + 0"))
                || !INTENDED_SCANS.iter().any(is_intended)
            {
                self.0.insert(format!("{sql:.200} | {step:.200} | {case}"));
            }
        }
    }

    fn assert_none(self) {
        assert!(self.0.is_empty(), "{} full scans:\n{}", self.0.len(), Vec::from_iter(self.0).join("\n"));
    }
}

async fn a_backlog_costs_the_same_with_any_statistics(database: &TestDatabase) {
    for analysed in Analysed::ALL {
        analysed.prepare(database).await;
        let pool = connect(&database.url, 1).await;
        let router = Router::builder().ignore::<OrderPlaced>().build().unwrap();
        let relay = Relay::new(SeaOrmStore::new(pool.clone()), router);
        let before = rows_read(database, database.connect().await).await;
        let mut dispatched = 0;
        while dispatched < u64::try_from(ROWS).unwrap() {
            let report = relay.pass().await.unwrap();
            assert!(report.dispatched > 0);
            dispatched += report.dispatched;
        }
        let per_event = (rows_read(database, pool).await - before) / i64::from(ROWS);
        assert!(per_event < 100, "{per_event} rows were read for each event: {analysed:?}");
    }
}

/// Closes a pool of one connection. Returns the rows that it has read on MySQL, and that all closed sessions have read on PostgreSQL.
async fn rows_read(database: &TestDatabase, pool: DatabaseConnection) -> i64 {
    if database.backend == Backend::MySql {
        return outbox_tests::statements::rows_read(&pool).await;
    }
    let indexed =
        "(SELECT CAST(SUM(idx_tup_read) AS bigint) FROM pg_stat_user_indexes WHERE relname = 'outbox')";
    read_by_session(database, pool, &format!("seq_tup_read + {indexed}")).await
}

/// Closes a pool of one connection to PostgreSQL, and returns a counter of the outbox. A session reports its reads when it ends.
async fn read_by_session(database: &TestDatabase, pool: DatabaseConnection, counter: &str) -> i64 {
    let number = async |db: &DatabaseConnection, sql: &str| {
        let row = db.query_one_raw(Statement::from_string(DbBackend::Postgres, sql)).await;
        row.unwrap().unwrap().try_get_by_index::<i64>(0).unwrap()
    };
    let running = format!(
        "pg_stat_activity WHERE pid = {}",
        number(&pool, "SELECT CAST(pg_backend_pid() AS bigint)").await
    );
    pool.close().await.unwrap();
    until("the session ends", || async { database.count(&running).await == 0 }).await;
    number(&database.db, &format!("SELECT {counter} FROM pg_stat_user_tables WHERE relname = 'outbox'")).await
}

/// Claims of 100 rows.
const CLAIMS: i32 = 30;

/// PostgreSQL keeps the plans of prepared statements until the table is analysed again.
async fn a_backlog_is_not_scanned_with_plans_for_an_empty_table(database: &TestDatabase) {
    let subject = Sql::new(database);
    freeze_statistics(database).await;
    let relay = connect(&database.url, 1).await;
    let (store, request) = (SeaOrmStore::new(relay.clone()), request(100));
    store.check().await.unwrap();
    let claim_and_mark = async || {
        assert_eq!(store.recover(&request, BESIDE).await.unwrap().rows, []);
        let mut claimed = store.claim_ordered(&request, BESIDE).await.unwrap().rows;
        claimed.extend(store.claim(&request).await.unwrap().rows);
        let dispatched = |row: &ClaimedRow| Mark {
            id: row.id,
            token: request.token,
            transition: Transition::Dispatched,
            is_replay: false,
        };
        store.mark(&claimed.iter().map(dispatched).collect::<Vec<_>>()).await.unwrap();
        claimed.len()
    };
    let keyed = |rows: i32| {
        let key = |(n, row): (usize, Envelope)| row.with_ordering_key(&format!("key-{}", n % 500));
        placed_many(rows).into_iter().enumerate().map(key).collect::<Vec<_>>()
    };
    for _ in 0..10 {
        store_many(&subject, &placed_many(1)).await;
        store_many(&subject, &keyed(1)).await;
        assert_eq!(claim_and_mark().await, 2);
    }
    store_many(&subject, &placed_many(CLAIMS * 100)).await;
    store_many(&subject, &keyed(CLAIMS * 100)).await;
    for _ in 0..CLAIMS {
        assert_eq!(claim_and_mark().await, 200);
    }
    let scanned = read_by_session(database, relay, "seq_tup_read").await;
    // Only the first claim of each kind can't know yet that many rows are waiting. It looks at a few keys.
    assert!(scanned <= i64::from(20 * CLAIMS * 100), "{scanned} rows were read by scans");
}

async fn deleted_deliveries_are_not_scanned_with_plans_for_an_empty_table(database: &TestDatabase) {
    let subject = Sql::new(database);
    freeze_statistics(database).await;
    let pool = postgres::connect(&database.url, "force_generic_plan").await;
    let router = Router::builder().on("mail.send", async |_: OrderPlaced| Ok::<_, HandlerError>(()));
    let relay = Relay::new(SeaOrmStore::new(pool.clone()), router.independent("*").build().unwrap());
    let deliver = async |events: i32| {
        store_many(&subject, &placed_many(events)).await;
        while relay.pass().await.unwrap().dispatched > 0
            && database.count("outbox WHERE finished_at IS NULL").await > 0
        {}
    };
    for _ in 0..10 {
        deliver(2).await;
    }
    // An old snapshot keeps all deleted rows.
    let backup = database.db.begin_with_config(Some(IsolationLevel::RepeatableRead), None).await.unwrap();
    backup.execute_unprepared("SELECT count(*) FROM outbox_deliveries").await.unwrap();
    deliver(2_000).await;
    deliver(2).await;
    let log = Log::of_all_threads();
    deliver(2).await;
    let plans = postgres::plans(&log.text());
    let mut recoveries = plans.iter().filter(|(sql, _)| sql.contains("AS heads")).peekable();
    assert!(recoveries.peek().is_some() && recoveries.all(|(_, plan)| !plan.to_string().contains("Sort")));
    assert!(plans.iter().any(|(sql, _)| sql.contains("DELETE")), "no delivery was deleted");
    let mut scans = Scans::default();
    for (sql, plan) in &plans {
        let mut found = postgres::full_scans(plan);
        // The histories are empty.
        found.retain(|scan| !scan.contains("attempts:") && sql.contains("outbox_deliveries"));
        scans.add("", sql, found);
    }
    scans.assert_none();
    backup.rollback().await.unwrap();
    pool.close().await.unwrap();
}

/// More than a list sorts.
const DEAD_LETTERS: i64 = 101_000;

async fn a_replay_reads_only_the_first_of_many_dead_letters(database: &TestDatabase) {
    // Without the dispatched rows, the index of dead letters would be as large as the table, and no choice.
    for (status, class, first, rows) in
        [("dead", "'timeout'", 1, DEAD_LETTERS), ("dispatched", "NULL", DEAD_LETTERS + 1, 20_000)]
    {
        let insert = format!(
            "INSERT INTO outbox (message_id, event_type, event_version, payload, payload_bytes, headers, occurred_at,
                    status, finished_at, error_class, last_error)
             SELECT lpad(to_hex(n), 32, '0')::uuid, 'tests.old', 1, '{{}}', 2, '{{}}', now(), '{status}', now(), {class}, {class}
               FROM generate_series({first}, {first} + {rows} - 1) AS n"
        );
        database.db.execute_unprepared(&insert).await.unwrap();
    }
    database.db.execute_unprepared("ANALYZE outbox").await.unwrap();
    let mut db = connect(&database.url, 1).await;
    let statements = Statements::listen(&mut db);
    let plan = ReplayPlan::find(&SeaOrmStore::new(db.clone()), &ListFilter::default(), 999).await.unwrap();
    assert_eq!((plan.rows().len(), plan.is_complete()), (999, false));
    let list = statements.take_filled().into_iter().find(|sql| sql.contains("AS candidate")).unwrap();
    let tx = db.begin().await.unwrap();
    tx.execute_unprepared(SEARCH).await.unwrap();
    let pages = pages_of(&tx, &list).await;
    tx.rollback().await.unwrap();
    assert!(pages < DEAD_LETTERS / 4, "{pages} pages");
    db.close().await.unwrap();
}
