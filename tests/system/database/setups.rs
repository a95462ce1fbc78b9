use super::{
    accepting, accepting_despite, booked, booking, claim_ordered, execute, findings, keyed, mixed, refusal,
    risks::{producer, risks},
    texts, until_unfinished,
};
use outbox_core::{
    ErrorClass, HandlerError, HealthStatus, MessageId, OutboxOperator, OutboxStore, OutboxTools, Relay,
    RelayConfig, Router,
    operate::{ListFilter, ListRequest, Pause},
    spi::{AttemptOutcome, FailedAttempt, Transition},
};
use outbox_seaorm::{Outbox, SeaOrmStore, entity, migrate};
use outbox_tests::{
    conformance::{When, at, mark},
    database::{Backend, TestDatabase, connect, count},
    events::{OrderPlaced, placed},
    for_each_database, for_each_server,
    logins::Logins,
    own_server::{OwnServer, free_port},
    running::Running,
    subject::{Sql, Subject, append},
    wait::until,
};
use sea_orm::{ConnectionTrait, TransactionTrait};

for_each_database! {
    keys_that_differ_in_spaces_at_their_end_are_independent,
    schema_sync_keeps_the_unique_index,
    emptied_tables_work_after_a_migration_or_the_start_of_a_relay,
    a_relay_is_not_working_while_all_of_its_events_wait,
}

for_each_server! {
    a_relay_that_cannot_restore_the_lanes_reports_them,
    a_relay_does_not_start_without_the_unique_index,
    tables_without_transactions_or_a_log_are_reported,
}

async fn keys_that_differ_in_spaces_at_their_end_are_independent(database: &TestDatabase) {
    let subject = Sql::new(database);
    let first = subject.append(&[keyed(1, "ann"), keyed(2, "ann")]).await[0];
    let (token, rows) = claim_ordered(&subject, 1, at(0)).await;
    let failed = FailedAttempt { handler: None, class: ErrorClass::Terminal, error: "no".to_owned() };
    let dead = Transition::Dead(AttemptOutcome::new(<_>::default(), vec![failed]));
    mark(&subject, token, &rows, &dead, at(0)).await;
    let spaced = subject.append(&[keyed(3, "ann "), keyed(4, "ann  "), keyed(5, "ann ")]).await;
    let (token, rows) = claim_ordered(&subject, 20, at(1)).await;
    assert_eq!(rows.iter().map(|row| row.id).collect::<Vec<_>>(), spaced);
    let blocked = subject.store().blocked_keys(9).at(1).await.unwrap();
    let blocked: Vec<_> = blocked.iter().map(|key| (&*key.key, key.head, key.followers)).collect();
    assert_eq!(blocked, [("=ann", first, 1)]);
    mark(&subject, token, &rows, &Transition::Dispatched, at(1)).await;
    let mut filter = ListFilter::default();
    filter.ordering_key = Some("=ann ".to_owned());
    assert_eq!(subject.store().list(&ListRequest::new(&filter)).await.unwrap().rows.len(), 2);
}

async fn schema_sync_keeps_the_unique_index(database: &TestDatabase) {
    let db = &database.db;
    db.get_schema_builder().register(entity::Entity).sync(db).await.unwrap();
    assert_eq!(findings(db, "index-missing").await, []);
    let event = placed(1);
    append(db, std::slice::from_ref(&event)).await;
    let tx = db.begin().await.unwrap();
    assert!(Outbox::new().append_envelopes(&tx, &[event]).await.is_err());
    tx.rollback().await.unwrap();
    let (tx, id) = (db.begin().await.unwrap(), MessageId::new());
    for is_new in [true, false] {
        let event = OrderPlaced { order_id: 2, total_cents: 1 };
        assert_eq!(Outbox::new().append_once(&tx, id, event).await.unwrap().is_new, is_new);
    }
    tx.commit().await.unwrap();
    assert_eq!(accepting(db).pass().await.unwrap().dispatched, 2);
}

async fn empty_tables(database: &TestDatabase) {
    for table in ["outbox", "outbox_keys", "outbox_lanes", "outbox_control"] {
        execute(&database.db, &format!("DELETE FROM {table}")).await;
    }
}

async fn emptied_tables_work_after_a_migration_or_the_start_of_a_relay(database: &TestDatabase) {
    let db = &database.db;
    empty_tables(database).await;
    migrate(db).await.unwrap();
    assert_eq!((database.count("outbox_lanes").await, database.count("outbox_control").await), (256, 2));
    empty_tables(database).await;
    append(db, &mixed(0..4)).await;
    assert_eq!(accepting(db).pass().await.unwrap().dispatched, 4);
}

async fn a_relay_that_cannot_restore_the_lanes_reports_them(database: &TestDatabase) {
    let logins = Logins::create(database).await;
    let db = logins.connect("relay").await;
    let relay = accepting(&db);
    let (health, running) = (relay.health(), Running::start(relay));
    until("it works", async || health.is_healthy()).await;
    empty_tables(database).await;
    migrate(&db).await.unwrap();
    let refusal = refusal(&db).await;
    assert!(refusal.contains("outbox_lanes") && refusal.contains("outbox migrate up"), "{refusal}");
    until(
        "it fails",
        async || matches!(health.status(), HealthStatus::Failing { error, .. } if refusal.contains(&error)),
    )
    .await;
    running.stop().await;
    db.close().await.unwrap();
    logins.drop().await;
}

async fn a_relay_does_not_start_without_the_unique_index(database: &TestDatabase) {
    let db = &database.db;
    let kind = if database.backend == Backend::MySql { "INDEX" } else { "CONSTRAINT" };
    execute(db, &format!("ALTER TABLE outbox DROP {kind} outbox_message_id")).await;
    assert!(refusal(db).await.contains("has lost its unique index"));
    assert_eq!(findings(db, "index-missing").await.len(), 1);
    // It gets another name.
    execute(db, "CREATE UNIQUE INDEX of_message_id ON outbox (message_id, replay)").await;
    assert_eq!(findings(db, "index-missing").await, []);
    accepting(db).pass().await.unwrap();
}

async fn tables_without_transactions_or_a_log_are_reported(database: &TestDatabase) {
    let db = &database.db;
    let change = if database.backend == Backend::MySql { "ENGINE = MyISAM" } else { "SET UNLOGGED" };
    execute(db, &format!("ALTER TABLE outbox_lanes {change}")).await;
    assert!(refusal(db).await.contains("table-unsafe:outbox_lanes"));
    let accepted = accepting_despite(db, "table-unsafe:outbox_lanes").pass().await;
    assert_eq!(accepted.is_err(), database.backend == Backend::MySql);
    let fix = findings(db, "table-unsafe").await.remove(0).fix;
    execute(db, outbox_core::spi::code_parts(&fix)[1].0).await;
    assert_eq!(findings(db, "table-unsafe").await, []);
}

#[outbox_tests::test]
#[ignore = "needs PostgreSQL"]
async fn a_start_repairs_the_sequence_of_the_history_too() {
    let database = TestDatabase::ready(Backend::Postgres, "history_sequence").await;
    append(&database.db, &[placed(1)]).await;
    let history = "INSERT INTO outbox_attempts (id, outbox_id, message_id, attempt, relay, error_class, error, fingerprint)
        OVERRIDING SYSTEM VALUE SELECT 7, id, message_id, 1, 'a', 'transient', 'x', 0 FROM outbox";
    execute(&database.db, history).await;
    accepting(&database.db).pass().await.unwrap();
    assert_eq!(texts(&database.db, "nextval('outbox_attempts_id_seq')", "").await, ["8"]);
    database.drop().await;
}

async fn a_relay_is_not_working_while_all_of_its_events_wait(database: &TestDatabase) {
    let store = SeaOrmStore::new(database.db.clone());
    let down = |_: OrderPlaced| async { Err::<(), _>(HandlerError::unavailable("no mail server")) };
    let relay = Relay::new(store.clone(), Router::builder().on("mail.send", down).build().unwrap());
    let (health, running) = (relay.health(), Running::start(relay));
    let is_blocked = async |why: &str| {
        until(
            why,
            async || matches!(health.status(), HealthStatus::Blocked { reason, .. } if reason.contains(why)),
        )
        .await;
    };
    store.pause(&Pause::All, "tests", None).await.unwrap();
    is_blocked("an operator paused it").await;
    store.resume(&Pause::All).await.unwrap();
    let worker = Router::builder().on("mail.send", down).on("search.index", down).build().unwrap();
    let config = RelayConfig { program: "worker".to_owned(), ..RelayConfig::default() };
    Relay::new(store.clone(), worker).with_config(config).run(async {}).await.unwrap();
    is_blocked("worker also handles it").await;
    store.retire("search.index", None, "ann").await.unwrap();
    store.forget_program("worker").await.unwrap();
    until("it works", async || health.is_healthy()).await;
    append(&database.db, &[placed(1)]).await;
    is_blocked("mail.send fails: no mail server").await;
    running.stop().await;
}

/// Stores "1", sets the sequences back as logical replication leaves them, and stores "2" and "3".
async fn with_sequence_behind(name: &str) -> TestDatabase {
    let database = TestDatabase::ready(Backend::Postgres, name).await;
    execute(&database.db, "ALTER TABLE outbox ALTER COLUMN id RESTART WITH 1000").await;
    append(&database.db, &[keyed(1, "a")]).await;
    execute(&database.db, "ALTER TABLE outbox ALTER COLUMN id RESTART WITH 1").await;
    append(&database.db, &[keyed(2, "a"), keyed(3, "a")]).await;
    database
}

#[outbox_tests::test]
#[ignore = "needs PostgreSQL"]
async fn a_sequence_that_is_behind_is_repaired_with_the_order_of_its_rows() {
    let database = with_sequence_behind("sequence_repaired").await;
    let db = &database.db;
    let history = "INSERT INTO outbox_attempts (id, outbox_id, message_id, attempt, relay, error_class, error, fingerprint)
        OVERRIDING SYSTEM VALUE SELECT 1, id, message_id, 1, 'a', 'transient', 'x', 0 FROM outbox WHERE id = 2";
    execute(db, history).await;
    assert_eq!(findings(db, "sequence-behind").await.len(), 1);
    booking(db, db).pass().await.unwrap();
    assert_eq!(booked(db).await, ["1", "2", "3"]);
    assert_eq!(texts(db, "outbox_id", "FROM outbox_attempts").await, ["1002"]);
    assert_eq!(texts(db, "nextval('outbox_attempts_id_seq')", "").await, ["2"]);
    // Other tools set it like this.
    execute(db, "SELECT setval('outbox_id_seq', 1003, false)").await;
    assert_eq!(findings(db, "sequence-behind").await, []);
    execute(db, "ALTER SEQUENCE outbox_id_seq CACHE 20").await;
    assert_eq!(findings(db, "sequence-cached").await.len(), 1);
    database.drop().await;
}

#[outbox_tests::test]
#[ignore = "needs PostgreSQL"]
async fn a_running_relay_stops_ordered_claims_before_it_repairs_the_sequence() {
    let database = TestDatabase::ready(Backend::Postgres, "sequence_while_running").await;
    let subject = Sql::new(&database);
    subject.store().check_setup().await.unwrap();
    execute(&database.db, "ALTER TABLE outbox ALTER COLUMN id RESTART WITH 1000").await;
    subject.append(&[keyed(1, "a")]).await;
    execute(&database.db, "ALTER TABLE outbox ALTER COLUMN id RESTART WITH 1").await;
    subject.append(&[keyed(2, "b")]).await;
    let (token, running) = claim_ordered(&subject, 9, None).await;
    subject.append(&[keyed(3, "c")]).await;
    assert!(subject.store().check_setup().await.is_err());
    assert_eq!(claim_ordered(&subject, 9, None).await.1, []);
    subject.store().check_setup().await.unwrap();
    assert_eq!(mark(&subject, token, &running, &Transition::Dispatched, None).await.marked, 2);
    assert_eq!(claim_ordered(&subject, 9, None).await.1[0].id.0, 1001);
    database.drop().await;
}

#[outbox_tests::test]
#[ignore = "needs PostgreSQL"]
async fn a_relay_that_cannot_repair_the_sequence_claims_no_ordered_event() {
    let database = with_sequence_behind("sequence_refused").await;
    let logins = Logins::create(&database).await;
    let db = logins.connect("relay").await;
    assert!(refusal(&db).await.contains("is behind the ids of the outbox"));
    // As for a relay that was running.
    let subject = Sql::on(db.clone());
    assert!(subject.store().check_setup().await.is_err());
    assert_eq!(claim_ordered(&subject, 9, at(0)).await.1, []);
    migrate(&database.db).await.unwrap();
    let running = Running::start(booking(&db, &database.db));
    until_unfinished(&db, 0).await;
    running.stop().await;
    assert_eq!(booked(&database.db).await, ["1", "2", "3"]);
    db.close().await.unwrap();
    logins.drop().await;
    database.drop().await;
}

#[outbox_tests::test]
#[ignore = "needs PostgreSQL"]
async fn a_failure_is_stored_in_any_encoding_of_postgres() {
    let database = TestDatabase::empty(Backend::Postgres, "encodings").await;
    for (encoding, character, start) in [("SQL_ASCII", "é", "éé"), ("LATIN1", "€", r"\u{20ac}\u{20ac}")]
    {
        let url = format!("{}_other", database.url);
        let name = url.rsplit_once('/').unwrap().1;
        execute(&database.db, &format!("DROP DATABASE IF EXISTS {name} WITH (FORCE)")).await;
        execute(
            &database.db,
            &format!("CREATE DATABASE {name} ENCODING '{encoding}' LOCALE 'C' TEMPLATE template0"),
        )
        .await;
        let db = connect(&url, 3).await;
        migrate(&db).await.unwrap();
        append(&db, &[placed(1)]).await;
        let reject = move |_: OrderPlaced| async move {
            Err::<(), _>(HandlerError::terminal(character.repeat(3_000)))
        };
        let router = Router::builder().on("tests.reject", reject).build().unwrap();
        assert_eq!(Relay::new(SeaOrmStore::new(db.clone()), router).pass().await.unwrap().dead, 1);
        assert_eq!(count(&db, "outbox WHERE error_class = 'terminal'").await.unwrap(), 1);
        assert!(texts(&db, "error", "FROM outbox_attempts").await[0].starts_with(start), "{encoding}");
        assert_eq!(findings(&db, "encoding").await.len(), usize::from(encoding == "LATIN1"));
        db.close().await.unwrap();
        execute(&database.db, &format!("DROP DATABASE {name} WITH (FORCE)")).await;
    }
    database.drop().await;
}

/// The tests have none of these servers, so PostgreSQL answers with their versions.
#[outbox_tests::test]
#[ignore = "needs PostgreSQL"]
async fn servers_that_lock_differently_are_a_risk() {
    let database = TestDatabase::ready(Backend::Postgres, "other_servers").await;
    for (version, name) in [
        ("CockroachDB CCL v24.3.0 (x86_64-pc-linux-gnu)", "CockroachDB"),
        ("PostgreSQL 15.2-YB-2.25.0.0-b0 on x86_64-pc-linux-gnu", "YugabyteDB"),
        ("8.0.11-TiDB-v8.5.0", "TiDB"),
    ] {
        let db = connect(&database.url, 1).await;
        let function = format!(
            "CREATE OR REPLACE FUNCTION public.version() RETURNS text LANGUAGE sql AS $$ SELECT '{version}' $$"
        );
        execute(&db, &format!("{function}; SET search_path = public, pg_catalog")).await;
        let found = findings(&db, "server-untested").await;
        assert!(found[0].what.ends_with(name) && found[0].why.contains("order of a key"), "{found:?}");
        assert_eq!(risks(producer(), &db).await, [format!("server-untested:{}", name.to_lowercase())]);
        accepting_despite(&db, "server-untested:*").pass().await.unwrap();
        db.close().await.unwrap();
    }
    database.drop().await;
}

#[outbox_tests::test]
#[ignore = "needs MariaDB or MySQL"]
async fn a_cluster_with_several_writers_is_a_risk() {
    let server = OwnServer::start_with("mysql", vec![("OWN_CLUSTER_PORT", free_port().to_string())]);
    let setup = connect(&server.url, 1).await;
    until("the node is ready", async || setup.execute_unprepared("CREATE DATABASE shop").await.is_ok()).await;
    let db = connect(&format!("{}/shop", server.url.rsplit_once('/').unwrap().0), 3).await;
    migrate(&db).await.unwrap();
    let found = findings(&db, "server-untested").await;
    assert!(found[0].why.contains("one node takes all writes"), "{found:?}");
    let found = risks(producer(), &db).await.concat();
    assert!(["server-untested:galera", "server-untested:group-replication"].contains(&&*found), "{found}");
    assert_eq!(risks(producer().accept_risk(&found), &db).await, [""; 0]);
    append(&db, &mixed(0..4)).await;
    assert_eq!(accepting_despite(&db, &found).pass().await.unwrap().dispatched, 4);
}

/// The tests have no Citus, so a table imitates its catalogue.
#[outbox_tests::test]
#[ignore = "needs PostgreSQL"]
async fn distributed_tables_are_a_risk_and_a_distributed_outbox_is_refused() {
    let database = TestDatabase::ready(Backend::Postgres, "citus").await;
    let db = &database.db;
    execute(db, r#"CREATE TABLE pg_dist_partition (logicalrelid regclass, partmethod "char")"#).await;
    assert_eq!(findings(db, "citus").await, []);
    execute(db, "INSERT INTO pg_dist_partition VALUES ('orders', 'h')").await;
    assert_eq!(risks(producer(), db).await, ["citus:database"]);
    assert!(refusal(db).await.contains(&findings(db, "citus").await[0].why));
    let pass = async || accepting_despite(db, "citus:*,citus-table:*").pass().await;
    pass().await.unwrap();
    execute(db, "INSERT INTO pg_dist_partition VALUES ('outbox_keys', 'n')").await;
    let error = pass().await.unwrap_err().to_string();
    assert!(
        error.contains("outbox_keys") && error.contains(&findings(db, "citus-table").await[0].what),
        "{error}"
    );
    database.drop().await;
}
