use super::*;
use outbox_core::{MessageContext, Status};
use outbox_tests::{
    database::{Backend, connect},
    entities::Order,
    events::{NoteTaken, placed_many},
    for_each_database, for_each_server,
    running::Running,
    subject::append,
};
use sea_orm::{IsolationLevel, TransactionTrait};

for_each_server! {
    a_savepoint_that_fails_harms_no_other_call_and_no_other_write,
    a_commit_works_whatever_the_handler_has_set,
}

for_each_database! {
    a_handler_that_commits_is_uncertain_however_it_ends,
    a_setting_of_the_session_ends_with_its_call,
    a_connection_gets_back_the_settings_that_a_function_has_changed on [postgres], // Only it has them saved for each call.
    settings_are_restored_in_table_format_4_too on [postgres], // The others have no functions for that.
}

fn notes(count: i32) -> Vec<Envelope> {
    (0..count).map(|number| Envelope::new(&NoteTaken { text: number.to_string() }).unwrap()).collect()
}

/// SeaORM then rolls back the transaction around the savepoint.
async fn a_savepoint_that_fails_harms_no_other_call_and_no_other_write(database: &TestDatabase) {
    let (effects, backend) = (Effects::new(database).await, database.backend);
    append(&database.db, &notes(120)).await;
    let save = move |event: NoteTaken, tx: Tx, cx: MessageContext| async move {
        let tx = tx.begin().await?;
        if event.text.ends_with('9') && cx.attempt() == 1 {
            if backend == Backend::Postgres {
                tx.begin().await?.rollback().await?;
                drop(tx.execute_unprepared("SELECT no_such_column").await);
            } else {
                tx.begin_with_config(Some(IsolationLevel::Serializable), None).await?;
            }
        }
        Order::place(&format!("{} {}", event.text, cx.attempt())).save(tx).await?;
        Fine::Ok(())
    };
    let running = Running::start(effects.relay(save));
    let unfinished = "outbox WHERE event_type = 'notes.note-taken' AND finished_at IS NULL";
    let mut inserted = 0;
    while database.count(unfinished).await > 0 || inserted < 30 {
        effects.pool.execute_unprepared("INSERT INTO effects VALUES ('plain', 0)").await.unwrap();
        inserted += 1;
    }
    running.stop().await;
    let (retried, dead) = ("outbox WHERE attempts > 1", "outbox WHERE status = 'dead'");
    assert_eq!(
        [database.count("orders").await, database.count(retried).await, database.count(dead).await],
        [120, 12, 0]
    );
    assert_eq!(effects.count().await, inserted);
}

async fn a_handler_that_commits_is_uncertain_however_it_ends(database: &TestDatabase) {
    let effects = Effects::new(database).await;
    database.db.execute_unprepared("CREATE TABLE scratch (n INT)").await.unwrap();
    let commit = if database.backend == Backend::MySql { "TRUNCATE scratch" } else { "COMMIT; BEGIN" };
    let ways = ["save", "error", "panic", "hang"];
    for (order, (way, is_plain)) in (1..).zip(ways.into_iter().flat_map(|way| [(way, false), (way, true)])) {
        let event = placed(order);
        effects.subject.append(std::slice::from_ref(&event)).await;
        let commits = move |event: OrderPlaced, tx: Tx| async move {
            let own = tx.begin().await?;
            effect(own, &event, way).await?;
            if is_plain {
                drop(tx.begin_plain().await?.execute_unprepared(commit).await);
            } else {
                drop(own.execute_unprepared(commit).await);
            }
            match way {
                "save" => Ok(Order::place("a").save(own).await.map(drop)?),
                "error" => Err(HandlerError::transient("no")),
                "panic" => panic!("no"),
                _ => std::future::pending::<Fine>().await,
            }
        };
        let limit = if way == "hang" { Duration::from_secs(3) } else { impatient().handler_timeout };
        let relay = effects.relay(commits).with_config(RelayConfig { handler_timeout: limit, ..impatient() });
        assert_eq!(relay.pass().await.unwrap().dead, 1, "{way} {is_plain}");
        assert_eq!(effects.error(&event).await.0, ErrorClass::Uncertain, "{way} {is_plain}");
        assert_eq!(effects.count().await, i64::from(order), "{way} {is_plain}");
    }
    assert_eq!(database.count("outbox_inbox").await, 0);
}

async fn a_commit_works_whatever_the_handler_has_set(database: &TestDatabase) {
    let effects = Effects::new(database).await;
    let settings: &[&str] = if database.backend == Backend::Postgres {
        // The deferred trigger finds its table only with the handler's path.
        let schema = "CREATE SCHEMA acme; CREATE TABLE acme.effects (LIKE effects); CREATE TABLE acme.audit (n INT);
            CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO audit VALUES (1); RETURN NULL; END $$;
            CREATE CONSTRAINT TRIGGER audit AFTER INSERT ON acme.effects INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION audit()";
        database.db.execute_unprepared(schema).await.unwrap();
        let in_acme = async |event: OrderPlaced, tx: Tx| {
            let tx = tx.begin().await?;
            tx.execute_unprepared("SET LOCAL search_path = acme").await?;
            Fine::Ok(effect(tx, &event, "acme").await?)
        };
        effects.subject.append(&placed_many(3)).await;
        assert_eq!(effects.pass(in_acme).await.dispatched, 3);
        assert_eq!([database.count("acme.effects").await, database.count("acme.audit").await], [3, 3]);
        &[
            "SET LOCAL ROLE pg_monitor",
            "SET search_path = ''",
            "SET SESSION AUTHORIZATION pg_monitor",
            "SET TRANSACTION READ ONLY",
        ]
    } else {
        &[
            "USE information_schema",
            "SET autocommit = 0",
            "SET NAMES latin1",
            "SET sql_mode = 'ANSI,NO_BACKSLASH_ESCAPES'",
        ]
    };
    for (order, (setting, is_plain)) in
        (1..).zip(settings.iter().flat_map(|sql| [(*sql, false), (*sql, true)]))
    {
        let event = placed(order);
        effects.subject.append(std::slice::from_ref(&event)).await;
        effects.pass(move |event, tx| set(event, tx, setting, is_plain)).await;
        let row = effects.row(&event).await;
        assert_eq!(
            (row.status, effects.count().await),
            (Status::Dispatched, order.into()),
            "{setting}: {row:?}"
        );
    }
}

async fn set(event: OrderPlaced, tx: Tx, setting: &str, is_plain: bool) -> Fine {
    effect(tx.begin().await?, &event, "set").await?;
    if is_plain {
        tx.begin_plain().await?.execute_unprepared(setting).await?;
    } else {
        tx.begin().await?.execute_unprepared(setting).await?;
    }
    Ok(())
}

async fn a_setting_of_the_session_ends_with_its_call(database: &TestDatabase) {
    let mut effects = Effects::new(database).await;
    effects.pool = connect(&database.url, 1).await;
    let (setting, changed) = match database.backend {
        Backend::Postgres => ("SET search_path = ''", "current_setting('search_path') NOT LIKE '%public'"),
        Backend::MySql => ("SET autocommit = 0", "@@autocommit = 0"),
        Backend::Sqlite => ("PRAGMA query_only = ON", "(SELECT query_only FROM pragma_query_only) = 1"),
    };
    let mut cases = vec![(setting, changed, false), (setting, changed, true)];
    if database.backend == Backend::Postgres {
        cases.push(("SET app.tenant = 7", "current_setting('app.tenant', true) = '7'", false));
    }
    for (setting, changed, is_plain) in cases {
        effects.subject.append(&[placed(1)]).await;
        assert_eq!(effects.pass(move |event, tx| set(event, tx, setting, is_plain)).await.dispatched, 1);
        let changed = format!("(SELECT 1 AS n) AS one WHERE {changed}");
        assert_eq!(outbox_tests::database::count(&effects.pool, &changed).await.unwrap(), 0, "{setting}");
    }
}

/// The text of the handler's statement doesn't show the change, so the connection isn't closed.
async fn a_connection_gets_back_the_settings_that_a_function_has_changed(database: &TestDatabase) {
    let mut effects = Effects::new(database).await;
    effects.pool = connect(&database.url, 1).await;
    let prepare = r#"CREATE FUNCTION switch() RETURNS text LANGUAGE sql AS $$
            SELECT set_config('search_path', '', false), set_config('session_authorization', 'pg_monitor', false); SELECT '' $$;
        SELECT set_config('role', session_user, false), set_config('search_path', '"a\ ""ü"", {b}", public', false);
        CREATE VIEW settings AS SELECT pg_backend_pid(), current_setting('role') AS role, current_setting('search_path') AS path;
        CREATE TABLE at_first AS SELECT * FROM settings"#;
    effects.pool.execute_unprepared(prepare).await.unwrap();
    effects.subject.append(&[placed(1)]).await;
    assert_eq!(effects.pass(|event, tx| set(event, tx, "SELECT switch()", false)).await.dispatched, 1);
    let same = outbox_tests::database::count(&effects.pool, "settings NATURAL JOIN at_first").await;
    assert_eq!(same.unwrap(), 1);
}

async fn settings_are_restored_in_table_format_4_too(database: &TestDatabase) {
    database.db.execute_unprepared("DROP FUNCTION outbox_begin_call").await.unwrap();
    a_commit_works_whatever_the_handler_has_set(database).await;
    database.db.execute_unprepared("DROP TABLE effects").await.unwrap();
    a_connection_gets_back_the_settings_that_a_function_has_changed(database).await;
}
