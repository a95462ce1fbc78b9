use super::*;
use outbox_core::Status;
use outbox_seaorm::TableNames;
use outbox_tests::{
    database::{connect, count as count_rows},
    events::placed_many,
    for_each_database,
    logins::Logins,
};
use sea_orm::TransactionTrait;

// Only it has these functions.
for_each_database! {
    calls_use_the_functions_while_they_exist on [postgres],
    other_tables_have_their_own_functions on [postgres],
    a_call_is_repeated_if_the_function_disappears_meanwhile on [postgres],
    the_functions_keep_the_settings_of_a_handler_from_its_progress on [postgres],
    functions_that_a_role_may_not_call_are_not_used on [postgres],
    calls_work_if_the_functions_cannot_be_looked_for on [postgres],
    a_temporary_table_breaks_no_later_call on [postgres],
    a_plan_for_an_empty_table_reads_no_other_rows on [postgres],
}

const DROP: &str = "DROP FUNCTION outbox_begin_call, outbox_end_call, outbox_end_call_deliveries";

/// A trigger notes each write of a handler's progress.
const WATCH: &str = "CREATE TABLE writes (by_function boolean, has_time_limit boolean, has_jit boolean);
    GRANT INSERT ON writes, effects TO PUBLIC;
    CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO writes VALUES (current_query() NOT LIKE '%UPDATE%', current_setting('statement_timeout') <> '0',
            current_setting('jit') = 'on');
        RETURN NULL;
    END $$;
    CREATE TRIGGER note AFTER UPDATE ON outbox FOR EACH ROW
        WHEN (old.handler_progress IS NULL AND new.handler_progress IS NOT NULL) EXECUTE FUNCTION note();
    CREATE TRIGGER note AFTER UPDATE ON outbox_deliveries FOR EACH ROW
        WHEN (old.handler_progress IS NULL AND new.handler_progress IS NOT NULL) EXECUTE FUNCTION note()";

async fn execute(database: &TestDatabase, sql: &str) {
    database.db.execute_unprepared(sql).await.unwrap();
}

async fn watched(database: &TestDatabase) -> Effects<'_> {
    let effects = Effects::new(database).await;
    execute(database, WATCH).await;
    effects
}

/// How often the progress was written by a function, and how often by text.
async fn writes(database: &TestDatabase) -> [i64; 2] {
    [database.count("writes WHERE by_function").await, database.count("writes WHERE NOT by_function").await]
}

/// Has three new events dispatched at their first attempt.
async fn deliver(effects: &Effects<'_>, relay: &Relay<SeaOrmStore>) {
    let before = effects.count().await;
    effects.subject.append(&placed_many(3)).await;
    let report = relay.pass().await.unwrap();
    assert_eq!((report.retried, report.dead, effects.count().await - before), (0, 0, 3), "{report:?}");
}

/// A relay whose handler sends this statement after its effect.
fn sending(effects: &Effects<'_>, sql: &'static str) -> Relay<SeaOrmStore> {
    effects.relay(move |event: OrderPlaced, tx: Tx| async move {
        let tx = tx.begin().await?;
        effect(tx, &event, "sends").await?;
        Fine::Ok(tx.execute_unprepared(sql).await.map(drop)?)
    })
}

async fn calls_use_the_functions_while_they_exist(database: &TestDatabase) {
    let effects = watched(database).await;
    let relay = effects.relay(count);
    deliver(&effects, &relay).await;
    assert_eq!(writes(database).await, [3, 0]);
    let independent =
        effects.relay_of(effects.router().on("tests.effect", count).independent("tests.effect"));
    deliver(&effects, &independent).await;
    assert_eq!(writes(database).await, [6, 0]);

    execute(database, DROP).await;
    deliver(&effects, &relay).await;
    assert_eq!(writes(database).await, [6, 3]);
}

async fn other_tables_have_their_own_functions(database: &TestDatabase) {
    const TABLES: TableNames = TableNames::new().schema("My \"shop\"").prefix("It's ");
    let (effects, schema) = (watched(database).await, r#""My ""shop""""#);
    execute(database, &format!("{DROP}; CREATE SCHEMA {schema}; GRANT USAGE ON SCHEMA {schema} TO PUBLIC"))
        .await;
    TABLES.migrate(&database.db).await.unwrap();
    let watch = format!(
        r#"CREATE TRIGGER note AFTER UPDATE OF handler_progress ON {schema}."It's outbox" EXECUTE FUNCTION note()"#
    );
    execute(database, &watch).await;
    let tx = database.db.begin().await.unwrap();
    TABLES.outbox().append_envelopes(&tx, &placed_many(3)).await.unwrap();
    tx.commit().await.unwrap();
    let router = Router::builder().state(TABLES.handler_pool(effects.pool.clone())).on("tests.effect", count);
    let relay = Relay::new(TABLES.store(database.db.clone()), router.build().unwrap());
    assert_eq!((relay.pass().await.unwrap().dispatched, effects.count().await), (3, 3));
    assert_eq!(writes(database).await, [3, 0]);
}

async fn a_call_is_repeated_if_the_function_disappears_meanwhile(database: &TestDatabase) {
    let (effects, order) = Effects::of_one(database).await;
    let db = database.db.clone();
    let relay = effects.relay(move |event: OrderPlaced, tx: Tx| {
        let db = db.clone();
        async move {
            effect(tx.begin().await?, &event, "drops").await?;
            Fine::Ok(db.execute_unprepared("DROP FUNCTION IF EXISTS outbox_end_call").await.map(drop)?)
        }
    });
    assert_eq!((relay.pass().await.unwrap().retried, effects.count().await), (1, 0));
    relay.pass().await.unwrap();
    assert_eq!((effects.row(&order).await.status, effects.count().await), (Status::Dispatched, 1));
}

async fn the_functions_keep_the_settings_of_a_handler_from_its_progress(database: &TestDatabase) {
    let effects = watched(database).await;
    deliver(&effects, &sending(&effects, "SET LOCAL search_path = ''")).await;
    assert_eq!(writes(database).await, [3, 0]);
    // A limit holds from the start of a statement, so restoring it inside the function would be too late.
    deliver(&effects, &sending(&effects, "SET LOCAL statement_timeout = '1min'")).await;
    assert_eq!(writes(database).await, [3, 3]);
    // This also removes the noted settings.
    deliver(&effects, &sending(&effects, "RESET ALL")).await;
    assert_eq!(writes(database).await, [3, 6]);
    assert_eq!(database.count("writes WHERE has_time_limit OR (by_function AND has_jit)").await, 0);
}

async fn functions_that_a_role_may_not_call_are_not_used(database: &TestDatabase) {
    let effects = watched(database).await;
    for (right, object) in [("USAGE", "SCHEMA public"), ("EXECUTE", "FUNCTION outbox_end_call")] {
        execute(database, &format!("REVOKE {right} ON {object} FROM PUBLIC")).await;
        deliver(&effects, &sending(&effects, "SET LOCAL ROLE pg_monitor")).await;
        execute(database, &format!("GRANT {right} ON {object} TO PUBLIC")).await;
    }
    assert_eq!(writes(database).await, [0, 6]);
}

async fn calls_work_if_the_functions_cannot_be_looked_for(database: &TestDatabase) {
    let (mut effects, logins) = (watched(database).await, Logins::create(database).await);
    effects.pool = logins.connect("relay").await;
    deliver(&effects, &effects.relay(count)).await;
    execute(database, "REVOKE SELECT ON pg_proc FROM PUBLIC").await;
    deliver(&effects, &effects.relay(count)).await;
    assert_eq!(writes(database).await, [3, 3]);
    effects.pool.close().await.unwrap();
    logins.drop().await;
}

/// The server compiles the function in the first call of a connection.
async fn a_temporary_table_breaks_no_later_call(database: &TestDatabase) {
    let mut effects = watched(database).await;
    effects.pool = connect(&database.url, 1).await;
    let hidden = "CREATE FUNCTION scratch() RETURNS void LANGUAGE sql AS 'CREATE TEMP TABLE text (a int) ON COMMIT DROP'";
    execute(database, hidden).await;
    deliver(&effects, &sending(&effects, "SELECT scratch()")).await;
    deliver(&effects, &effects.relay(count)).await;
    assert_eq!(writes(database).await, [6, 0]);
}

/// PostgreSQL keeps one plan after five calls.
async fn a_plan_for_an_empty_table_reads_no_other_rows(database: &TestDatabase) {
    let (effects, db) = (Effects::new(database).await, connect(&database.url, 1).await);
    execute(database, "ALTER TABLE outbox SET (autovacuum_enabled = off); ANALYZE outbox").await;
    let call = "SELECT outbox_begin_call(); SELECT outbox_end_call(1, gen_random_uuid(), 'a', '{}')";
    let odd_settings = "SET LOCAL enable_indexscan = off; SET LOCAL enable_bitmapscan = off";
    for _ in 0..10 {
        db.execute_unprepared(&format!("{odd_settings}; {call}")).await.unwrap();
    }
    effects.subject.append(&placed_many(100)).await;
    db.execute_unprepared(&format!("BEGIN; {call}")).await.unwrap();
    let scanned = "pg_stat_xact_user_tables WHERE relname = 'outbox' AND seq_tup_read > 0";
    assert_eq!(count_rows(&db, scanned).await.unwrap(), 0);
    db.close().await.unwrap();
}
