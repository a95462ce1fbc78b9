use super::{
    conformance,
    cost::{SEARCH, pages_of, store_many},
};
use outbox_core::{
    Envelope, OutboxStore,
    operate::{ListFilter, ReplayPlan},
    spi::{ClaimedRow, Mark, Transition},
};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    conformance::{BESIDE, request},
    database::{Backend, TestDatabase, connect},
    events::placed_many,
    for_each_database,
    statements::Statements,
    subject::{Sql, Subject},
    wait::until,
};
use sea_orm::{ConnectionTrait, DbBackend, QueryResult, Statement, TransactionTrait};

for_each_database! {
    no_statement_scans_a_table_with_statistics_of_an_empty_one,
    a_backlog_is_not_scanned_with_plans_for_an_empty_table on [postgres], // The others plan each statement again.
    a_replay_reads_only_the_first_of_many_dead_letters on [postgres], // The others don't estimate what a subquery finds.
}

/// Tables that grow.
const LARGE: [&str; 5] =
    ["outbox", "outbox_attempts", "outbox_keys", "outbox_deliveries", "outbox_delivery_attempts"];

/// Explains all statements of the conformance suite in a database whose tables were analysed when they were empty.
async fn no_statement_scans_a_table_with_statistics_of_an_empty_one(database: &TestDatabase) {
    let (subject, statements) = Sql::heard(database).await;
    conformance::all(&subject, async || empty(database).await).await;
    let sent = statements.take_each();
    assert!(sent.len() > 60, "only {} statements were recorded", sent.len());
    empty(database).await;
    freeze_statistics(database).await;
    fill(database, &subject).await;
    let mut walks = Vec::new();
    for sql in sent.iter().filter(|sql| is_explained(sql)) {
        let mut steps = plan_walks(database, sql, false).await;
        // Many ids, the last failures, erased attempts and the start of a catch-up are looked up only in transactions that switch off scans.
        let is_of_search = sql.starts_with("SELECT a.handler_id")
            || sql.ends_with("AS firsts")
            || (sql.starts_with("DELETE") && sql.contains("attempts\" WHERE outbox_id"))
            || (sql.starts_with("SELECT message_id") && sql.matches(',').count() > 20);
        if !is_of_search {
            steps.extend(plan_walks(database, sql, true).await);
        }
        for step in steps {
            let words: Vec<_> = sql.split_whitespace().take(60).collect();
            walks.push(format!("{step}\n    of {}", words.join(" ")));
        }
    }
    assert!(walks.is_empty(), "{} full scans:\n{}", walks.len(), walks.join("\n"));
}

/// Claims of 100 rows.
const CLAIMS: i32 = 30;

/// PostgreSQL keeps the plans of prepared statements until the table is analysed again.
async fn a_backlog_is_not_scanned_with_plans_for_an_empty_table(database: &TestDatabase) {
    let subject = Sql::new(database);
    freeze_statistics(database).await;
    let relay = connect(&database.url, 1).await;
    let (store, request) = (SeaOrmStore::new(relay.clone()), request(100, None));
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
        store.mark(&claimed.iter().map(dispatched).collect::<Vec<_>>(), None).await.unwrap();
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
    // A session adds to the statistics when it ends, at the latest.
    let session = relay.query_one_raw(Statement::from_string(DbBackend::Postgres, "SELECT pg_backend_pid()"));
    let session: i32 = session.await.unwrap().unwrap().try_get_by_index(0).unwrap();
    relay.close().await.unwrap();
    let running = format!("pg_stat_activity WHERE pid = {session}");
    until("the session ends", || async { database.count(&running).await == 0 }).await;
    let scanned = "SELECT seq_tup_read FROM pg_stat_user_tables WHERE relname = 'outbox'";
    let scanned = database.db.query_one_raw(Statement::from_string(DbBackend::Postgres, scanned)).await;
    let scanned: i64 = scanned.unwrap().unwrap().try_get_by_index(0).unwrap();
    // Only the first claim of each kind can't know yet that many rows are waiting. It looks at a few keys.
    assert!(scanned <= i64::from(20 * CLAIMS * 100), "{scanned} rows were read by scans");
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
    let list = statements.take_filled().into_iter().find(|sql| sql.starts_with("SELECT o.id")).unwrap();
    let tx = db.begin().await.unwrap();
    tx.execute_unprepared(&format!("{SEARCH}; SET LOCAL jit = off")).await.unwrap();
    let pages = pages_of(&tx, &list).await;
    tx.rollback().await.unwrap();
    assert!(pages < DEAD_LETTERS / 4, "{pages} pages");
    db.close().await.unwrap();
}

pub(super) async fn empty(database: &TestDatabase) {
    let others = ["outbox_effects", "outbox_control WHERE kind NOT IN ('lock', 'version')"];
    for table in LARGE.into_iter().chain(others) {
        database.db.execute_unprepared(&format!("DELETE FROM {table}")).await.unwrap();
    }
}

/// Analyses the tables now, and prevents later updates of the statistics.
async fn freeze_statistics(database: &TestDatabase) {
    for table in LARGE {
        let statements = match database.backend {
            Backend::Postgres => vec![
                format!("TRUNCATE {table}"),
                format!("ALTER TABLE {table} SET (autovacuum_enabled = false)"),
                format!("ANALYZE {table}"),
            ],
            Backend::MySql => vec![
                format!("ALTER TABLE {table} STATS_PERSISTENT = 1, STATS_AUTO_RECALC = 0"),
                format!("ANALYZE TABLE {table}"),
            ],
            Backend::Sqlite => vec![format!("ANALYZE {table}")],
        };
        for sql in statements {
            let statement = Statement::from_string(database.db.get_database_backend(), sql);
            database.db.query_all_raw(statement).await.unwrap();
        }
    }
}

/// Stores finished rows with and without ordering keys, in both tables.
async fn fill(database: &TestDatabase, subject: &Sql) {
    for n in 0..4 {
        let mut rows = placed_many(1_000);
        if n % 2 == 0 {
            rows = rows
                .into_iter()
                .enumerate()
                .map(|(n, row)| row.with_ordering_key(&format!("key-{}", n % 100)))
                .collect();
        }
        subject.append(&rows).await;
    }
    let finish =
        "UPDATE outbox SET status = 'dispatched', attempts = 1, claims = 1, finished_at = created_at";
    database.db.execute_unprepared(finish).await.unwrap();
    let columns = "message_id, event_type, event_version, ordering_key, ordered, occurred_at, created_at, payload_bytes, headers,
        payload, available_at, turn_at, status, finished_at";
    let copy = format!("INSERT INTO outbox_deliveries ({columns}) SELECT {columns} FROM outbox");
    database.db.execute_unprepared(&copy).await.unwrap();
}

/// Leaves out lists and histories, whose costs are tested in cost.rs, and the purge, which has to read all rows here
/// because all of them are old enough. MySQL describes an INSERT of values as if it read the table.
fn is_explained(sql: &str) -> bool {
    let is_list = sql.starts_with("SELECT o.id, o.message_id")
        || sql.starts_with("SELECT 1 AS one")
        || sql.contains("ORDER BY id DESC")
        || sql.contains("AS last_read")
        // `Inspect::all_deliveries`
        || sql.replace(['"', '`'], "").ends_with("FROM outbox_deliveries ORDER BY id");
    let is_purge = sql.contains("ORDER BY finished_at");
    // The manual says that it reads the whole history.
    let is_erase = sql.starts_with("SELECT DISTINCT outbox_id");
    let reads_no_row = sql.ends_with("WHERE 1 = 0");
    let words = ["SELECT", "WITH", "UPDATE", "DELETE", "INSERT"];
    let is_insert_of_values = sql.starts_with("INSERT") && !sql.contains("SELECT");
    !(is_list || is_purge || is_erase || reads_no_row || is_insert_of_values)
        && words.iter().any(|word| sql.starts_with(word))
}

/// Returns the steps of a plan that read a whole large table. On PostgreSQL the statement is planned with and without
/// bitmap scans and scans of whole tables, because claims disable them.
async fn plan_walks(database: &TestDatabase, sql: &str, bitmaps: bool) -> Vec<String> {
    let backend = database.db.get_database_backend();
    // PostgreSQL can't infer the type of a time in the text.
    let typed = if database.backend == Backend::Postgres { "TIMESTAMPTZ '2040-" } else { "'2040-" };
    let sql = &sql
        .replace("'2040-", typed)
        .replace("+00:00' + make_interval", "+00:00'::timestamptz + make_interval");
    let explain = match database.backend {
        Backend::Postgres => "EXPLAIN (FORMAT JSON)",
        Backend::MySql => "EXPLAIN",
        Backend::Sqlite => "EXPLAIN QUERY PLAN",
    };
    let tx = database.db.begin().await.unwrap();
    if !bitmaps && database.backend == Backend::Postgres {
        tx.execute_unprepared("SET LOCAL enable_bitmapscan = off").await.unwrap();
        tx.execute_unprepared("SET LOCAL enable_seqscan = off").await.unwrap();
    }
    let rows = tx.query_all_raw(Statement::from_string(backend, format!("{explain} {sql}"))).await;
    let rows = rows.unwrap_or_else(|error| panic!("{error}: {sql}"));
    tx.rollback().await.unwrap();
    let names = names_of_tables(sql);
    match database.backend {
        Backend::Postgres => {
            let plan: serde_json::Value = rows[0].try_get_by_index(0).unwrap();
            let mut walks = Vec::new();
            walks_of(&plan[0]["Plan"], &mut walks);
            walks
        }
        Backend::MySql => {
            let text = |row: &QueryResult, column: &str| {
                row.try_get::<Option<String>>("", column).unwrap().unwrap_or_default()
            };
            let all =
                rows.iter().map(|row| ["table", "type", "key", "Extra"].map(|column| text(row, column)));
            let walks =
                |[table, kind, ..]: &[String; 4]| (kind == "ALL" || kind == "index") && names.contains(table);
            all.filter(walks).map(|step| step.join(" ")).collect()
        }
        Backend::Sqlite => {
            let all = rows.iter().map(|row| row.try_get::<String>("", "detail").unwrap());
            let scanned = |step: &String| {
                step.strip_prefix("SCAN ").map(|rest| rest.split(' ').next().map(str::to_owned))
            };
            // This index contains only live rows.
            let is_large = |step: &String| {
                !step.contains("INDEX outbox_live") && !step.contains("INDEX outbox_deliveries_live")
            };
            all.filter(is_large)
                .filter(|step| scanned(step).flatten().is_some_and(|name| names.contains(&name)))
                .collect()
        }
    }
}

/// The aliases of the large tables in a statement.
fn names_of_tables(sql: &str) -> Vec<String> {
    let words: Vec<_> = sql.split_whitespace().map(|word| word.trim_matches(['(', ')', ','])).collect();
    let is_large = |word: &str| LARGE.contains(&word.trim_matches(['"', '`']));
    let mut names = Vec::new();
    for (place, word) in words.iter().enumerate().filter(|(_, word)| is_large(word)) {
        let renamed = words.get(place + 1).filter(|next| **next == "AS").and_then(|_| words.get(place + 2));
        names.push(renamed.copied().unwrap_or(word.trim_matches(['"', '`'])).to_owned());
    }
    names
}

fn walks_of(node: &serde_json::Value, walks: &mut Vec<String>) {
    let text = |name: &str| node[name].as_str().unwrap_or_default().to_owned();
    let (kind, table, index) = (text("Node Type"), text("Relation Name"), text("Index Name"));
    let is_large = LARGE.contains(&&*table);
    let whole_index = index.ends_with("_pkey") && text("Index Cond").is_empty();
    if is_large && (kind == "Seq Scan" || whole_index) {
        walks.push(format!("{kind} on {table} {index} {}", text("Filter")));
    }
    node["Plans"].as_array().into_iter().flatten().for_each(|node| walks_of(node, walks));
}
