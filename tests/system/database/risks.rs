use super::{execute, findings, keyed, texts};
use outbox_core::{HandlerError, testing::MemoryBroker};
use outbox_seaorm::{Relay, RelayConfig, Router, SeaOrmStore, StartError, StartOptions, TableNames};
use outbox_tests::{
    database::{Backend, TestDatabase, behind_pooler, connect},
    events::OrderPlaced,
    for_each_database,
    log::Log,
    logins::Logins,
    own_server::OwnServer,
    subject::append,
};
use sea_orm::{ConnectOptions, Database, DatabaseConnection, TransactionTrait};
use std::future::pending;

for_each_database! {
    each_role_can_run_all_checks on [postgres, mysql], // SQLite has no logins.
    a_login_that_only_saves_starts_with_an_archive on [postgres, mysql],
    each_table_needs_transactions_and_a_log on [postgres, mysql], // SQLite has one kind of table.
    all_risks_are_listed_together on [postgres], // The others are PostgreSQL's own.
    risks_are_found_behind_a_pooler on [postgres],
    the_tables_of_a_consumer_are_checked on [postgres],
    a_cached_sequence_is_repaired_for_open_sessions_too on [postgres],
    an_outbox_is_shared_only_if_there_can_be_tenants on [postgres],
    an_outbox_that_a_longer_search_path_hides_is_a_risk on [postgres],
    row_security_on_any_table_is_a_risk_until_the_printed_policies_exist on [postgres],
    a_policy_is_needed_for_each_command_that_the_login_may_run on [postgres],
    the_table_behind_a_view_of_the_outbox_is_checked on [postgres],
}

fn worker() -> StartOptions {
    let accept = |_: OrderPlaced| async { Ok::<(), HandlerError>(()) };
    StartOptions::new().router(|router| router.discover_only([]).on("tests.accept", accept))
}

/// Starts a process, and returns the codes and subjects of the risks that prevent that.
pub(super) async fn risks(options: StartOptions, db: &DatabaseConnection) -> Vec<String> {
    match options.start(db).await {
        Ok(started) => started.shutdown().await.map(|()| Vec::new()).unwrap(),
        Err(StartError::Risks(risks)) => {
            risks.risks().iter().map(|risk| format!("{}:{}", risk.code(), risk.subject())).collect()
        }
        Err(error) => panic!("{error}"),
    }
}

pub(super) fn producer() -> StartOptions {
    StartOptions::new().without_relay().without_migration()
}

async fn each_role_can_run_all_checks(database: &TestDatabase) {
    let (logins, log) = (Logins::create(database).await, Log::of_all_threads());
    for (role, options) in [("relay", worker()), ("viewer", producer())] {
        let db = logins.connect(role).await;
        assert_eq!(risks(options, &db).await, [""; 0]);
        db.close().await.unwrap();
    }
    assert!(!log.text().contains("for risks"), "{}", log.text());
    logins.drop().await;
}

async fn a_login_that_only_saves_starts_with_an_archive(database: &TestDatabase) {
    let (logins, log) = (Logins::create(database).await, Log::of_all_threads());
    let db = logins.connect("viewer").await;
    let warns = async |options: StartOptions, db| {
        log.clear();
        assert_eq!(risks(options.archive(async |_| Ok::<_, String>(())), db).await, [""; 0]);
        log.text().contains("the process with the relay needs `.archive`")
    };
    assert!(warns(producer(), &db).await);
    assert!(!warns(worker(), &database.db).await);
    assert!(!warns(producer(), &db).await);
    db.close().await.unwrap();
    logins.drop().await;
}

async fn each_table_needs_transactions_and_a_log(database: &TestDatabase) {
    let is_mysql = database.backend == Backend::MySql;
    for table in ["outbox_effects", "outbox_numbers"] {
        let sql = if is_mysql {
            format!("DROP TABLE {table}; CREATE TABLE {table} (n INT) ENGINE = MyISAM")
        } else {
            format!("ALTER TABLE {table} SET UNLOGGED")
        };
        execute(&database.db, &sql).await;
    }
    let logins = Logins::create(database).await;
    let db = logins.connect("viewer").await;
    let expected = ["table-unsafe:outbox_effects", "table-unsafe:outbox_numbers"];
    assert_eq!(risks(producer(), &db).await, expected);
    // No relay runs on MyISAM, so accepting that wouldn't help.
    assert_eq!(
        risks(producer().accept_risk("table-unsafe:*"), &db).await.len(),
        if is_mysql { 2 } else { 0 }
    );
    db.close().await.unwrap();
    logins.drop().await;
}

async fn all_risks_are_listed_together(database: &TestDatabase) {
    let logins = Logins::create(database).await;
    let sql = "ALTER TABLE outbox_keys SET UNLOGGED; ALTER SEQUENCE outbox_id_seq CACHE 20;
        ALTER TABLE outbox ENABLE ROW LEVEL SECURITY; CREATE POLICY tenant ON outbox USING (headers ->> 'tenant' = 'a')";
    execute(&database.db, sql).await;
    let db = logins.connect("relay").await;
    let all = ["row-security:outbox", "sequence-cached:outbox", "table-unsafe:outbox_keys"];
    assert_eq!(risks(worker(), &db).await, all);
    assert_eq!(risks(producer(), &db).await, all[1..], "a policy hides nothing from a save");
    let error = worker().test_relay(&db).await.map(drop).unwrap_err().to_string();
    assert!(error.ends_with(&format!("\nOUTBOX_ACCEPT_RISKS={}", all.join(","))), "{error}");
    let assembled = Relay::new(SeaOrmStore::new(db.clone()), Router::builder().build().unwrap());
    assert_eq!(assembled.run(pending()).await.unwrap_err().to_string(), error);
    let log = Log::of_all_threads();
    assert_eq!(risks(all.into_iter().fold(worker(), StartOptions::accept_risk), &db).await, [""; 0]);
    assert!(!log.text().contains("ALTER SEQUENCE"), "{}", log.text());
    db.close().await.unwrap();
    logins.drop().await;
}

async fn risks_are_found_behind_a_pooler(database: &TestDatabase) {
    execute(&database.db, "ALTER TABLE outbox_keys SET UNLOGGED; ALTER SEQUENCE outbox_id_seq CACHE 20")
        .await;
    // Without the cache of statements, an older PgBouncer works too.
    let db = connect(&format!("{}?statement-cache-capacity=0", behind_pooler(database)), 1).await;
    assert_eq!(risks(producer(), &db).await, ["table-unsafe:outbox_keys"]);
    db.close().await.unwrap();
}

async fn the_tables_of_a_consumer_are_checked(database: &TestDatabase) {
    let db = &database.db;
    TableNames::new().prefix("in_").migrate(db).await.unwrap();
    execute(db, "ALTER TABLE in_outbox_inbox SET UNLOGGED").await;
    let consuming =
        || worker().consume(MemoryBroker::default().subscribe("shop", "orders"), ["tests.accept"]);
    assert_eq!(risks(consuming(), db).await, ["table-unsafe:in_outbox_inbox"]);
    assert_eq!(risks(consuming().without_relay(), db).await, [""; 0]);
}

async fn a_cached_sequence_is_repaired_for_open_sessions_too(database: &TestDatabase) {
    let db = &database.db;
    execute(db, "ALTER SEQUENCE outbox_id_seq CACHE 20").await;
    let sessions = [connect(&database.url, 1).await, connect(&database.url, 1).await];
    for session in &sessions {
        append(session, &[keyed(0, "before")]).await;
    }
    assert!(producer().warnings(db).await.is_err(), "it repairs nothing");
    let long = db.begin().await.unwrap();
    execute(&long, "SELECT nextval('outbox_id_seq')").await;
    assert_eq!(risks(producer(), db).await, ["sequence-cached:outbox"], "the repair doesn't hold up saves");
    long.rollback().await.unwrap();
    assert_eq!(risks(producer(), db).await, [""; 0]);
    for (order, session) in (0..4).zip(sessions.iter().cycle()) {
        append(session, &[keyed(order, "after")]).await;
    }
    let stored =
        texts(db, "payload ->> 'order_id'", "FROM outbox WHERE ordering_key = '=after' ORDER BY id").await;
    assert_eq!(stored, ["0", "1", "2", "3"]);
    for session in sessions {
        session.close().await.unwrap();
    }
}

async fn an_outbox_is_shared_only_if_there_can_be_tenants(database: &TestDatabase) {
    let db = &database.db;
    execute(db, "CREATE SCHEMA tenant; CREATE SCHEMA AUTHORIZATION CURRENT_USER").await;
    let mut options = ConnectOptions::new(&database.url);
    options.set_schema_search_path("tenant,public").sqlx_logging(false);
    let tenant = Database::connect(options).await.unwrap();
    assert_eq!(risks(producer(), &tenant).await, ["outbox-shared:public"]);
    assert_eq!(risks(producer().tables(TableNames::new().schema("public")), &tenant).await, [""; 0]);
    assert_eq!(risks(producer(), db).await, [""; 0], "only one login has a schema");
    let logins = Logins::create(database).await;
    execute(db, &format!("CREATE SCHEMA AUTHORIZATION {}", logins.login("relay"))).await;
    assert_eq!(risks(producer(), db).await, ["outbox-shared:public"]);
    tenant.close().await.unwrap();
    logins.drop().await;
}

async fn an_outbox_that_a_longer_search_path_hides_is_a_risk(database: &TestDatabase) {
    let db = &database.db;
    execute(db, "CREATE SCHEMA app").await;
    append(db, &[keyed(1, "a")]).await;
    let mut options = ConnectOptions::new(&database.url);
    options.set_schema_search_path("app,public").sqlx_logging(false);
    let longer = Database::connect(options).await.unwrap();
    outbox_seaorm::migrate(&longer).await.unwrap();
    // Only a program with a name leaves a record of its relay.
    let worker = || worker().config(RelayConfig { program: "shop".to_owned(), ..RelayConfig::default() });
    assert_eq!(risks(worker(), &longer).await, ["outbox-hidden:public"]);
    assert_eq!(risks(worker().accept_risk("outbox-hidden:public"), &longer).await, [""; 0]);
    assert_eq!(risks(worker(), &longer).await, [""; 0], "the relays of both schemas may be restarting");
    assert_eq!(worker().warnings(&longer).await.unwrap()[0].code(), "outbox-hidden");
    worker().test_relay(db).await.unwrap().drain().await;
    assert_eq!(worker().warnings(&longer).await.unwrap(), []);
    longer.close().await.unwrap();
}

async fn row_security_on_any_table_is_a_risk_until_the_printed_policies_exist(database: &TestDatabase) {
    let (owner, logins) = (&database.db, Logins::create(database).await);
    let tables =
        texts(owner, "tablename", "FROM pg_tables WHERE tablename LIKE 'outbox%' ORDER BY tablename").await;
    assert_eq!(tables.len(), 11);
    for table in &tables {
        execute(owner, &format!("ALTER TABLE {table} ENABLE ROW LEVEL SECURITY")).await;
    }
    let (db, worker) = (logins.connect("relay").await, || worker().without_migration());
    let expected: Vec<_> = tables.iter().map(|table| format!("row-security:{table}")).collect();
    assert_eq!(risks(worker(), &db).await, expected);
    let assembled =
        Relay::new(SeaOrmStore::new(db.clone()), Router::builder().discover_only([]).build().unwrap());
    let error = assembled.pass().await.unwrap_err().to_string();
    assert!(expected.iter().all(|risk| error.contains(risk)), "{error}");
    assert_eq!(
        risks(worker().accept_risk("row-security:*"), &db).await.len(),
        4,
        "no relay works without these"
    );
    assert_eq!(risks(worker(), owner).await, [""; 0]);
    // The owner's doctor prints the policies of all logins that may write, and the relay's doctor the remaining one.
    for doctor in [owner, &db] {
        for finding in findings(doctor, "row-security").await {
            execute(owner, finding.fix.split('`').nth(1).unwrap()).await;
        }
    }
    assert_eq!(risks(worker(), &db).await, [""; 0]);
    db.close().await.unwrap();
    logins.drop().await;
}

async fn a_policy_is_needed_for_each_command_that_the_login_may_run(database: &TestDatabase) {
    let (owner, logins) = (&database.db, Logins::create(database).await);
    let sql = "ALTER TABLE outbox_migrations ENABLE ROW LEVEL SECURITY; CREATE POLICY r ON outbox_migrations FOR SELECT USING (true);
        ALTER TABLE outbox ENABLE ROW LEVEL SECURITY;
        CREATE POLICY r ON outbox FOR SELECT USING (true); CREATE POLICY w ON outbox FOR UPDATE USING (true)";
    execute(owner, sql).await;
    let db = logins.connect("relay").await;
    assert_eq!(risks(worker(), &db).await, ["row-security:outbox"], "a purge would delete nothing");
    execute(owner, "CREATE POLICY d ON outbox FOR DELETE USING (true)").await;
    assert_eq!(risks(worker(), &db).await, [""; 0]);
    db.close().await.unwrap();
    logins.drop().await;
}

async fn the_table_behind_a_view_of_the_outbox_is_checked(database: &TestDatabase) {
    let db = &database.db;
    let sql = "ALTER TABLE outbox_inbox RENAME TO moved; ALTER TABLE moved SET UNLOGGED;
        CREATE VIEW outbox_inbox AS SELECT * FROM moved";
    execute(db, sql).await;
    assert_eq!(risks(producer(), db).await, ["table-unsafe:outbox_inbox"]);
    execute(db, findings(db, "table-unsafe").await[0].fix.split('`').nth(1).unwrap()).await;
    assert_eq!(risks(producer(), db).await, [""; 0]);
}

#[outbox_tests::test]
#[ignore = "needs MariaDB or MySQL"]
async fn safe_updates_are_a_risk_for_a_relay() {
    let server = OwnServer::start("mysql");
    let setup = connect(&server.url, 1).await;
    execute(&setup, "CREATE DATABASE shop; SET GLOBAL sql_safe_updates = 1").await;
    let url = format!("{}/shop", server.url.rsplit_once('/').unwrap().0);
    let db = connect(&url, 3).await;
    assert_eq!(risks(worker(), &db).await, ["safe-updates:database"]);
    assert_eq!(risks(producer(), &db).await, [""; 0]);
    execute(&setup, findings(&db, "safe-updates").await[0].fix.split('`').nth(1).unwrap()).await;
    assert_eq!(risks(worker(), &connect(&url, 3).await).await, [""; 0]);
}
