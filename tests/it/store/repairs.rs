use super::cost::store_many;
use outbox_core::{
    Envelope, OutboxOperator, RowId,
    operate::{ListFilter, Matches, Repair, Repeat, StateFilter},
    spi::RepairSteps,
};
use outbox_tests::{
    database::TestDatabase,
    events::{NoteTaken, placed},
    for_each_database,
    subject::{Sql, Subject},
};
use sea_orm::{ConnectionTrait, TransactionTrait};

for_each_database! {
    a_batch_takes_as_many_statements_as_one_row,
    all_matches_are_found_by_one_search,
    a_replay_of_large_payloads_is_split on [sqlite], // All databases share the limit.
    a_locked_row_ends_a_repair_after_the_rows_before_it on [postgres, mysql], // SQLite has no row locks.
}

const REPLAY: Repair<'_> = Repair::Replay { repeat: Repeat::AllCalls, by: "ann", reason: None };
const SKIP: Repair<'_> = Repair::Skip { by: "bob", reason: None };

fn with_own_keys(rows: usize) -> Vec<Envelope> {
    (0..rows).map(|n| placed(1).with_ordering_key(&n.to_string())).collect()
}

async fn dead_letters(database: &TestDatabase, events: &[Envelope]) -> Vec<RowId> {
    let subject = Sql::new(database);
    store_many(&subject, events).await;
    let die = "UPDATE outbox SET status = 'dead', finished_at = created_at, error_class = 'timeout', last_error = 'no'";
    database.db.execute_unprepared(die).await.unwrap();
    subject.rows().await.iter().map(|row| row.id).collect()
}

async fn a_batch_takes_as_many_statements_as_one_row(database: &TestDatabase) {
    let ids = dead_letters(database, &with_own_keys(1 + Repair::MAX_BATCH_ROWS)).await;
    let (subject, statements) = Sql::heard(database).await;
    for set in [&ids[..1], &ids[1..]] {
        let mut rows = set.to_vec();
        let mut counts = Vec::new();
        for repair in [REPLAY, Repair::RetryNow, SKIP] {
            statements.take();
            let reports = subject.store().repair(repair, &rows).await.unwrap();
            rows = reports.into_iter().map(|report| report.result.unwrap()).collect();
            counts.push(
                statements
                    .take()
                    .iter()
                    .filter(|sql| sql.contains("outbox") && !sql.starts_with("SET"))
                    .count(),
            );
        }
        assert_eq!(counts, [7, 5, 9], "{} rows", set.len());
    }
    assert_eq!(database.count("outbox WHERE resolved_at IS NULL").await, 0);
}

async fn all_matches_are_found_by_one_search(database: &TestDatabase) {
    let ids = dead_letters(database, &with_own_keys(1_100)).await;
    let (subject, statements) = Sql::heard(database).await;
    let mut filter = ListFilter::default();
    (filter.state, filter.without_deliveries) = (StateFilter::Replayable, true);

    let mut matches = Matches::new(&filter);
    let mut found = Vec::new();
    while let Some(batch) = matches.next(subject.store()).await.unwrap() {
        found.extend(batch.ids());
    }

    assert_eq!(found, ids);
    let sent = statements.take();
    let sent = |start: &str| sent.iter().filter(|sql| sql.starts_with(start)).count();
    assert_eq!((sent("SELECT o.id AS candidate"), sent("SELECT o.id, ")), (1, 5));
}

async fn a_replay_of_large_payloads_is_split(database: &TestDatabase) {
    let note = |_| Envelope::new(&NoteTaken { text: "x".repeat(250_000) }).unwrap();
    let ids = dead_letters(database, &(0..40).map(note).collect::<Vec<_>>()).await;
    let (subject, statements) = Sql::heard(database).await;

    subject.store().repair(REPLAY, &ids).await.unwrap();

    assert_eq!(database.count("outbox WHERE replay = 1").await, 40);
    assert_eq!(statements.take().iter().filter(|sql| sql.starts_with("INSERT")).count(), 2);
}

async fn a_locked_row_ends_a_repair_after_the_rows_before_it(database: &TestDatabase) {
    let ids = dead_letters(database, &with_own_keys(40)).await;
    let other = database.connect().await;
    let lock = other.begin().await.unwrap();
    lock.execute_unprepared(&format!("UPDATE outbox SET attempts = 7 WHERE id = {}", ids[20])).await.unwrap();

    let (subject, _) = Sql::heard(database).await;
    let (mut steps, mut reports) = (RepairSteps::new(&ids), Vec::new());
    while !steps.is_finished() {
        reports.extend(steps.next(subject.store(), SKIP).await.unwrap());
        let done = reports.iter().filter(|report| report.result.is_ok()).count();
        assert_eq!(usize::try_from(database.count("outbox WHERE resolved_at IS NOT NULL").await), Ok(done));
    }
    assert_eq!(reports.iter().map(|report| report.id).collect::<Vec<_>>(), ids[..=20]);
    assert!(reports[20].is_failure());

    lock.rollback().await.unwrap();
    subject.store().repair(SKIP, &ids[20..]).await.unwrap();
    assert_eq!(database.count("outbox WHERE resolved_at IS NULL").await, 0);
}
