use super::{HANDLER, INVOICE, Service, ann, another_dies, browser::Browser, console, database, shop};
use outbox_tests::wait::until;
use sea_orm::ConnectionTrait;
use serde_json::json;
use std::sync::{Arc, Mutex};

/// Replays and skips an event, and pauses a handler.
async fn acts(browser: &Browser, service: &Service, [replayed, skipped]: [String; 2]) {
    browser.goto(&service.url(&format!("events/{replayed}"))).await;
    browser.click("Replay…").await;
    browser.sees("Nothing has been changed yet").await;
    browser.sees(HANDLER).await;
    browser.click(&format!("Replay event {replayed}")).await;
    browser.sees("Replay 1 of this message, by ann").await;
    let new = browser.0.current_url().await.unwrap();
    let (_, new) = new.path().rsplit_once('/').unwrap();
    browser.0.back().await.unwrap();
    browser.click(&format!("Replay event {replayed}")).await;
    browser.sees(&format!("already replayed as {new} by ann")).await;

    browser.goto(&service.url(&format!("events/{skipped}"))).await;
    browser.click("Skip…").await;
    let skip = format!("Skip event {skipped}");
    browser.click(&skip).await;
    assert_eq!(
        browser.0.active_element().await.unwrap().attr("id").await.unwrap().as_deref(),
        Some("reason")
    );
    browser.write("#reason", "order cancelled").await;
    browser.click(&skip).await;
    browser.sees("Skipped by ann").await;
    browser.sees("“order cancelled”").await;
    browser.goto(&service.url("events?state=skipped")).await;
    browser.sees("ann: “order cancelled”").await;

    browser.goto(&service.url(&format!("pause?handler={HANDLER}"))).await;
    browser.write("#reason", "payments are down").await;
    browser.click("Pause handler").await;
    browser.sees("payments are down").await;
    let paused = format!("Handler {HANDLER} is paused");
    browser.goto(&service.address).await;
    browser.sees(&paused).await;
    browser.goto(&service.url(&format!("resume?handler={HANDLER}"))).await;
    browser.click("Resume handler").await;
    // Leaving the page earlier could cancel the request.
    let has_left = async || browser.0.current_url().await.is_ok_and(|url| !url.path().ends_with("/resume"));
    until("the form is sent", has_left).await;
    browser.goto(&service.address).await;
    browser.sees("things need attention").await;
    browser.lacks(&paused).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn an_operator_acts_with_and_without_scripts() {
    let database = database("web::acts").await;
    let ids = shop(&database).await;
    let service = Service::start(console(&database), Some(ann())).await;
    let browser = Browser::open().await;
    acts(&browser, &service, [ids[3], ids[4]].map(|id| id.to_string())).await;
    browser.chromium("Emulation.setScriptExecutionDisabled", json!({ "value": true })).await;
    acts(&browser, &service, [ids[5], ids[6]].map(|id| id.to_string())).await;
    // Each replay is one row, although the form was sent twice.
    assert_eq!(database.count("outbox WHERE replay > 0").await, 2);
    // While a dead letter is being replayed, its key offers no replay that would be refused.
    let id = ids[51].to_string();
    browser.goto(&service.url(&format!("replay?id={id}"))).await;
    browser.click(&format!("Replay event {id}")).await;
    browser.sees("Replay 1 of this message, by ann").await;
    browser.goto(&service.url("keys?cause=replaying")).await;
    browser.sees("order/48052").await;
    browser.sees("being replayed").await;
    assert!(!browser.0.source().await.unwrap().contains("replay?id="));
    // The server refuses what the browser would have refused.
    browser.goto(&service.url(&format!("skip?id={}", ids[7]))).await;
    browser.run("document.querySelector('#reason').required = false").await;
    browser.click("Skip event").await;
    browser.sees("Say why it is not delivered.").await;
    assert_eq!(database.count("outbox WHERE operated_by = 'ann' AND replay = 0").await, 2);
    browser.goto(&service.url(&format!("skip?id={}&id={}", ids[2], ids[4]))).await;
    browser.write("#reason", "order cancelled").await;
    browser.click("Skip 2 events").await;
    browser.sees("1 event refused.").await;
    let first = browser.find("tbody tr").await.text().await.unwrap();
    assert!(first.contains("already skipped by ann"), "refused events come first: {first}");
    browser.goto(&service.url("retry")).await;
    browser.is_at(&service.url("events")).await;
    browser.close().await;
    database.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn an_address_with_a_mistake_selects_no_events() {
    let database = database("web::address").await;
    let ids = shop(&database).await;
    let service = Service::start(console(&database), Some(ann().may_purge(true))).await;
    let browser = Browser::open().await;
    let id_and_class = format!("replay?id={}&class=timeout", ids[3]);
    for page in [
        "replay?id=abc",
        "replay?id=",
        &id_and_class,
        "replay?clas=timeout",
        "replay?class=timeuot",
        "replay?class=",
        "replay?class=timeout&class=decode",
        "replay?state=waiting",
        "skip?id=1&id=x",
        "release?id=x",
        "pause?all=1&evnt=orders.order-placed",
        "resume?all=0",
        "purge?older=30d",
        "keys?cause=timeout",
    ] {
        browser.goto(&service.url(page)).await;
        let shown = browser.text().await;
        assert!(shown.contains("This address does not work"), "{page}: {shown}");
    }
    // The names are those of the command line.
    for page in ["events?state=replayable&claimed-by=shop-1", "keys?cause=backoff", "keys?cause=unroutable"] {
        browser.goto(&service.url(page)).await;
        browser.lacks("This address does not work").await;
    }
    let send = "const body = new URLSearchParams({ id: 'abc', reason: 'back' });
        return Promise.all(['replay', 'skip', 'release', 'retry'].map(async (path) => (await fetch(path, { method: 'POST', body })).status))";
    assert_eq!(browser.run(send).await, json!([400, 400, 400, 400]));
    assert_eq!(database.count("outbox WHERE operated_by IS NOT NULL").await, 0);
    for (age, n) in [("older-than=7d", 0), ("newer-than=7d", 118)] {
        browser.goto(&service.url(&format!("replay?{age}"))).await;
        browser.sees(&format!("Replay {n} dead letters?")).await;
    }
    browser.close().await;
    database.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn a_replay_of_many_covers_what_the_operator_saw_and_can_be_continued() {
    let (first, second) = (database("web::many").await, database("web::continued").await);
    shop(&first).await;
    let ids = shop(&second).await;
    let service = Service::start(console(&first), Some(ann())).await;
    let browser = Browser::open().await;
    browser.goto(&service.url(&format!("events?event={INVOICE}.v1"))).await;
    browser.click("Replay all 120…").await;
    browser.sees("Replay 118 dead letters?").await;
    browser.sees("Also replay 2 uncertain events").await;
    let late = another_dies(&first, "order/50000").await;
    browser.write("#reason", "payments.example is back").await;
    browser.click("Replay 118 events").await;
    browser.sees("Replayed 118 dead letters").await;
    let replayed =
        "outbox WHERE replay = 1 AND operated_by = 'ann' AND operator_reason = 'payments.example is back'";
    assert_eq!(first.count(replayed).await, 118);
    browser.goto(&service.url("events")).await;
    browser.sees(&late.to_string()).await;
    browser.sees("All 3").await;

    // Without scripts, each click is one step, like a page that is closed after the first one.
    let unreadable = format!("UPDATE outbox SET handler_progress = 'x' WHERE id = {}", ids[3]);
    second.db.execute_unprepared(&unreadable).await.unwrap();
    let service = Service::start(console(&second), Some(ann())).await;
    browser.chromium("Emulation.setScriptExecutionDisabled", json!({ "value": true })).await;
    let all = service.url(&format!("replay?event={INVOICE}.v1"));
    browser.goto(&all).await;
    browser.write("#reason", "back").await;
    browser.click("Replay 118 events").await;
    browser.sees("99 done, 1 refused, 18 left").await;
    assert_eq!(second.count("outbox WHERE replay = 1").await, 99);
    browser.click("Continue").await;
    browser.sees("Replayed 117 dead letters").await;
    browser.sees("117 done, 1 refused").await;
    browser.goto(&all).await;
    browser.sees("Replay 1 dead letter?").await;
    browser.close().await;
    first.drop().await;
    second.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn a_purge_needs_the_typed_number() {
    let database = database("web::purge").await;
    shop(&database).await;
    let service = Service::start(console(&database), Some(ann().may_purge(true))).await;
    let browser = Browser::open().await;
    browser.goto(&service.url("purge?older-than=0s")).await;
    browser.write("#typed-dispatched", "4").await;
    browser.click("Delete 3 dispatched events").await;
    browser.sees("Type the number to confirm.").await;
    assert_eq!(database.count("outbox WHERE status = 'dispatched'").await, 3);
    browser.write("#typed-dispatched", "3").await;
    browser.click("Delete 3 dispatched events").await;
    browser.sees("Deleted 3 dispatched events").await;
    assert_eq!(database.count("outbox WHERE status = 'dispatched'").await, 0);
    browser.close().await;
    database.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn a_purge_that_stops_half_way_is_reported() {
    let database = database("web::half").await;
    shop(&database).await;
    for sql in [
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1000)
         INSERT INTO outbox (message_id, event_type, event_version, occurred_at, status, finished_at, payload)
         SELECT randomblob(16), event_type, event_version, occurred_at, status, finished_at, payload
           FROM outbox, n WHERE id = (SELECT MIN(id) FROM outbox)",
        "CREATE TRIGGER fails BEFORE DELETE ON outbox
            WHEN (SELECT id FROM outbox WHERE status = 'dispatched' LIMIT 1 OFFSET 3) IS NULL
           BEGIN SELECT RAISE(ABORT, 'the disk is full'); END",
    ] {
        database.db.execute_unprepared(sql).await.unwrap();
    }
    let reported = Arc::new(Mutex::new(Vec::new()));
    let hook = reported.clone();
    let console = console(&database).on_action(move |action| {
        hook.lock().unwrap().push(format!("{} {}", action.verb, action.target));
    });
    let service = Service::start(console, Some(ann().may_purge(true))).await;
    let browser = Browser::open().await;
    browser.goto(&service.url("purge?older-than=0s")).await;
    browser.write("#typed-dispatched", "1003").await;
    browser.click("Delete 1,003 dispatched events").await;
    browser.sees("Deleted 1,000 dispatched events, older than 0 s").await;
    browser.sees("Then it stopped").await;
    assert_eq!(*reported.lock().unwrap(), ["purge 1,000 dispatched events, older than 0 s"]);
    browser.close().await;
    database.drop().await;
}
