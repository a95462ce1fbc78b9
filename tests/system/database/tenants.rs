use super::{accepting, accepting_despite, execute, findings, mixed, refusal, until_unfinished};
use outbox_core::HealthStatus;
use outbox_seaorm::{doctor::Severity, migrate};
use outbox_tests::{
    database::{Backend, TestDatabase},
    logins::Logins,
    running::Running,
    subject::append,
    wait::until,
};
use sea_orm::{ConnectOptions, Database, DatabaseConnection};

async fn with_path(database: &TestDatabase, path: &str) -> DatabaseConnection {
    let mut options = ConnectOptions::new(&database.url);
    options.set_schema_search_path(path).sqlx_logging(false);
    Database::connect(options).await.unwrap()
}

#[outbox_tests::test]
#[ignore = "needs PostgreSQL"]
async fn a_tenant_gets_its_own_tables_although_a_later_schema_has_an_outbox() {
    let database = TestDatabase::ready(Backend::Postgres, "tenant_schema").await;
    execute(&database.db, "CREATE SCHEMA \"Tenant a\"").await;
    append(&database.db, &mixed(0..4)).await;
    let before = with_path(&database, "Tenant a,public").await;
    assert_eq!(findings(&before, "outbox-shared").await.len(), 1);
    let tenant = with_path(&database, "Tenant a,public").await;
    migrate(&tenant).await.unwrap();
    append(&tenant, &mixed(4..6)).await;
    assert!(refusal(&tenant).await.contains("outbox-hidden:public"));
    assert_eq!(accepting_despite(&tenant, "outbox-hidden:public").pass().await.unwrap().dispatched, 2);
    assert_eq!(database.count("public.outbox WHERE status = 'pending'").await, 4);
    assert_eq!(findings(&tenant, "outbox-shared").await, []);
    assert_eq!(findings(&tenant, "outbox-hidden").await.len(), 1);
    assert_eq!(accepting(&database.db).pass().await.unwrap().dispatched, 4);
    assert_eq!(findings(&tenant, "outbox-hidden").await, []);
    database.drop().await;
}

#[outbox_tests::test]
#[ignore = "needs PostgreSQL"]
async fn a_schema_with_the_name_of_the_login_hides_no_events() {
    let database = TestDatabase::ready(Backend::Postgres, "login_schema").await;
    let db = &database.db;
    append(db, &mixed(0..4)).await;
    execute(db, "CREATE SCHEMA AUTHORIZATION CURRENT_USER").await;
    migrate(db).await.unwrap();
    assert_eq!(accepting(db).pass().await.unwrap().dispatched, 4);
    assert_eq!(findings(db, "outbox-shared").await.len(), 1);
    database.drop().await;
}

#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn rows_that_a_policy_hides_from_the_relay_are_reported() {
    let database = TestDatabase::ready(Backend::Postgres, "row_security").await;
    let (owner, logins) = (&database.db, Logins::create(&database).await);
    let db = logins.connect("relay").await;
    append(owner, &mixed(0..4)).await;
    execute(owner, "ALTER TABLE outbox ENABLE ROW LEVEL SECURITY").await;
    assert!(refusal(&db).await.contains("row-level security hides rows of \"outbox\""));
    let of_relay = async |db| {
        let found = findings(db, "row-security").await;
        found.into_iter().find(|finding| finding.what.ends_with(&logins.login("relay")))
    };
    assert_eq!(of_relay(owner).await.unwrap().severity, Severity::Warning);

    execute(
        owner,
        "CREATE POLICY tenant ON outbox USING (headers ->> 'tenant' = current_setting('app.tenant', true))",
    )
    .await;
    assert!(refusal(&db).await.contains("row-security:outbox"));
    let relay = accepting_despite(&db, "row-security:outbox");
    let (health, running) = (relay.health(), Running::start(relay));
    until("it runs", async || health.status() != HealthStatus::Stopped).await;
    assert!(
        matches!(health.status(), HealthStatus::Failing { error, .. } if error.contains("row-level security"))
    );
    let finding = of_relay(&db).await.unwrap();
    assert_eq!(finding.severity, Severity::Error);

    execute(owner, finding.fix.split('`').nth(1).unwrap()).await;
    until_unfinished(owner, 0).await;
    assert_eq!((of_relay(owner).await, of_relay(&db).await), (None, None));
    running.stop().await;
    db.close().await.unwrap();
    logins.drop().await;
    database.drop().await;
}
