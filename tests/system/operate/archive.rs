use outbox_core::{
    Archive, HandlerError, HealthStatus, OutboxOperator, OutboxStore, OutboxTools, Relay, Router,
    RouterBuilder,
    operate::{ListedRow, Purge, PurgeTarget},
};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    command::{command, outbox},
    conformance::When,
    database::{TestDatabase, unique_name},
    events::{OrderPlaced, placed, placed_many},
    for_each_database,
    running::{Running, fast},
    subject::append,
    wait::until,
};
use sea_orm::ConnectionTrait;
use serde_json::Value;
use std::{
    collections::BTreeSet,
    fs,
    sync::{Arc, Mutex},
    time::Duration,
};

fn later() -> chrono::DateTime<chrono::Utc> {
    chrono::Utc::now() + Duration::from_hours(1)
}

fn everything(target: PurgeTarget) -> Purge {
    Purge { target, older_than: Duration::ZERO, limit: 1_000 }
}

async fn dispatched(database: &TestDatabase, count: i32) {
    append(&database.db, &placed_many(count)).await;
    database
        .db
        .execute_unprepared("UPDATE outbox SET status = 'dispatched', finished_at = created_at")
        .await
        .unwrap();
}

fn router(result: fn() -> Result<(), HandlerError>) -> RouterBuilder {
    Router::builder().on("tests.handle", move |_: OrderPlaced| async move { result() })
}

/// A store, and the rows that its archive has got.
fn archiving(database: &TestDatabase) -> (SeaOrmStore, Arc<Mutex<Vec<ListedRow>>>) {
    let archived = Arc::new(Mutex::new(Vec::new()));
    let rows = archived.clone();
    let archive = move |new| {
        rows.lock().unwrap().extend(new);
        async { Ok::<_, String>(()) }
    };
    (SeaOrmStore::new(database.db.clone()).archived_to(Archive::new(archive)), archived)
}

for_each_database!(
    only_rows_that_the_archive_has_are_deleted,
    no_relay_deletes_a_row_past_the_archive,
    resolved_deliveries_are_archived,
    an_archive_that_panics_stops_no_relay,
    a_slow_archive_gets_each_row_once on [sqlite], // It takes longer than a relay waits for a database.
    a_killed_command_loses_no_row,
);

async fn only_rows_that_the_archive_has_are_deleted(database: &TestDatabase) {
    dispatched(database, 3).await;
    let (plain, purge) = (SeaOrmStore::new(database.db.clone()), everything(PurgeTarget::Dispatched));
    let error = plain
        .clone()
        .archived_to(Archive::new(|_| async { Err("the bucket is full") }))
        .purge(&purge)
        .when(later())
        .await
        .unwrap_err();
    assert!(error.to_string().contains("the archive has failed"), "{error}");
    assert!(plain.purge(&purge).when(later()).await.unwrap_err().to_string().contains("archived first"));
    outbox(database, &["purge", "--older-than", "0s", "--yes"]).await.failed(3, "--archive FILE");
    assert_eq!(database.count("outbox").await, 3);

    // While the archive writes, one row is opened again and another one is finished.
    append(&database.db, &[placed(4)]).await;
    let db = database.db.clone();
    let changing = plain.archived_to(Archive::new(move |rows| {
        let db = db.clone();
        async move {
            assert_eq!(rows.iter().map(|row| row.id.0).collect::<Vec<_>>(), [1, 2, 3]);
            assert_eq!(rows[0].contents.as_ref().unwrap().payload, placed_many(1)[0].payload);
            db.execute_unprepared("UPDATE outbox SET status = 'pending', finished_at = NULL WHERE id = 2")
                .await?;
            db.execute_unprepared(
                "UPDATE outbox SET status = 'dispatched', finished_at = created_at WHERE id = 4",
            )
            .await
            .map(drop)
        }
    }));
    assert_eq!(
        (
            changing.purge(&purge).when(later()).await.unwrap().rows,
            database.count("outbox WHERE id IN (2, 4)").await
        ),
        (2, 2)
    );
    outbox(database, &["purge", "--older-than", "0s", "--without-archive", "--yes"]).await.success();
    assert_eq!(database.count("outbox").await, 1);
}

async fn no_relay_deletes_a_row_past_the_archive(database: &TestDatabase) {
    let ((store, archived), mut config) = (archiving(database), fast());
    config.retention.dispatched = Some(Duration::ZERO);
    let relay = |store| Relay::new(store, router(|| Ok(())).build().unwrap()).with_config(config.clone());
    for store in [store.clone(), SeaOrmStore::new(database.db.clone())] {
        append(&database.db, &[placed(1)]).await;
        assert_eq!(relay(store).pass().await.unwrap().dispatched, 1);
    }
    assert_eq!(database.count("outbox").await, 2);
    let running = Running::start(relay(store));
    until("the relay has purged", || async { database.count("outbox").await == 0 }).await;
    running.stop().await;
    assert_eq!(archived.lock().unwrap().len(), 2);
}

fn purging(store: SeaOrmStore) -> Relay<SeaOrmStore> {
    let mut config = fast();
    config.retention.dispatched = Some(Duration::ZERO);
    Relay::new(store, router(|| Ok(())).build().unwrap()).with_config(config)
}

async fn an_archive_that_panics_stops_no_relay(database: &TestDatabase) {
    dispatched(database, 1).await;
    let archive = |_| -> std::future::Ready<Result<(), String>> { panic!("no bucket") };
    let relay = purging(SeaOrmStore::new(database.db.clone()).archived_to(Archive::new(archive)));
    let (health, running) = (relay.health(), Running::start(relay));
    let names_archive = |error: &str| error.contains("the archive has failed") && error.contains("no bucket");
    until(
        "the archive is blamed",
        async || matches!(health.status(), HealthStatus::Failing { error, .. } if names_archive(&error)),
    )
    .await;
    append(&database.db, &[placed(2)]).await;
    until("the relay delivers", async || database.count("outbox WHERE status = 'dispatched'").await == 2)
        .await;
    running.stop().await;
}

async fn a_slow_archive_gets_each_row_once(database: &TestDatabase) {
    dispatched(database, 800).await;
    let (uploaded, mut uploads) = tokio::sync::mpsc::unbounded_channel();
    let archive = move |rows: Vec<ListedRow>| {
        let uploaded = uploaded.clone();
        async move {
            for row in rows {
                tokio::time::sleep(Duration::from_millis(40)).await;
                uploaded.send(row.id.0).unwrap();
            }
            Ok::<_, String>(())
        }
    };
    let running =
        Running::start(purging(SeaOrmStore::new(database.db.clone()).archived_to(Archive::new(archive))));
    for id in 1..=800 {
        assert_eq!(uploads.recv().await, Some(id));
    }
    until("all are purged", async || database.count("outbox").await == 0).await;
    running.stop().await;
    assert!(uploads.is_empty());
}

async fn resolved_deliveries_are_archived(database: &TestDatabase) {
    let (store, archived) = archiving(database);
    append(&database.db, &[placed(1)]).await;
    let router = router(|| Err(HandlerError::terminal("no"))).independent("*").build().unwrap();
    let running = Running::start(Relay::new(store.clone(), router).with_config(fast()));
    until("it is dead", || async { database.count("outbox_deliveries WHERE status = 'dead'").await == 1 })
        .await;
    running.stop().await;
    store.skip(outbox_core::RowId(-1), "ann", Some("a test")).await.unwrap();
    assert_eq!(store.purge(&everything(PurgeTarget::Resolved)).when(later()).await.unwrap().rows, 1);
    let row = archived.lock().unwrap().remove(0);
    assert_eq!(
        (row.id.0, row.handler.as_deref(), &*row.event_type),
        (-1, Some("tests.handle"), "orders.order-placed")
    );
}

async fn a_killed_command_loses_no_row(database: &TestDatabase) {
    let path = std::env::temp_dir().join(unique_name(&format!(
        "archive {:?} {}",
        database.backend,
        std::process::id()
    )));
    let arguments = ["purge", "--older-than", "0s", "--yes", "--archive", path.to_str().unwrap()];
    dispatched(database, 3_000).await;
    fs::write(&path, "# notes\nwithout an end").unwrap();
    outbox(database, &arguments).await.failed(1, "other contents than JSON Lines");
    outbox(database, &[&arguments[..5], &["/dev/null"]].concat()).await.failed(1, "isn't a regular file");
    fs::remove_file(&path).unwrap();

    let mut killed = command(&arguments).env("DATABASE_URL", &database.url).spawn().unwrap();
    until("it writes", || async { path.metadata().is_ok_and(|file| file.len() > 0) }).await;
    killed.kill().await.unwrap();
    // Wherever the kill has come, it has cut a line.
    let written = fs::read_to_string(&path).unwrap();
    fs::write(
        &path,
        format!("{}{{\"aggregate_id\":nu", &written[..written.rfind('\n').map_or(0, |end| end + 1)]),
    )
    .unwrap();
    until("all are purged", || async {
        outbox(database, &arguments).await.success();
        database.count("outbox").await == 0
    })
    .await;
    let rows: Vec<Value> =
        fs::read_to_string(&path).unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(rows.iter().map(|row| row["payload"].as_str().unwrap()).collect::<BTreeSet<_>>().len(), 3_000);
    fs::remove_file(&path).unwrap();
}
