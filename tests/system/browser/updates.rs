use super::{Service, ann, another_dies, browser::Browser, console, database, shop};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    database::{Backend, TestDatabase, connect},
    proxy::Proxy,
};
use outbox_web::Console;
use std::time::Duration;
use tokio::time::timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn an_open_list_keeps_its_rows_and_selection_and_says_what_is_new() {
    let database = database("web::later").await;
    shop(&database).await;
    let service = Service::start(console(&database), Some(ann())).await;
    let browser = Browser::open().await;
    browser.goto(&service.url("events")).await;
    browser.run("document.querySelectorAll('input[name=id]')[0].click()").await;
    browser.run("document.querySelectorAll('input[name=id]')[2].click()").await;
    browser.sees("2 selected").await;
    let first = "return document.querySelector('tbody .id').innerText";
    let before = browser.run(first).await;
    let late = another_dies(&database, "order/50000").await;
    browser.sees("1 more dead letter since you opened this list").await;
    assert_eq!(browser.run(first).await, before, "no row moves");
    browser.sees("2 selected").await;
    browser.click("Show them").await;
    browser.sees(&late.to_string()).await;
    assert_eq!(browser.run(first).await, late.to_string());
    // An open page doesn't keep the service from stopping.
    drop(service.stop);
    timeout(Duration::from_secs(20), service.task).await.expect("the service stops").unwrap().unwrap();
    browser.close().await;
    database.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn the_way_back_to_a_list_keeps_its_filter() {
    let database = database("web::back").await;
    let ids = shop(&database).await;
    let service = Service::start(console(&database), Some(ann())).await;
    let browser = Browser::open().await;
    let list = service.url("events?class=timeout");
    browser.goto(&list).await;
    browser.goto(&service.url(&format!("events/{}", ids[3]))).await;
    browser.run("document.querySelector('.path a').click()").await;
    browser.is_at(&list).await;
    browser.close().await;
    database.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn an_open_page_survives_an_outage_of_the_database() {
    let database = TestDatabase::ready(Backend::Postgres, "web::outage").await;
    shop(&database).await;
    let proxy = Proxy::before(&database.url).await;
    let db = connect(&proxy.url, 2).await;
    let service = Service::start(Console::new(SeaOrmStore::new(db.clone())), Some(ann())).await;
    let browser = Browser::open().await;
    browser.goto(&service.address).await;
    browser.sees("3 things need attention").await;
    proxy.lose_answers();
    browser.sees("The database is not responding. You are seeing the state of").await;
    browser.sees("3 things needed attention").await;
    browser.sees("No data").await;
    proxy.cut();
    browser.goto(&service.url("events")).await;
    browser.sees("The database is not responding").await;
    browser.lacks("Replay all").await;
    proxy.fix();
    browser.sees("Replay all 120").await;
    browser.goto(&service.address).await;
    browser.sees("3 things need attention").await;
    browser.lacks("You are seeing the state of").await;
    browser.close().await;
    drop(service.stop);
    service.task.await.unwrap().unwrap();
    db.close().await.unwrap();
    database.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn the_overview_refreshes_while_it_has_the_focus() {
    let database = database("web::focus").await;
    shop(&database).await;
    let service = Service::start(console(&database), Some(ann())).await;
    let browser = Browser::open().await;
    browser.goto(&service.address).await;
    browser.find("#unfinished thead").await.click().await.unwrap();
    another_dies(&database, "order/50000").await;
    browser.sees("121 dead letters").await;
    assert_eq!(browser.run("return document.activeElement.ariaLabel").await, "Unfinished events");
    browser.close().await;
    database.drop().await;
}
