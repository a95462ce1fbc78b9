use outbox_seaorm::{Backfill, StartOptions};
use outbox_tests::{database::TestDatabase, entities::seats, for_each_database, log::Log};
use sea_orm::ConnectionTrait;

for_each_database!(the_key_of_each_row_that_is_left_out_is_logged on [sqlite]);

async fn the_key_of_each_row_that_is_left_out_is_logged(database: &TestDatabase) {
    let (db, log) = (&database.db, Log::of_all_threads());
    let rows: Vec<_> = (1..=30).map(|number| format!("('main', {number}, FALSE)")).collect();
    db.execute_unprepared(&format!("INSERT INTO seats (hall, number, taken) VALUES {}", rows.join(", ")))
        .await
        .unwrap();
    let seats = Backfill::new("seats", |row: &seats::Model, _| assert!(row.number % 2 == 0, "odd seat"))
        .deliver_to_all();
    seats.start(db).await.unwrap();
    let options = StartOptions::new().router(|router| router.discover_only([])).backfill(seats);
    options.test_relay(db).await.unwrap().drain().await;

    let text = log.text();
    let lines: Vec<_> = text.lines().filter(|line| line.contains("a backfill has left out a row")).collect();
    assert_eq!(lines.len(), 15, "{text}");
    assert!(
        lines
            .iter()
            .any(|line| line.contains("WARN") && line.contains("main/29") && line.contains("odd seat")),
        "{text}"
    );
}
