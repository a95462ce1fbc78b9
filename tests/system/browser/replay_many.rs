use super::{INVOICE, Service, ann, browser::Browser, console, database, shop};
use chrono::{SecondsFormat, TimeDelta, Utc};
use outbox_tests::proxy::Proxy;
use sea_orm::ConnectionTrait;
use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicU32, Ordering::SeqCst},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn each_step_selects_what_the_check_page_has_counted() {
    let database = database("web::steps").await;
    shop(&database).await;
    // The dead letters are 15 minutes old, and the check page was opened a minute later.
    let ago =
        |minutes| (Utc::now() - TimeDelta::minutes(minutes)).to_rfc3339_opts(SecondsFormat::Micros, false);
    let (died, opened) = (ago(15), ago(14));
    let old =
        format!("UPDATE outbox SET created_at = '{died}', finished_at = '{died}' WHERE status = 'dead'");
    database.db.execute_unprepared(&old).await.unwrap();
    let service = Service::start(console(&database), Some(ann())).await;
    let browser = Browser::open().await;
    browser.goto(&service.url("replay?dead-since=10m&newer-than=10m")).await;
    let step = format!(
        "const body = new URLSearchParams({{ before: '{opened}', reason: 'back', total: 118 }});
        return fetch(location.href, {{ method: 'POST', body }}).then((page) => page.text())"
    );
    let page = browser.run(&step).await.to_string();
    assert!(page.contains("100 done, 0 refused, 18 left"), "{page}");
    browser.close().await;
    database.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn a_replay_goes_on_after_a_lost_connection() {
    let database = database("web::lost").await;
    shop(&database).await;
    let (proxy, replays) = (Arc::new(OnceLock::<Proxy>::new()), AtomicU32::new(0));
    let hook = proxy.clone();
    let console = console(&database).on_action(move |_| {
        // The script asks for the second step.
        if replays.fetch_add(1, SeqCst) == 100 {
            hook.get().unwrap().cut();
        }
    });
    let service = Service::start(console, Some(ann())).await;
    proxy.set(Proxy::before(&service.address).await).unwrap();
    let proxy = proxy.get().unwrap();
    let browser = Browser::open().await;
    browser.goto(&format!("{}replay?event={INVOICE}.v1", proxy.url)).await;
    browser.write("#reason", "back").await;
    browser.click("Replay 118 events").await;
    browser.sees("The action has stopped").await;
    proxy.fix();
    browser.click("Continue").await;
    browser.sees("Replayed 1").await;
    assert_eq!(database.count("outbox WHERE replay = 1").await, 118);
    browser.close().await;
    database.drop().await;
}
