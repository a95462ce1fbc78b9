use super::unshare;
use crate::save::ware;
use outbox_core::{HandlerError, OutboxStore, spi::ClaimRequest};
use outbox_seaorm::{
    OutboxTransaction, SeaOrmStore, StartOptions, WithEvents, append,
    doctor::{DoctorOptions, examine},
};
use outbox_tests::{
    command::{finish, outbox_at},
    conformance::request,
    database::{connect, count},
    entities::{self, Order},
    events::{NoteTaken, route},
    wait::until,
};
use sea_orm::{ConnectOptions, ConnectionTrait, Database, DatabaseConnection, DbErr, sea_query::Expr};
use std::{env, fs};

const FOLDER: &str = "OUTBOX_TEST_WRITABLE_FOLDER";
const CODE: &str = "temporary-folder";

/// Makes each folder read-only that SQLite tries, including the working directory.
const RESTRICT: &str = r#"set -e
    mount --bind "$OUTBOX_TEST_WRITABLE_FOLDER" "$OUTBOX_TEST_WRITABLE_FOLDER"
    for folder in /var/tmp /usr/tmp /tmp; do
        if [ -d $folder ]; then mount --rbind $folder $folder && mount -o remount,bind,ro $folder; fi
    done
    cd /tmp
    exec "$@""#;

/// Runs a test of this file again, in a process that can write only to its database's folder. There it gets the database's URL.
async fn restricted(name: &str, names_folder: bool, test: impl AsyncFnOnce(&str)) {
    if let Ok(folder) = env::var(FOLDER) {
        return test(&format!("sqlite://{folder}/shop.sqlite?mode=rwc")).await;
    }
    let folder = env::temp_dir().join(format!("obx_{}", uuid::Uuid::now_v7()));
    fs::create_dir(&folder).unwrap();
    let mut command = unshare(&["--mount", "sh", "-c", RESTRICT, "sh"]);
    command.arg(env::current_exe().unwrap());
    command.args(["--exact", &format!("containers::temporary_files::{name}"), "--include-ignored"]);
    command.env(FOLDER, &folder).env_remove("TMPDIR").env_remove("SQLITE_TMPDIR");
    command.envs(names_folder.then_some(("SQLITE_TMPDIR", &folder)));
    let finished = finish(command).await;
    assert!(finished.out.contains("test result: ok. 1 passed"), "{}{}", finished.out, finished.err);
    fs::remove_dir_all(folder).unwrap();
}

fn options() -> StartOptions {
    let accept = async |_: NoteTaken| Ok::<(), HandlerError>(());
    StartOptions::new().router(|router| router.on("notes.accept", accept))
}

/// Stores events whose claim needs more than the 64 kB of a statement's journal that SQLite keeps in memory.
async fn store_backlog(db: &DatabaseConnection) {
    outbox_seaorm::migrate(db).await.unwrap();
    let tx = OutboxTransaction::begin(db).await.unwrap();
    for size in [70_000; 2].into_iter().chain([500; 100]) {
        append(&tx, NoteTaken { text: "x".repeat(size) }).await.unwrap();
    }
    tx.commit().await.unwrap();
}

async fn store_wares(db: &DatabaseConnection) {
    outbox_seaorm::migrate(db).await.unwrap();
    db.get_schema_builder().register(ware::Entity).apply(db).await.unwrap();
    let fill = "WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < 1000)
        INSERT INTO wares (sku, name, price) SELECT n, hex(zeroblob(100)), 1 FROM numbers";
    db.execute_unprepared(fill).await.unwrap();
}

async fn update_wares(db: &DatabaseConnection) -> Result<usize, DbErr> {
    let update = ware::Entity::update_with_events().col_expr(ware::Column::Price, Expr::value(2));
    Ok(update.exec(db).await?.len())
}

/// Whether a start and the doctor report the missing folder.
async fn reports(db: &DatabaseConnection) -> [bool; 2] {
    let warnings = options().warnings(db).await.unwrap();
    let diagnosis = examine(&SeaOrmStore::new(db.clone()), &DoctorOptions::default()).await.unwrap();
    [
        warnings.iter().any(|warning| warning.code() == CODE),
        diagnosis.findings.iter().any(|finding| finding.code == CODE),
    ]
}

#[outbox_tests::test]
#[ignore = "needs unshare"]
async fn a_relay_delivers_a_backlog() {
    restricted("a_relay_delivers_a_backlog", false, async |url| {
        for connections in [1, 5] {
            let db = connect(url, connections).await;
            store_backlog(&db).await;
            let relay = options().start(&db).await.unwrap();
            until("all are delivered", async || {
                count(&db, "outbox WHERE status <> 'dispatched'").await == Ok(0)
            })
            .await;
            relay.shutdown().await.unwrap();
        }
    })
    .await;
}

#[outbox_tests::test]
#[ignore = "needs unshare"]
async fn a_start_and_the_doctor_report_the_pool_of_the_application() {
    restricted("a_start_and_the_doctor_report_the_pool_of_the_application", false, async |url| {
        let db = connect(url, 1).await;
        outbox_seaorm::migrate(&db).await.unwrap();
        assert_eq!(reports(&db).await, [true; 2]);
        outbox_at(url, &["doctor"]).await.failed(1, "SQLITE_TMPDIR");
    })
    .await;
}

#[outbox_tests::test]
#[ignore = "needs unshare"]
async fn errors_on_the_pool_of_the_application_name_the_remedy() {
    restricted("errors_on_the_pool_of_the_application_name_the_remedy", false, async |url| {
        let db = connect(url, 1).await;
        store_backlog(&db).await;
        store_wares(&db).await;
        entities::create_tables(&db).await.unwrap();
        let trigger = "CREATE TRIGGER reprice AFTER INSERT ON orders BEGIN UPDATE wares SET price = 3; END";
        db.execute_unprepared(trigger).await.unwrap();
        let routes = [route::<NoteTaken>()];
        for error in [
            SeaOrmStore::new(db.clone())
                .claim(&ClaimRequest { routes: &routes, ..request(200) })
                .await
                .unwrap_err()
                .to_string(),
            update_wares(&db).await.unwrap_err().to_string(),
            Order::place("a").save(&db).await.unwrap_err().to_string(),
        ] {
            assert_eq!(error.matches("SQLITE_TMPDIR").count(), 1, "{error}");
        }
        assert_eq!(count(&db, "wares WHERE price = 1").await, Ok(1000));
        db.execute_unprepared("BEGIN; ROLLBACK").await.expect("no transaction is open");
    })
    .await;
}

/// The pool of "SQLite" in `docs/databases.md`.
#[outbox_tests::test]
#[ignore = "needs unshare"]
async fn a_pool_with_temporary_files_in_memory_works_without_a_warning() {
    restricted("a_pool_with_temporary_files_in_memory_works_without_a_warning", false, async |url| {
        let mut options = ConnectOptions::new(url);
        options.map_sqlx_sqlite_opts(|options| options.pragma("temp_store", "MEMORY"));
        let db = Database::connect(options).await.unwrap();
        store_wares(&db).await;
        assert_eq!((update_wares(&db).await, reports(&db).await), (Ok(1000), [false; 2]));
    })
    .await;
}

#[outbox_tests::test]
#[ignore = "needs unshare"]
async fn a_folder_in_the_environment_works_without_a_warning() {
    restricted("a_folder_in_the_environment_works_without_a_warning", true, async |url| {
        let db = connect(url, 1).await;
        store_wares(&db).await;
        assert_eq!((update_wares(&db).await, reports(&db).await), (Ok(1000), [false; 2]));
    })
    .await;
}
