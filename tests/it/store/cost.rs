use outbox_core::{
    Envelope, ErrorClass, MessageId, OutboxOperator, OutboxStore, Relay, Router, Status,
    operate::{EventSignals, ListFilter, ListRequest, Progress, StateFilter},
    spi::{AttemptOutcome, FailedAttempt, Transition},
};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    conformance::{BESIDE, When, at, claim, mark, request},
    database::{Backend, TestDatabase, connect},
    events::{OrderPlaced, placed, placed_many},
    for_each_database,
    statements::{Statements, rows_read},
    subject::{Sql, Subject},
    wait::until,
};
use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, Statement, TransactionTrait};
use std::time::Duration;

for_each_database! {
    rows_without_a_handler_cost_a_claim_nothing,
    rows_that_are_due_later_cost_a_claim_nothing,
    rows_that_are_due_as_well_cost_a_claim_nothing on [sqlite, mysql], // The first claim of a backlog may scan a small table; see `plans`.
    rows_that_are_finished_cost_a_claim_nothing,
    rows_that_are_finished_cost_the_signals_nothing,
    a_claim_respects_its_limit_with_any_statistics,
    rows_that_are_finished_cost_a_list_of_others_nothing,
    later_rows_of_a_key_cost_a_claim_nothing,
    claims_and_marks_wait_for_the_disk on [postgres], // The others have no setting for a single transaction.
}

/// The number of other rows, and the additional reads that they can cause because an index gets another level.
const ROWS: i32 = 5_000;
const SLACK: i64 = 60;

/// The settings with which the store searches on PostgreSQL.
pub(super) const SEARCH: &str =
    "SET LOCAL enable_bitmapscan = off; SET LOCAL enable_seqscan = off; SET LOCAL enable_sort = off;
    SET LOCAL enable_hashjoin = off; SET LOCAL enable_mergejoin = off; SET LOCAL jit = off";

/// The cost of a claim of ten rows and a recovery: pages on PostgreSQL, rows on MySQL. SQLite doesn't report it.
async fn cost(database: &TestDatabase) -> Option<i64> {
    let subject = Sql::new(database);
    subject.append(&placed_many(10)).await;
    let mut db = connect(&database.url, 1).await;
    let statements = Statements::listen(&mut db);
    let store = SeaOrmStore::new(db.clone());
    store.check().await.unwrap();
    if database.backend == Backend::MySql {
        // Index entries that the storage engine rejects itself wouldn't be counted.
        db.execute_unprepared("SET optimizer_switch = 'index_condition_pushdown=off'").await.unwrap();
    }
    // The first claim isn't measured, because it also reads the catalogue.
    assert_eq!(store.recover(&request(1), BESIDE).await.unwrap().rows, []);
    let before = rows_read(&db).await;
    statements.take();
    let claim = request(10);
    let claimed = store.claim(&claim).await.unwrap().rows;
    assert_eq!(claimed.len(), 10);
    assert_eq!(store.recover(&request(1), BESIDE).await.unwrap().rows, []);
    let sent = statements.take_filled();
    let cost = match database.backend {
        Backend::MySql => Some(rows_read(&db).await - before),
        Backend::Postgres => {
            mark(&subject, claim.token, &claimed, &Transition::Release, None).await;
            let tx = db.begin().await.unwrap();
            tx.execute_unprepared(SEARCH).await.unwrap();
            let mut pages = 0;
            for sql in sent {
                pages += pages_of(&tx, &sql).await;
            }
            tx.commit().await.unwrap();
            Some(pages)
        }
        Backend::Sqlite => None,
    };
    mark(&subject, claim.token, &claimed, &Transition::Dispatched, None).await;
    db.close().await.unwrap();
    cost
}

/// Runs a statement and returns the number of pages that it read.
pub(super) async fn pages_of(db: &impl ConnectionTrait, sql: &str) -> i64 {
    let explain = format!("EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) {sql}");
    let row = db.query_one_raw(Statement::from_string(DbBackend::Postgres, explain)).await.unwrap().unwrap();
    let plan: serde_json::Value = row.try_get_by_index(0).unwrap();
    let pages = |kind: &str| plan[0]["Plan"][kind].as_i64().unwrap();
    pages("Shared Hit Blocks") + pages("Shared Read Blocks")
}

/// Compares the cost before and after other rows were added.
async fn same_cost(database: &TestDatabase, put_in_the_way: impl AsyncFnOnce()) {
    if database.backend == Backend::Postgres {
        // With new statistics, reading a table of this size as a whole is cheaper.
        let sql = "ALTER TABLE outbox SET (autovacuum_enabled = false)";
        database.db.execute_unprepared(sql).await.unwrap();
    }
    let before = cost(database).await;
    put_in_the_way().await;
    let mut after = cost(database).await;
    for _ in 0..3 {
        // PostgreSQL also counts pages of the catalogue, which it reads again after many changes by other tests.
        if after > before.map(|before| before + SLACK) {
            after = after.min(cost(database).await);
        }
    }
    if let (Some(before), Some(after)) = (before, after) {
        assert!(after <= before + SLACK, "{before} before, {after} after");
    } else {
        assert_eq!(database.backend, Backend::Sqlite);
        uses_the_live_index(database).await;
    }
}

/// SQLite doesn't report costs, so its plan is checked.
async fn uses_the_live_index(database: &TestDatabase) {
    let mut db = database.connect().await;
    let statements = Statements::listen(&mut db);
    let store = SeaOrmStore::new(db);
    store.claim(&request(10)).at(0).await.unwrap();
    store.recover(&request(10), BESIDE).at(0).await.unwrap();
    let sent = statements.take();
    assert!(!sent.is_empty());
    for sql in sent.iter().filter(|sql| sql.contains("finished_at IS NULL")) {
        let statement = Statement::from_string(DbBackend::Sqlite, format!("EXPLAIN QUERY PLAN {sql}"));
        let plan = database.db.query_all_raw(statement).await.unwrap();
        let steps: Vec<String> = plan.iter().map(|row| row.try_get("", "detail").unwrap()).collect();
        assert!(
            steps.iter().any(|step| step
                .contains("outbox_live (event_type=? AND event_version=? AND ordered=? AND turn_at>")),
            "{steps:?}"
        );
        assert!(steps.iter().all(|step| !step.contains("SCAN outbox")), "{steps:?}");
    }
}

async fn rows_without_a_handler_cost_a_claim_nothing(database: &TestDatabase) {
    let subject = Sql::new(database);
    let unknown = |_| Envelope::stored(MessageId::new(), "nobody.knows-this".into(), 1, "{}".into());
    same_cost(database, async || {
        let rows: Vec<_> = (0..ROWS).map(unknown).collect();
        for part in rows.chunks(1_000) {
            store_many(&subject, part).await;
        }
    })
    .await;
    assert_eq!(database.count("outbox WHERE claims = 0").await, i64::from(ROWS));
}

async fn rows_that_are_due_later_cost_a_claim_nothing(database: &TestDatabase) {
    let subject = Sql::new(database);
    same_cost(database, async || {
        for _ in 0..ROWS / 1_000 {
            store_many(&subject, &placed_many(1_000)).await;
            let (token, rows) = claim(&subject, 1_000, at(0)).await;
            let delay = Duration::from_hours(24 * 7);
            mark(
                &subject,
                token,
                &rows,
                &Transition::Retry { delay, outcome: AttemptOutcome::default() },
                at(0),
            )
            .await;
        }
        vacuum(database).await;
    })
    .await;
    assert_eq!(database.count("outbox WHERE status = 'pending'").await, i64::from(ROWS));
}

async fn rows_that_are_due_as_well_cost_a_claim_nothing(database: &TestDatabase) {
    let subject = Sql::new(database);
    same_cost(database, async || {
        // Rows of one transaction are due at the same time, and are read together.
        for _ in 0..ROWS / 20 {
            store_many(&subject, &placed_many(20)).await;
        }
    })
    .await;
}

async fn rows_that_are_finished_cost_a_claim_nothing(database: &TestDatabase) {
    let subject = Sql::new(database);
    same_cost(database, async || {
        for _ in 0..ROWS / 1_000 {
            store_many(&subject, &placed_many(1_000)).await;
            let (token, rows) = claim(&subject, 1_000, at(0)).await;
            mark(&subject, token, &rows, &Transition::Dispatched, at(0)).await;
        }
        vacuum(database).await;
    })
    .await;
    assert!(database.count("outbox WHERE status = 'dispatched'").await >= i64::from(ROWS) + 20);
}

/// The cost of reading the signals.
async fn cost_of_signals(database: &TestDatabase) -> Option<i64> {
    let mut db = connect(&database.url, 1).await;
    let statements = Statements::listen(&mut db);
    let store = SeaOrmStore::new(db.clone());
    // More than a minute later, because rows of the last minute are counted.
    store.signals().at(90).await.unwrap();
    let before = rows_read(&db).await;
    statements.take();
    let signals = store.signals().at(90).await.unwrap();
    assert_eq!((signals.total(|event| event.ready), signals.total(EventSignals::dead_letters)), (3, 1));
    let sent = statements.take_filled();
    let cost = match database.backend {
        Backend::MySql => Some(rows_read(&db).await - before),
        Backend::Postgres => {
            let mut pages = 0;
            for sql in sent {
                pages += pages_of(&db, &sql).await;
            }
            Some(pages)
        }
        Backend::Sqlite => {
            for sql in sent.iter().filter(|sql| sql.contains("outbox\"")) {
                let statement =
                    Statement::from_string(DbBackend::Sqlite, format!("EXPLAIN QUERY PLAN {sql}"));
                let plan = db.query_all_raw(statement).await.unwrap();
                let steps: Vec<String> = plan.iter().map(|row| row.try_get("", "detail").unwrap()).collect();
                let walks =
                    |step: &String| step.starts_with("SCAN") && !step.contains("USING") && is_outbox(step);
                assert!(!steps.iter().any(walks), "{steps:?}");
            }
            None
        }
    };
    db.close().await.unwrap();
    cost
}

/// Whether a step of SQLite's plan reads the table, under any of its aliases.
fn is_outbox(step: &str) -> bool {
    ["outbox", "o", "d", "u", "r", "h"].iter().any(|name| step.split(' ').nth(1) == Some(name))
}

async fn rows_that_are_finished_cost_the_signals_nothing(database: &TestDatabase) {
    if database.backend == Backend::MySql {
        // Otherwise InnoDB replaces the statistics of the empty table during a slow run.
        database.db.execute_unprepared("ALTER TABLE outbox STATS_AUTO_RECALC = 0").await.unwrap();
    }
    let subject = Sql::new(database);
    let dead = Transition::Dead(AttemptOutcome::new(
        Progress::new(),
        vec![FailedAttempt { handler: None, class: ErrorClass::Terminal, error: "no".into() }],
    ));
    store_many(&subject, &[placed(1).with_ordering_key("k")]).await;
    store_many(&subject, &placed_many(3)).await;
    let (token, rows) = claim(&subject, 1, at(0)).await;
    mark(&subject, token, &rows, &dead, at(0)).await;
    let before = cost_of_signals(database).await;
    for part in 0..ROWS / 1_000 {
        store_many(&subject, &placed_many(1_000)).await;
        let (token, rows) = claim(&subject, 1_000, at(0)).await;
        // Resolved dead letters are finished too.
        let (skipped, dispatched) = rows.split_at(usize::from(part == 0) * 20);
        mark(&subject, token, dispatched, &Transition::Dispatched, at(0)).await;
        mark(&subject, token, skipped, &dead, at(0)).await;
        for row in skipped {
            subject.store().skip(row.id, "ann", None).at(0).await.unwrap();
        }
    }
    // The claims took the older rows, so as many are left as before.
    assert_eq!(database.count("outbox WHERE finished_at IS NULL").await, 3);
    vacuum(database).await;
    let after = cost_of_signals(database).await;
    if let (Some(before), Some(after)) = (before, after) {
        assert!(after <= before + SLACK, "{before} before, {after} after");
    }
}

async fn a_claim_respects_its_limit_with_any_statistics(database: &TestDatabase) {
    let subject = Sql::new(database);
    let analyze = match database.backend {
        Backend::MySql => "ANALYZE TABLE outbox",
        _ => "ANALYZE outbox",
    };
    // The statistics are those of an empty table.
    let statement = Statement::from_string(database.db.get_database_backend(), analyze);
    database.db.query_all_raw(statement).await.unwrap();
    for _ in 0..3 {
        store_many(&subject, &placed_many(1_000)).await;
    }
    assert_eq!(claim(&subject, 7, at(0)).await.1.len(), 7);
    let accept = |_: OrderPlaced| async { Ok::<(), outbox_core::HandlerError>(()) };
    let router = Router::builder().on("tests.accept", accept).build().unwrap();
    let report = Relay::new(subject.store().clone(), router).pass().await.unwrap();
    assert_eq!((report.claimed, report.dispatched), (100, 100));
    assert_eq!(database.count("outbox WHERE claims > 0").await, 107);
}

/// Usual filters of operators: live rows, dead letters, a message, a relay.
fn usual_filters(message: &Envelope) -> Vec<ListFilter> {
    let standing = |standing| {
        let mut filter = ListFilter::default();
        filter.state = standing;
        filter
    };
    let mut filters: Vec<_> =
        [StateFilter::Live, StateFilter::Unresolved, StateFilter::Replayable].map(standing).into();
    filters.extend(
        [Status::Pending, Status::Claimed, Status::Dead].map(|status| standing(StateFilter::Status(status))),
    );
    let mut filter = ListFilter::default();
    filter.message_id = Some(message.message_id);
    filters.push(filter.clone());
    filter = ListFilter::default();
    filter.claimed_by = Some("relay-1".into());
    filters.push(filter.clone());
    filter.claimed_by = None;
    filter.class = Some(ErrorClass::Terminal);
    filters.push(filter.clone());
    filter.class = None;
    filter.failed = true;
    filters.push(filter);
    filters
}

async fn rows_that_are_finished_cost_a_list_of_others_nothing(database: &TestDatabase) {
    let subject = Sql::new(database);
    for _ in 0..ROWS / 1_000 {
        store_many(&subject, &placed_many(1_000)).await;
        let (token, rows) = claim(&subject, 1_000, at(0)).await;
        mark(&subject, token, &rows, &Transition::Dispatched, at(0)).await;
    }
    let message = placed_many(1).remove(0);
    store_many(&subject, std::slice::from_ref(&message)).await;
    if database.backend == Backend::Sqlite {
        // It has no statistics until someone asks for them.
        assert_cheap_lists(database, &message).await;
    }
    vacuum(database).await;
    analyze(database).await;
    assert_cheap_lists(database, &message).await;
}

async fn assert_cheap_lists(database: &TestDatabase, message: &Envelope) {
    let mut db = connect(&database.url, 1).await;
    let statements = Statements::listen(&mut db);
    let store = SeaOrmStore::new(db.clone());
    for filter in usual_filters(message) {
        for newest_first in [false, true] {
            let list = ListRequest { newest_first, ..ListRequest::new(&filter) };
            store.list(&list).await.unwrap();
            statements.take();
            let before = rows_read(&db).await;
            statements.take();
            store.list(&list).await.unwrap();
            let sent = statements.take_filled();
            let mut cost = rows_read(&db).await - before;
            for sql in sent.iter().filter(|sql| sql.contains("FROM \"outbox\"")) {
                cost += match database.backend {
                    Backend::Postgres => pages_of(&db, sql).await,
                    _ => scans(&db, sql).await,
                };
            }
            assert!(cost <= SLACK, "{cost} for {filter:?}, newest first: {newest_first}");
        }
    }
    db.close().await.unwrap();
}

async fn later_rows_of_a_key_cost_a_claim_nothing(database: &TestDatabase) {
    let few = cost_of_runs(database, 400).await;
    let many = cost_of_runs(database, 4_000).await;
    // MySQL scans a small table instead of looking up many ids.
    let slack = if database.backend == Backend::MySql { few / 2 } else { few / 10 };
    assert!(many <= few + slack, "{few} rows were read with few others, {many} with many");
}

/// The number of rows that a claim of 150 rows of each of four keys reads. SQLite only reports plans, which `plans` checks.
async fn cost_of_runs(database: &TestDatabase, rows_of_key: i32) -> i64 {
    let subject = Sql::new(database);
    let rows: Vec<_> = placed_many(4 * rows_of_key).into_iter().enumerate().collect();
    for part in rows.chunks(1_000) {
        let keyed = |(n, row): &(usize, Envelope)| row.clone().with_ordering_key(&format!("key-{}", n % 4));
        store_many(&subject, &part.iter().map(keyed).collect::<Vec<_>>()).await;
    }
    vacuum(database).await;
    analyze(database).await;
    let mut db = connect(&database.url, 1).await;
    let statements = Statements::listen(&mut db);
    // Without a check, the store sends its statements instead of calling a function.
    let store = SeaOrmStore::new(db.clone());
    let before = rows_read(&db).await;
    let request = request(600);
    let claimed = store.claim_ordered(&request, BESIDE).at(0).await.unwrap().rows;
    assert_eq!(claimed.len(), 600);
    let sent = statements.take_filled();
    let mut cost = rows_read(&db).await - before;
    mark(&subject, request.token, &claimed, &Transition::Release, at(0)).await;
    if database.backend == Backend::Postgres {
        let tx = db.begin().await.unwrap();
        tx.execute_unprepared(SEARCH).await.unwrap();
        for sql in sent.iter().filter(|sql| sql.starts_with("SELECT")) {
            cost += rows_walked(&tx, sql).await;
        }
        tx.rollback().await.unwrap();
    }
    db.close().await.unwrap();
    database.db.execute_unprepared("DELETE FROM outbox").await.unwrap();
    cost
}

/// The number of outbox rows that a statement on PostgreSQL reads.
async fn rows_walked(db: &impl ConnectionTrait, sql: &str) -> i64 {
    fn walked(node: &serde_json::Value) -> i64 {
        let own = if node["Relation Name"] == "outbox" || node["Index Name"] == "outbox_live_key" {
            let number = |name: &str| node[name].as_f64().unwrap_or_default();
            #[allow(clippy::cast_possible_truncation)]
            let rows =
                ((number("Actual Rows") + number("Rows Removed by Filter")) * number("Actual Loops")) as i64;
            rows
        } else {
            0
        };
        own + node["Plans"].as_array().into_iter().flatten().map(walked).sum::<i64>()
    }
    // A time in the text of a statement doesn't say that it is one.
    let sql = sql.replace("'2040-", "TIMESTAMPTZ '2040-");
    let explain = format!("EXPLAIN (ANALYZE, FORMAT JSON) {sql}");
    let row = db.query_one_raw(Statement::from_string(DbBackend::Postgres, explain)).await.unwrap().unwrap();
    let plan: serde_json::Value = row.try_get_by_index(0).unwrap();
    walked(&plan[0]["Plan"])
}

/// Returns a cost that is too high if SQLite scans the table without an index.
async fn scans(db: &DatabaseConnection, sql: &str) -> i64 {
    let statement = Statement::from_string(DbBackend::Sqlite, format!("EXPLAIN QUERY PLAN {sql}"));
    let plan = db.query_all_raw(statement).await.unwrap();
    let steps: Vec<String> = plan.iter().map(|row| row.try_get("", "detail").unwrap()).collect();
    let walks = |step: &&String| {
        step.contains("outbox_finished_at") || (step.contains("SCAN o") && !step.contains("INDEX"))
    };
    let walks = steps.iter().filter(walks).count();
    i64::try_from(walks).unwrap() * i64::from(ROWS)
}

async fn analyze(database: &TestDatabase) {
    let sql = if database.backend == Backend::MySql { "ANALYZE TABLE outbox" } else { "ANALYZE outbox" };
    let statement = Statement::from_string(database.db.get_database_backend(), sql);
    database.db.query_all_raw(statement).await.unwrap();
}

/// Removes old index entries on PostgreSQL, which otherwise stay until autovacuum runs.
async fn vacuum(database: &TestDatabase) {
    if database.backend == Backend::Postgres {
        // VACUUM keeps the rows that a concurrent snapshot can still see.
        until("no dead rows are left", async || {
            database.db.execute_unprepared("VACUUM (INDEX_CLEANUP ON) outbox").await.unwrap();
            database.count("pg_class WHERE oid = to_regclass('outbox') AND relallvisible = relpages").await
                == 1
        })
        .await;
    }
}

/// Stores envelopes without reading their ids.
pub(super) async fn store_many(subject: &Sql, envelopes: &[Envelope]) {
    let tx = TransactionTrait::begin(subject.store().connection()).await.unwrap();
    outbox_seaorm::Outbox::default().append_envelopes(&tx, envelopes).await.unwrap();
    tx.commit().await.unwrap();
}

/// Notes what each commit does that changes a row.
const NOTE_COMMITS: &str = "
    DO $$ BEGIN
        EXECUTE format('ALTER DATABASE %I SET synchronous_commit = on', current_database());
    END $$;
    CREATE TABLE commits (status text, waits text);
    CREATE FUNCTION note_commit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO commits VALUES (NEW.status, current_setting('synchronous_commit'));
        RETURN NULL;
    END $$;
    CREATE CONSTRAINT TRIGGER note_commit AFTER UPDATE ON outbox DEFERRABLE INITIALLY DEFERRED
        FOR EACH ROW EXECUTE FUNCTION note_commit();";

/// If the server lost a claim in a crash, its fencing token would be used again.
async fn claims_and_marks_wait_for_the_disk(database: &TestDatabase) {
    database.db.execute_unprepared(NOTE_COMMITS).await.unwrap();
    Sql::new(database).append(&[placed(1), placed(2).with_ordering_key("k")]).await;
    let router = Router::builder().ignore::<OrderPlaced>().build().unwrap();
    let relay = Relay::new(SeaOrmStore::new(connect(&database.url, 1).await), router);
    assert_eq!(relay.pass().await.unwrap().dispatched, 2);
    assert_eq!(database.count("commits WHERE status = 'claimed' AND waits = 'on'").await, 2);
    assert_eq!(database.count("commits WHERE status = 'dispatched' AND waits = 'on'").await, 2);
}
