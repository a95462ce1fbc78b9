use super::bank::{self, NAME, account, backfill, latest_run, options, with_mirror};
use chrono::TimeDelta;
use outbox_core::{HealthStatus, OutboxTools};
use outbox_seaorm::{Backfill, doctor::DoctorOptions};
use outbox_tests::{
    command::outbox, conformance::When, database::TestDatabase, for_each_database, wait::until,
};
use sea_orm::ConnectionTrait;

for_each_database! {
    an_operator_starts_follows_and_cancels_a_run,
    rows_that_were_left_out_fail_the_command_and_the_doctor_until_they_are_accepted on [sqlite],
    after_a_rollback_the_run_waits_and_its_keys_can_be_freed on [sqlite],
    a_rate_limits_the_size_of_the_pages on [sqlite],
}

async fn findings(database: &TestDatabase, after: TimeDelta) -> Vec<&'static str> {
    let later = latest_run(&database.db).await.updated_at + after;
    let findings =
        options().store(&database.db).examine(&DoctorOptions::default()).when(later).await.unwrap().findings;
    findings.iter().map(|finding| finding.code).filter(|code| code.starts_with("backfill")).collect()
}

async fn an_operator_starts_follows_and_cancels_a_run(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 1_100).await;
    let run = async |line: &str| outbox(database, &line.split(' ').collect::<Vec<_>>()).await;
    run("backfill start mirror.accounts").await.failed(1, "add it with `StartOptions::backfill`");
    let relay = with_mirror().backfill(backfill()).start(db).await.unwrap();
    run("backfill start mirror.acounts").await.failed(1, "did you mean \"mirror.accounts\"?");
    run("backfill cancel mirror.accounts").await.failed(1, "isn't running");
    assert_eq!(run("backfill list").await.success().out, "mirror.accounts has never been started\n");

    run("pause --all --by ann --yes").await.success();
    // A relay needs up to a second to follow a pause, which is enough for the whole run.
    until("the relay is paused", async || matches!(relay.health().status(), HealthStatus::Blocked { .. }))
        .await;
    let started = run("backfill start mirror.accounts --by ann --json").await.success().json();
    assert_eq!((&started["state"], &started["started_by"]), (&"running".into(), &"ann".into()));
    bank::waiting_for(db, "paused: everything").await;
    let status = run("status").await.success().out;
    assert!(status.contains("mirror.accounts  running") && status.contains("paused: everything"), "{status}");
    assert_eq!(run("status --json").await.json()["backfills"][0]["total_rows"], 1_100);
    assert_eq!(findings(database, TimeDelta::seconds(59)).await, [""; 0]);

    run("backfill cancel mirror.accounts --by bob").await.success();
    assert_eq!(run("status --json").await.json()["backfills"], serde_json::json!([]));
    assert_eq!(run("backfill list --json").await.json()["backfills"][0]["cancelled_by"], "bob");
    let cancelled = latest_run(db).await;
    run("resume --all").await.success();
    bank::delivered(db, "").await;
    assert_eq!(database.count("outbox").await.unsigned_abs(), cancelled.events);

    let waited = run("backfill start mirror.accounts --wait").await.success();
    assert_eq!(waited.out, "finished mirror.accounts after 1100 rows with 1100 events\n");
    relay.shutdown().await.unwrap();
}

async fn rows_that_were_left_out_fail_the_command_and_the_doctor_until_they_are_accepted(
    database: &TestDatabase,
) {
    let db = &database.db;
    bank::create(db, 5).await;
    db.execute_unprepared("UPDATE bank_accounts SET balance = NULL WHERE id = 2").await.unwrap();
    let relay = with_mirror().backfill(backfill()).start(db).await.unwrap();
    outbox(database, &["backfill", "start", NAME, "--wait"])
        .await
        .failed(1, "1 row was left out, with the key 2");
    assert_eq!(findings(database, TimeDelta::days(1)).await, ["backfill-left-out"]);
    outbox(database, &["backfill", "cancel", NAME]).await.success();
    assert_eq!(findings(database, TimeDelta::days(1)).await, [""; 0]);
    relay.shutdown().await.unwrap();
}

/// Follows "Details" in `docs/backfill.md`.
async fn after_a_rollback_the_run_waits_and_its_keys_can_be_freed(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 1_100).await;
    outbox(database, &["pause", "--all", "--yes"]).await.success();
    backfill().start(db).await.unwrap();
    let ignoring = options().router(|router| router.ignore::<bank::Found>().ignore::<bank::Changed>());
    ignoring.backfill(backfill()).test_relay(db).await.unwrap().drain().await;
    outbox(database, &["resume", "--all"]).await.success();

    let old_build =
        options().router(outbox_seaorm::RouterBuilder::ignore::<bank::Changed>).start(db).await.unwrap();
    bank::with_balance(1, -1).update(db).await.unwrap();
    assert_eq!(findings(database, TimeDelta::minutes(1)).await, ["backfill-abandoned"]);
    outbox(database, &["skip", "--live", "--event", bank::FOUND, "--yes"]).await.success();
    bank::delivered(db, "").await;
    assert_eq!(database.count("outbox WHERE status = 'dispatched'").await, 1);
    old_build.shutdown().await.unwrap();

    let new_build = with_mirror().backfill(backfill()).start(db).await.unwrap();
    assert_eq!(bank::finished(db).await.rows, 1_100);
    new_build.shutdown().await.unwrap();
}

async fn a_rate_limits_the_size_of_the_pages(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 1_000).await;
    let slow = Backfill::new(NAME, |_: &account::Model, _| {}).deliver_to_all().rows_per_second(3);
    let relay = options().backfill(slow).start(db).await.unwrap();
    backfill().start(db).await.unwrap();
    until("three pages are stored", async || latest_run(db).await.rows >= 9).await;
    let run = latest_run(db).await;
    // A slow machine only makes the run slower.
    let allowed = 3 * ((run.updated_at - run.started_at).num_seconds() + 2);
    assert!(run.rows % 3 == 0 && run.rows <= allowed.unsigned_abs(), "{run:?}");
    relay.shutdown().await.unwrap();
}
