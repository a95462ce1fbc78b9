use outbox_core::{HandlerError, OutboxOperator, Relay, Router};
use outbox_seaorm::{
    SeaOrmStore,
    doctor::{DoctorOptions, examine},
};
use outbox_tests::{
    command::finish,
    database::{Backend, TestDatabase},
    events::{OrderNumbered, OrderPlaced, placed},
    for_each_database,
    subject::{Sql, Subject},
};
use sea_orm::ConnectionTrait;
use url::Url;

for_each_database! {
    #[ignore = "needs the database's programs for backups"]
    the_commands_of_the_manual_restore_events_and_triggers,
}

/// The command that makes a copy, and the one that restores it.
fn commands(backend: Backend) -> [&'static str; 2] {
    let title = match backend {
        Backend::Postgres => "# PostgreSQL\n",
        Backend::MySql => "# MySQL and MariaDB\n",
        Backend::Sqlite => "# SQLite\n",
    };
    let mut lines = include_str!("../../../docs/backup.md").split_once(title).unwrap().1.lines();
    [(); 2].map(|()| lines.next().unwrap())
}

/// Runs a command for this database instead of `shop`, with the login of the tests.
async fn run(database: &TestDatabase, command: &str, copy: &str) {
    let url = Url::parse(&database.url).unwrap();
    let (host, user) = (url.host_str().unwrap_or_default(), url.username());
    let (name, login) = match database.backend {
        Backend::Sqlite => (url.path(), String::new()),
        Backend::Postgres => (&*database.url, String::new()),
        Backend::MySql => {
            let port = url.port().unwrap_or(3306);
            let flags = format!("--no-defaults --protocol=tcp --host={host} --port={port} --user={user}");
            let login =
                ["mysqldump", "mysql"].map(|tool| format!("{tool}() {{ command {tool} {flags} \"$@\"; }};"));
            (&url.path()[1..], login.concat())
        }
    };
    let command =
        command.replace("shop.sqlite", "shop").replace("shop", "\"$NAME\"").replace("outbox.backup", copy);
    let mut bash = tokio::process::Command::new("bash");
    bash.args(["-c", &(login + &command)])
        .env("NAME", name)
        .env("MYSQL_PWD", url.password().unwrap_or_default());
    finish(bash).await.success();
}

/// A table whose trigger stores an event for each new row.
fn trigger(backend: Backend) -> Vec<String> {
    let event = r#"'orders.order-numbered', 1, '{"number": 7}', NULL, NULL, NULL, NULL"#;
    let create = "CREATE TRIGGER imported AFTER INSERT ON imports FOR EACH ROW";
    let (first, trigger) = match backend {
        Backend::Postgres => (
            format!(
                "CREATE FUNCTION imported() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM outbox_enqueue({event}); RETURN NULL; END $$"
            ),
            format!("{create} EXECUTE FUNCTION imported()"),
        ),
        Backend::MySql => (
            include_str!("../../../docs/enqueue-mysql.sql").split("//").nth(1).unwrap().to_owned(),
            format!("{create} CALL outbox_enqueue({event}, FALSE)"),
        ),
        Backend::Sqlite => (
            include_str!("../../../docs/enqueue-sqlite.sql").to_owned(),
            format!("{create} BEGIN INSERT INTO outbox_enqueue VALUES ({event}, FALSE); END"),
        ),
    };
    vec!["CREATE TABLE imports (id INT PRIMARY KEY)".to_owned(), first, trigger]
}

async fn the_commands_of_the_manual_restore_events_and_triggers(database: &TestDatabase) {
    let backend = database.backend;
    for sql in trigger(backend) {
        database.db.execute_unprepared(&sql).await.unwrap();
    }
    let subject = Sql::new(database);
    let id = subject.append(&[placed(1).with_ordering_key("Zoë 😀")]).await[0];
    database.db.execute_unprepared("INSERT INTO imports VALUES (1)").await.unwrap();
    let copy = std::env::temp_dir().join(format!("obx-backup-{}", outbox_core::MessageId::new()));
    let restored = TestDatabase::empty(backend, &format!("{}::restored::{backend:?}", module_path!())).await;
    let [dump, restore] = commands(backend);
    run(database, dump, copy.to_str().unwrap()).await;
    run(&restored, restore, copy.to_str().unwrap()).await;
    std::fs::remove_file(copy).unwrap();

    restored.db.execute_unprepared("INSERT INTO imports VALUES (2)").await.unwrap();
    let store = SeaOrmStore::new(restored.db.clone());
    assert_eq!(store.show(id, true).await.unwrap(), subject.store().show(id, true).await.unwrap());
    let router = Router::builder()
        .on("mail.send", async |_: OrderPlaced| Ok::<_, HandlerError>(()))
        .on("ledger.book", async |_: OrderNumbered| Ok::<_, HandlerError>(()));
    Relay::new(store.clone(), router.build().unwrap()).pass().await.unwrap();
    assert_eq!(restored.count("outbox WHERE status = 'dispatched'").await, 3);
    assert_eq!(restored.count("outbox").await, 3, "the restore has fired no trigger");
    let mut options = DoctorOptions::default();
    options.long_transaction = std::time::Duration::from_hours(24);
    assert_eq!(examine(&store, &options).await.unwrap().findings, []);
    restored.drop().await;
}
