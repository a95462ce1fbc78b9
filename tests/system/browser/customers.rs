use super::{Service, ann, browser::Browser, console, database};
use chrono::{TimeDelta, Utc};
use outbox_core::{
    ErrorClass, HandlerError, OutboxStore, Router,
    operate::Progress,
    spi::{AttemptOutcome, FailedAttempt, Transition},
};
use outbox_tests::{
    conformance::{claim, mark},
    events::{OrderPlaced, placed},
    handed_over::{announce, relay},
    subject::{Sql, Subject},
};

const ENDPOINT: &str = "<b>a&c=me</b>";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn the_events_of_one_endpoint_are_paused_replayed_skipped_and_sent_again() {
    let database = database("web::customers").await;
    let subject = Sql::new(&database);
    announce(&database, "web-1", &["mail.send", "webhooks.send"]).await;
    let of = |order: i32| {
        placed(order).with_header("webhook-endpoint", if order % 2 == 0 { ENDPOINT } else { "other" })
    };
    subject.append(&(0..6).map(of).collect::<Vec<_>>()).await;
    let (token, rows) = claim(&subject, 4, None).await;
    let failed = FailedAttempt { handler: None, class: ErrorClass::Terminal, error: "no".into() };
    mark(&subject, token, &rows[..2], &Transition::Dispatched, None).await;
    mark(
        &subject,
        token,
        &rows[2..],
        &Transition::Dead(AttemptOutcome::new(Progress::new(), vec![failed])),
        None,
    )
    .await;
    let (service, browser) = (Service::start(console(&database), Some(ann())).await, Browser::open().await);
    browser.goto(&service.url("events")).await;
    browser.run("document.querySelectorAll('details').forEach(details => details.open = true)").await;
    browser.write("#f-header", &format!("webhook-endpoint={ENDPOINT}")).await;
    browser.find("form.filter > button").await.click().await.unwrap();
    browser.sees(&format!("Events with webhook-endpoint={ENDPOINT}")).await;
    let list = browser.0.current_url().await.unwrap().to_string();
    let act = async |list: &str, action: &str, button: &str, result: &str| {
        browser.goto(list).await;
        browser.click(action).await;
        browser.write("#reason", "the customer has asked").await;
        browser.click(button).await;
        browser.sees(result).await;
    };

    act(&list, "Pause…", "Pause header", &format!("Header webhook-endpoint={ENDPOINT}")).await;
    let pauses = subject.store().control().await.unwrap().pauses;
    assert_eq!(pauses[0].pause.header().unwrap().value(), ENDPOINT);
    browser.click("Resume…").await;
    browser.click("Resume header").await;
    browser.sees("relay running").await;
    assert_eq!(subject.store().control().await.unwrap().pauses, []);

    act(&list, "Replay all matches", "Replay 1 event", "1 event replayed").await;
    act(
        &list.replace("state=replayable", "state=unfinished"),
        "Skip all matches",
        "Skip 2 events",
        "2 events skipped",
    )
    .await;
    assert_eq!(database.count("outbox WHERE status <> 'dispatched' AND resolved_at IS NULL").await, 2);
    act(&list, "Send again…", "Send 1 event to webhooks.send", "webhooks.send gets 1 event again").await;
    browser.sees("Left out: row 3 (skipped), row 5 (skipped)").await;
    assert_eq!(database.count("outbox_deliveries WHERE operated_by = 'ann'").await, 1);
    assert_eq!(browser.errors().await, Vec::<String>::new());
    browser.goto(&service.url("skip?state=all&header=tenant%3Db")).await;
    browser.sees("that match a filter can be skipped").await;
    browser.close().await;
    database.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn sending_again_names_its_repeats_and_can_leave_them_out() {
    let database = database("web::repeats").await;
    let subject = Sql::new(&database);
    let accept = async |_: OrderPlaced| Ok::<_, HandlerError>(());
    let router = Router::builder().on("mail.send", accept);
    subject.append(&[placed(1).with_header("a", "b")]).await;
    let (token, rows) = claim(&subject, 1, None).await;
    mark(&subject, token, &rows, &Transition::Dispatched, Some(Utc::now() - TimeDelta::hours(1))).await;
    subject.append(&[placed(2).with_header("a", "b")]).await;
    relay(&database, "shop", router).pass().await.unwrap();
    let operator = ann().may_see_payloads(true);
    let (service, browser) =
        (Service::start(console(&database), Some(operator)).await, Browser::open().await);
    let page = service.url("catch-up?handler=mail.send&header=a%3Db");
    browser.goto(&format!("{page}&until=9d")).await;
    browser.sees("until is before since").await;
    browser.goto(&page).await;
    browser.sees("2 events selected. 1 of them finished after the handler was subscribed").await;
    let advice = browser.find(".filter ~ p > code").await.text().await.unwrap();
    browser.write("#until", advice.strip_prefix("until ").unwrap()).await;
    browser.click("Count").await;
    browser.sees("1 event selected. The handler isn't known").await;
    browser.write("#reason", "a new counter").await;
    browser.click("Send 1 event to mail.send").await;
    browser.sees("mail.send gets 1 event again").await;
    browser.close().await;
    database.drop().await;
}
