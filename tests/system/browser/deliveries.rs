use super::{Service, ann, browser::Browser, console, database};
use outbox_core::{HandlerError, OutboxOperator, Router, RowId};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    database::TestDatabase,
    events::{OrderPlaced, placed},
    handed_over::{deliveries, handed_over, pass_until, relay, shop},
    subject::{Sql, Subject},
};
use std::time::Duration;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn a_missing_handler_leads_to_its_deliveries() {
    let database = database("web::missing_handler").await;
    handed_over(&database).await;
    let fax = deliveries(&database, "fax.send").await.remove(0);
    let (service, browser) = (Service::start(console(&database), Some(ann())).await, Browser::open().await);
    browser.goto(&service.address).await;
    browser.sees("fax.send is missing").await;
    browser.click("Show handlers").await;
    browser.sees("registered by office on web-3); 3 events wait for it").await;
    browser.sees("outbox retire fax.send").await;
    let cells = "return [...document.querySelectorAll('#handlers tbody tr')].map(row => [1, 2, 4].map(n => row.cells[n].innerText.trim()).join())";
    assert_eq!(browser.run(cells).await, serde_json::json!(["stopped,3,0", "running,0,0", "running,0,2"]));
    browser.sees("formerly mail.old").await;
    browser.click("Show deliveries").await;
    browser.sees("for fax.send").await;
    browser.sees("no relay handles it").await;
    browser.lacks("for mail.old").await;

    browser.goto(&service.url("events/1")).await;
    browser.sees(&format!("handed over as {fax}")).await;
    browser.goto(&service.url(&format!("find?q={fax}"))).await;
    browser.sees(&format!("Delivery {fax} to fax.send")).await;
    browser.lacks("ledger.book").await;
    browser.click("Skip…").await;
    browser.write("#reason", "no fax any more").await;
    browser.click(&format!("Skip event {fax}")).await;
    browser.sees("Skipped by ann").await;
    browser.click("event 1").await;
    browser.sees("Each handler has succeeded, or has a delivery.").await;
    assert_eq!(browser.errors().await, Vec::<String>::new());
    browser.close().await;
    database.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn dead_deliveries_are_replayed_for_their_handler_alone() {
    let database = database("web::dead_deliveries").await;
    handed_over(&database).await;
    let mail = deliveries(&database, "mail.old").await.remove(0);
    let (service, browser) = (Service::start(console(&database), Some(ann())).await, Browser::open().await);
    browser.goto(&service.url(&format!("events/{mail}"))).await;
    browser.click("Replay…").await;
    browser.sees("for mail.old").await;
    browser.lacks("ledger.book").await;
    browser.click(&format!("Replay event {mail}")).await;
    browser.sees("Replay 1 of this message, by ann").await;
    browser.goto(&service.url("replay?handler=mail.old")).await;
    browser.write("#reason", "addresses are fixed").await;
    browser.click("Replay 1 event").await;
    browser.sees("Replayed 1 dead letter").await;
    let replay = deliveries(&database, "mail.old").await.remove(2);
    let fixed = relay(&database, "shop", shop(true));
    pass_until(&database, &fixed, "outbox_deliveries WHERE status = 'dispatched'", 2).await;
    browser.goto(&service.url(&format!("events/{mail}"))).await;
    browser.sees("Resolved").await;
    browser.lacks("Skipped by").await;
    browser.goto(&service.url(&format!("events/{replay}"))).await;
    browser.sees("Succeeded").await;
    browser.sees("Replay 1 of this message, by ann").await;
    browser.goto(&service.url("events/-99")).await;
    browser.sees("succeeds at the first attempt").await;
    browser.close().await;
    database.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn a_key_that_a_delivery_blocks_shows_the_later_ones_of_that_handler() {
    let database = database("web::blocked_deliveries").await;
    handed_over(&database).await;
    Sql::new(&database).append(&[1, 4].map(|id| placed(id).with_ordering_key("a"))).await;
    let failing = relay(&database, "shop", shop(false));
    pass_until(&database, &failing, "outbox_deliveries WHERE status = 'dead'", 3).await;
    let mails = deliveries(&database, "mail.old").await;
    // Both handlers block the key, and the page opens that with more waiting events.
    SeaOrmStore::new(database.db.clone()).skip(last(&database, "fax.send").await, "ann", None).await.unwrap();
    let (service, browser) = (Service::start(console(&database), Some(ann())).await, Browser::open().await);
    browser.goto(&service.url("keys?key=%3Da")).await;
    let chain = browser.find("p.chain").await.text().await.unwrap();
    let ids: Vec<_> = chain.split_whitespace().filter(|word| word.starts_with('-')).collect();
    assert_eq!(ids, mails[2..]);
    browser.close().await;
    database.drop().await;
}

async fn last(database: &TestDatabase, handler: &str) -> RowId {
    RowId(deliveries(database, handler).await.pop().unwrap().parse().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn each_group_of_dead_letters_links_to_as_many_rows_as_it_counts() {
    let database = database("web::dead_groups").await;
    handed_over(&database).await;
    let ledger = async |order: OrderPlaced| {
        Err::<(), _>(match order.order_id {
            4 => HandlerError::terminal("<b>closed</b> & 100% done"),
            5 => HandlerError::terminal("<b>closed</b> & 100% done for good"),
            _ => HandlerError::transient("locked").retry_after(Duration::from_hours(1)),
        })
    };
    Sql::new(&database).append(&[4, 5, 6, 7].map(placed)).await;
    let failing = relay(&database, "shop", Router::builder().on("ledger.book", ledger));
    pass_until(&database, &failing, "outbox WHERE error_class IS NOT NULL", 4).await;
    let (service, browser) = (Service::start(console(&database), Some(ann())).await, Browser::open().await);
    browser.goto(&service.url("events")).await;
    let script = "return [...document.querySelectorAll('#groups tbody tr')].map(row => [row.cells[0].innerText, row.querySelector('a').innerText, row.querySelector('a').href])";
    let groups: Vec<[String; 3]> = serde_json::from_value(browser.run(script).await).unwrap();
    let counts: Vec<_> = groups.iter().map(|[handler, count, _]| format!("{handler} {count}")).collect();
    assert_eq!(counts, ["mail.send 2", "ledger.book 1", "ledger.book 1"]);
    browser.sees("<b>closed</b> & 100% done").await;
    for [_, count, link] in &groups {
        browser.goto(link).await;
        assert_eq!(
            browser.run("return document.querySelectorAll('table.events tbody tr').length").await.to_string(),
            *count
        );
    }
    browser.click("Skip all matches…").await;
    browser.sees("None of them will get it").await;

    browser.goto(&service.url("events?state=retrying&handler=ledger.book&error=locked")).await;
    browser.click("Retry all matches now…").await;
    browser.click("Retry 2 events").await;
    browser.sees("2 events due now").await;
    browser.goto(&service.url("skip?state=replayable&error=")).await;
    browser.sees("is not a valid error").await;
    assert_eq!(database.count("outbox WHERE resolved_at IS NOT NULL").await, 0);
    browser.close().await;
    database.drop().await;
}
