use super::{Service, ann, browser::Browser, console, database};
use outbox_core::{HandlerError, Router, Step};
use outbox_tests::{
    events::{OrderPlaced, placed},
    handed_over::{pass_until, relay},
    payments::{self, CHARGE, Provider},
    subject::{Sql, Subject},
    unfinished_calls::three_dead_letters,
};
use sea_orm::ConnectionTrait;

const CALLS: [&str; 3] = [
    "payments.charge calls again in 1 row (1), whose call may have had its effect",
    "payments.charge asks first in 1 row (2), whose call may have had its effect",
    "payments.charge uses the stored result in 1 row (3), whose call has had its effect",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn a_replay_lists_its_calls_and_repeats_none_without_a_tick() {
    let browser = Browser::open().await;
    for (path, button, field) in [
        ("replay?class=uncertain", "Replay the uncertain events", "uncertain"),
        ("replay?id=1&id=2&id=3", "Replay 3 events", "call-again"),
    ] {
        let database = database(&format!("web::calls::{field}")).await;
        three_dead_letters(&Sql::new(&database)).await;
        // The test kit's clock has run ahead.
        database.db.execute_unprepared("UPDATE outbox SET finished_at = created_at").await.unwrap();
        let service = Service::start(console(&database), Some(ann())).await;
        browser.goto(&service.url("skip?id=3")).await;
        browser.sees("payments.charge stays charged in 1 row (3)").await;
        browser.goto(&service.url("replay?id=2&id=3")).await;
        browser.lacks("Call again").await;

        // The server doesn't rely on the browser's check of the form.
        browser.goto(&service.url(path)).await;
        browser.write("#reason", "checked").await;
        assert_eq!(browser.run("return document.querySelector('form.act').checkValidity()").await, false);
        browser.run("document.querySelector('form.act').noValidate = true").await;
        browser.click(button).await;
        browser
            .sees(if field == "uncertain" { "No dead letters are left" } else { "Nothing was changed" })
            .await;
        assert_eq!(database.count("outbox").await, 3);

        browser.goto(&service.url(path)).await;
        for call in CALLS {
            browser.sees(call).await;
        }
        browser.write("#reason", "checked").await;
        browser.find(&format!("input[name={field}]")).await.click().await.unwrap();
        browser.click(button).await;
        browser.sees("3 events replayed").await;
        assert_eq!(database.count("outbox WHERE replay = 1").await, 3);
        database.drop().await;
    }
    browser.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn the_overview_shows_uncertain_calls_first() {
    let database = database("web::uncertain_first").await;
    let subject = Sql::new(&database);
    let charge = async |order: OrderPlaced| {
        let error = if order.order_id == 1 {
            HandlerError::uncertain("no answer")
        } else {
            HandlerError::terminal("declined")
        };
        Err::<(), _>(error)
    };
    subject.append(&(1..=38).map(placed).collect::<Vec<_>>()).await;
    pass_until(
        &database,
        &relay(&database, "shop", Router::builder().on(CHARGE, charge)),
        "outbox WHERE status = 'dead'",
        38,
    )
    .await;
    // Seven other events have five dead letters each, and so more than the one with the uncertain call.
    let rename = "UPDATE outbox SET event_type = 'orders.other-' || (id % 7) WHERE id > 3";
    database.db.execute_unprepared(rename).await.unwrap();
    let (service, browser) = (Service::start(console(&database), Some(ann())).await, Browser::open().await);
    browser.goto(&service.url("")).await;
    let card = browser.find(".finding").await.text().await.unwrap();
    let causes = "1 failed in payments.charge with “no answer”. 2 failed in payments.charge with “declined”.";
    assert!(card.contains("1 uncertain, 2 terminal") && card.contains(causes), "{card}");
    browser.close().await;
    database.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn sending_again_names_an_uncertain_call_and_keeps_its_history() {
    let database = database("web::send_uncertain").await;
    let mut event = placed(1);
    event.headers.insert("tenant".to_owned(), "acme".to_owned());
    Sql::new(&database).append(&[event]).await;
    let charge =
        async |_: OrderPlaced, step: Step| step.once(async |_| Err::<(), _>("connection reset")).await;
    let relay = relay(&database, "shop", Router::builder().on(CHARGE, charge).independent(CHARGE));
    pass_until(&database, &relay, "outbox_deliveries WHERE status = 'dead'", 1).await;
    let (service, browser) = (Service::start(console(&database), Some(ann())).await, Browser::open().await);
    browser.goto(&service.url("catch-up?handler=payments.charge&header=tenant%3Dacme")).await;
    browser.sees("payments.charge stays uncertain in 1 row (1), whose call may have had its effect").await;
    browser.write("#reason", "asked for").await;
    browser.click("Send 1 event").await;
    browser.sees("gets 1 event again").await;
    browser.goto(&service.url("events/-1")).await;
    browser.sees("“Send again” or a catch-up replaces it").await;
    browser.goto(&service.url("events/-2")).await;
    browser.sees("connection reset").await;
    browser.close().await;
    database.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn a_result_is_shown_as_text() {
    let database = database("web::result").await;
    let (subject, provider) = (Sql::new(&database), Provider::with(&[]));
    subject.append(&[placed(1)]).await;
    provider.books().settle_errors.push_back("deadlock".into());
    payments::relay(&subject, provider.router()).pass().await;
    let service = Service::start(console(&database), Some(ann().may_see_payloads(true))).await;
    let browser = Browser::open().await;
    browser.goto(&service.url("events/1?show=payload")).await;
    browser.sees("ch_1 <b>é").await;
    browser.close().await;
    database.drop().await;
}
