use super::{HTML, Service, ann, browser::Browser, console, database};
use outbox_core::OutboxTools;
use outbox_seaorm::{Backfill, StartOptions};
use outbox_tests::{entities::seats, wait::until};
use sea_orm::ConnectionTrait;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn the_overview_shows_an_unfinished_backfill_with_its_progress() {
    let database = database("web::backfills").await;
    let db = &database.db;
    let rows: Vec<_> = (1..=1_000).map(|number| format!("('main', {number}, FALSE)")).collect();
    db.execute_unprepared(&format!("INSERT INTO seats (hall, number, taken) VALUES {}", rows.join(", ")))
        .await
        .unwrap();
    let seats = Backfill::new("plan.seats", |row: &seats::Model, _| assert!(row.number <= 500, "{HTML}"))
        .deliver_to_all();
    let options = || StartOptions::new().router(|router| router.discover_only([])).backfill(seats.clone());
    let relay = options().start(db).await.unwrap();
    seats.start(db).await.unwrap();
    until("the run waits", async || seats.latest_run(db).await.unwrap().unwrap().wait.is_some()).await;

    let (service, browser) = (Service::start(console(&database), Some(ann())).await, Browser::open().await);
    browser.goto(&service.url("")).await;
    for text in ["Running backfills", "plan.seats", "of about 1,000", HTML] {
        browser.sees(text).await;
    }
    assert_eq!(browser.run("return document.querySelector('#backfills progress').value").await, 50);

    options().store(db).cancel_backfill("plan.seats", "ann").await.unwrap();
    until("the page has followed", async || !browser.text().await.contains("Running backfills")).await;
    browser.close().await;
    relay.shutdown().await.unwrap();
    database.drop().await;
}
