use super::bank::{self, NAME, account, backfill, latest_run, options, with_balance, with_mirror};
use outbox_core::OutboxTools;
use outbox_seaorm::{Backfill, OutboxTransaction, RouterBuilder, append, doctor::DoctorOptions, prelude::*};
use outbox_tests::{conformance::When, database::TestDatabase, for_each_database, wait::until};
use sea_orm::ConnectionTrait;

for_each_database! {
    a_locked_row_holds_up_no_other_and_ends_on_its_newest_state on [postgres, mysql],
    a_row_that_is_always_locked_gets_its_events on [postgres, mysql],
    a_request_that_holds_a_named_key_can_lock_the_rows_of_a_page on [postgres, mysql],
    events_with_named_keys_are_stored_for_all_rows,
}

async fn a_locked_row_holds_up_no_other_and_ends_on_its_newest_state(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 700).await;
    let request = OutboxTransaction::begin(db).await.unwrap();
    with_balance(5, -1).update(&request).await.unwrap();
    with_balance(6, 0).delete(&request).await.unwrap();
    let relay = with_mirror().backfill(backfill()).start(db).await.unwrap();
    backfill().start(db).await.unwrap();

    until("the other rows have their events", async || latest_run(db).await.rows >= 698).await;
    assert_eq!(latest_run(db).await.rows, 698);
    let run = bank::waiting_for(db, "another transaction has locked the row").await;
    let later = run.wait.unwrap().since + chrono::TimeDelta::seconds(60);
    let findings = options().store(db).examine(&DoctorOptions::default()).when(later).await.unwrap().findings;
    assert!(findings.iter().any(|finding| finding.code.starts_with("backfill-")), "{findings:?}");

    // A second run isn't held up by what the first one has waited for.
    backfill().start(db).await.unwrap();
    assert_eq!(bank::waiting_for(db, "another transaction has locked the row").await.rows, 698);

    // The run holds no other row while it waits.
    with_balance(4, -2).update(&request).await.unwrap();
    request.commit().await.unwrap();
    assert_eq!(bank::finished(db).await.rows, 699);
    bank::delivered(db, "").await;
    assert_eq!(bank::differences(db).await, []);
    relay.shutdown().await.unwrap();
}

/// Three clients queue for one row, so it is never free.
async fn a_row_that_is_always_locked_gets_its_events(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 3).await;
    let relay = with_mirror().backfill(backfill()).start(db).await.unwrap();
    backfill().start(db).await.unwrap();
    let client = async || {
        while latest_run(db).await.is_running() {
            let request = OutboxTransaction::begin(db).await.unwrap();
            with_balance(2, fastrand::i32(..)).update(&request).await.unwrap();
            tokio::time::sleep(std::time::Duration::from_millis(30)).await;
            request.commit().await.unwrap();
        }
    };
    tokio::join!(client(), client(), client(), bank::finished(db));
    bank::delivered(db, "").await;
    assert_eq!((latest_run(db).await.rows, bank::differences(db).await), (3, vec![]));
    relay.shutdown().await.unwrap();
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "bank.branch-account-found", version = 1, ordering = key(branch))]
struct InBranch {
    branch: i32,
    id: i32,
}

/// Each row has events under two keys, except for every seventh above 30. No bad rows are adjacent, so a page that runs out of time
/// leaves none behind that has only such rows.
fn by_branch() -> Backfill {
    Backfill::new(NAME, |row: &account::Model, events| {
        assert!(row.id <= 30 || row.id % 7 != 0, "a bad row");
        events.raise(InBranch { branch: row.id % 5, id: row.id });
        events.raise(InBranch { branch: 100 + row.id % 3, id: row.id });
    })
    .deliver_to_all()
}

async fn a_request_that_holds_a_named_key_can_lock_the_rows_of_a_page(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 30).await;
    let request = OutboxTransaction::begin(db).await.unwrap();
    append(&request, InBranch { branch: 1, id: 0 }).await.unwrap();
    let options = options().router(RouterBuilder::ignore::<InBranch>);
    let relay = options.backfill(by_branch()).start(db).await.unwrap();
    backfill().start(db).await.unwrap();

    until("the other branches have their events", async || latest_run(db).await.rows == 24).await;
    bank::waiting_for(db, "the ordering key branch=1").await;
    request.execute_unprepared("UPDATE bank_accounts SET balance = 0").await.unwrap();
    append(&request, InBranch { branch: 1, id: 0 }).await.unwrap();
    request.commit().await.unwrap();

    assert_eq!(bank::finished(db).await.events, 60);
    let before_the_request = "outbox WHERE ordering_key = 'branch=1' AND aggregate_id IS NOT NULL
        AND id < (SELECT MAX(id) FROM outbox WHERE aggregate_id IS NULL)";
    assert_eq!(database.count(before_the_request).await, 0);
    relay.shutdown().await.unwrap();
}

async fn events_with_named_keys_are_stored_for_all_rows(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 120).await;
    backfill().start(db).await.unwrap();
    let options = options().router(RouterBuilder::ignore::<InBranch>).backfill(by_branch());
    options.test_relay(db).await.unwrap().drain().await;
    // No key has a row at first, so the first page stores nothing. That mustn't count as a page that has failed.
    assert_eq!(latest_run(db).await.left_out, 13);
    assert_eq!((database.count("outbox").await, database.count("outbox_keys").await), (214, 8));
}
