//! A start refuses a schedule that would repeat the stored occurrence of its former name.

use super::builds::relay;
use chrono::{TimeDelta, Utc};
use outbox_core::{OutboxOperator, OutboxStore, Router, RouterBuilder, RowId, testing::MemoryStore};
use outbox_seaorm::{SeaOrmStore, StartOptions};
use outbox_tests::{
    conformance::When, database::TestDatabase, events::NoteTaken, for_each_database, running::Running,
    schedules::SampleDue, wait::until,
};

for_each_database!(
    a_renamed_schedule_is_refused_until_its_stored_occurrence_is_skipped,
    other_schedules_start_alongside_a_stored_occurrence,
);

/// No occurrence of these expressions is due during a test.
const NIGHT: &str = "0 2 29 2 *";
const MORNING: &str = "0 9 29 2 *";

fn with(router: RouterBuilder, name: &str, expression: &str, text: &'static str) -> RouterBuilder {
    let note = move |_| NoteTaken { text: text.to_owned() };
    router.discover_only([""; 0]).recurring(name, expression, "UTC", note).ignore::<NoteTaken>()
}

fn options(name: &str, expression: &str, text: &'static str) -> StartOptions {
    StartOptions::new().router(|router| with(router, name, expression, text))
}

#[outbox_tests::test]
async fn a_relay_refuses_a_renamed_schedule() {
    outbox_tests::schedules::a_relay_refuses_a_renamed_schedule(&MemoryStore::default()).await;
}

#[outbox_tests::test]
async fn a_schedule_that_has_run_before_is_no_new_name_of_a_removed_one() {
    let store = MemoryStore::default();
    let often = || with(Router::builder(), "sync.often", "* * * * *", "sync");
    let both = with(often(), "sync.nightly", NIGHT, "sync");
    relay(&store, "shop", both).pass().when(Utc::now() - TimeDelta::minutes(5)).await.unwrap();
    assert_eq!(store.rows().len(), 2);
    relay(&store, "shop", often()).pass().await.unwrap();
}

/// Starts the previous build, and waits for its occurrence.
async fn start_old(database: &TestDatabase) -> (SeaOrmStore, Running) {
    let store = SeaOrmStore::new(database.db.clone());
    let old = Running::start(relay(&store, "shop", with(Router::builder(), "reports.old", NIGHT, "sales")));
    until("it is stored", async || database.count("outbox").await == 1).await;
    (store, old)
}

async fn a_renamed_schedule_is_refused_until_its_stored_occurrence_is_skipped(database: &TestDatabase) {
    let is_refused = async |expression| {
        let error = options("reports.new", expression, "sales").start(&database.db).await.unwrap_err();
        let parts = ["renamed-schedule:reports.new", "reports.old", "outbox skip 1"];
        assert!(parts.iter().all(|part| error.to_string().contains(part)), "{error}");
    };
    let (store, old) = start_old(database).await;
    is_refused(NIGHT).await;
    old.stop().await;
    is_refused(NIGHT).await;
    is_refused(MORNING).await;
    assert_eq!(database.count("outbox").await, 1);
    let accepted = options("reports.new", NIGHT, "sales").accept_risk("renamed-schedule:reports.new");
    accepted.test_relay(&database.db).await.unwrap();

    store.skip(RowId(1), "ann", None).await.unwrap();
    let start = async || options("reports.new", NIGHT, "sales").start(&database.db).await.unwrap();
    let replicas = tokio::join!(start(), start());
    until("it is stored", async || store.schedule_cursors().await.unwrap().len() == 2).await;
    tokio::try_join!(replicas.0.shutdown(), replicas.1.shutdown()).unwrap();
    assert_eq!(database.count("outbox WHERE finished_at IS NULL").await, 1);

    // After a rollback, that night still has the occurrence of the new name, and no second one.
    relay(&store, "shop", with(Router::builder(), "reports.old", NIGHT, "sales")).pass().await.unwrap();
    assert_eq!(database.count("outbox WHERE finished_at IS NULL").await, 1);
}

async fn other_schedules_start_alongside_a_stored_occurrence(database: &TestDatabase) {
    let starts = async |options: StartOptions| drop(options.test_relay(&database.db).await.unwrap());
    let (_, old) = start_old(database).await;
    // The next replica, a changed time, and another program that raises the event later in the day.
    starts(options("reports.old", NIGHT, "sales")).await;
    starts(options("reports.old", MORNING, "sales")).await;
    starts(options("reports.late", MORNING, "sales")).await;
    old.stop().await;
    // An added schedule, and schedules that replace the old schedule with another payload or event.
    let note = |_| NoteTaken { text: "sales".to_owned() };
    let old = options("reports.old", NIGHT, "sales");
    starts(old.router(|router| router.recurring("reports.added", NIGHT, "UTC", note))).await;
    starts(options("reports.stock", NIGHT, "stock")).await;
    let sample = |_| SampleDue { text: "sales".to_owned() };
    starts(StartOptions::new().router(|router| {
        router.discover_only([""; 0]).recurring("reports.sample", NIGHT, "UTC", sample).ignore::<SampleDue>()
    }))
    .await;
}
