use super::{INVOICE, Service, ann, browser::Browser, console, database, shop};
use outbox_tests::wait::until;
use serde_json::json;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn forms_read_what_people_type() {
    let database = database("web::typed").await;
    shop(&database).await;
    let (service, browser) =
        (Service::start(console(&database), Some(ann().may_purge(true))).await, Browser::open().await);
    let rows = async || browser.run("return document.querySelectorAll('input[name=id]').length").await;
    for (query, expected) in [
        ("state=DEAD&class=Uncertain", 2),
        (&format!("class=uncertain&event={INVOICE} v1"), 2),
        ("class=uncertain&newer-than=1 h 30 min", 2),
        ("class=uncertain&dead-since=2999-01-01", 0),
        ("class=uncertain&dead-since=2020-12-01 09:00%2B01", 2),
    ] {
        browser.goto(&service.url(&format!("events?{query}"))).await;
        browser.sees("Dead letters").await;
        assert_eq!(rows().await, json!(expected), "{query}");
    }
    let chosen = browser.run("return document.querySelector('#f-dead-since').selectedOptions[0].text").await;
    assert_eq!(chosen, json!("2020-12-01 08:00:00 UTC"));
    browser.run("const field = document.querySelector('#f-older-than'); field.value = '3 min'; field.form.requestSubmit()").await;
    until("the form is sent", async || {
        browser.0.current_url().await.unwrap().as_str().contains("older-than=3+min")
    })
    .await;
    browser.sees("Dead letters").await;
    assert_eq!(rows().await, json!(0));
    for (page, answer) in [
        ("events?dead-since=01-12-26 08:00:00", "ambiguous"),
        ("events?event=billing.*", "whole name"),
        ("pause?event=billing.*", "is a pattern"),
        (&format!("pause?event={INVOICE}.v1"), &format!("Pause event {INVOICE}?")),
        ("purge?older-than=1h30m", "0 dispatched events"),
    ] {
        browser.goto(&service.url(page)).await;
        browser.sees(answer).await;
    }
    browser.close().await;
    database.drop().await;
}
