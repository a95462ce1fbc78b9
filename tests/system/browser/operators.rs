use super::{HANDLER, INVOICE, Service, ann, browser::Browser, console, database, shop};
use outbox_core::{OutboxOperator, operate::Pause};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    database::{Backend, TestDatabase},
    wait::until,
};
use sea_orm::ConnectionTrait;
use std::sync::{Arc, Mutex};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn a_pause_of_everything_comes_first() {
    let database = database("web::nothing").await;
    shop(&database).await;
    let service = Service::start(console(&database), Some(ann())).await;
    SeaOrmStore::new(database.db.clone()).pause(&Pause::All, "ben", Some("migration")).await.unwrap();
    let browser = Browser::open().await;
    browser.goto(&service.address).await;
    browser.sees("Nothing is delivered: 4 things need attention").await;
    let first = browser.find(".finding").await.text().await.unwrap();
    assert!(first.starts_with("All delivery is paused"), "{first}");
    browser.lacks("delivering everything else").await;
    browser.close().await;
    database.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn an_operator_changes_only_the_pause_that_the_page_showed() {
    let database = database("web::pauses").await;
    shop(&database).await;
    let store = SeaOrmStore::new(database.db.clone());
    let service = Service::start(console(&database), Some(ann())).await;
    let paused_by = async |by: &str| database.count(&format!("outbox_control WHERE set_by = '{by}'")).await;
    let browser = Browser::open().await;
    let handler = Pause::Handler("search.index-order".into());
    browser.goto(&service.url("pause?handler=search.index-order")).await;
    browser.sees("Paused by ben").await;
    browser.sees("“reindexing, until 04:00”").await;
    store.pause(&handler, "nora", Some("one")).await.unwrap();
    browser.write("#reason", "two").await;
    browser.click("Replace the pause by ben").await;
    browser.sees("Nothing was changed. nora has paused it").await;
    assert_eq!((paused_by("nora").await, paused_by("ann").await), (1, 0));
    browser.click("Replace the pause by nora").await;
    browser.sees("relays running").await;
    assert_eq!((paused_by("nora").await, paused_by("ann").await), (0, 1));

    browser.goto(&service.url(&format!("pause?handler={HANDLER}"))).await;
    store.pause(&Pause::Handler(HANDLER.into()), "nora", Some("three")).await.unwrap();
    browser.write("#reason", "four").await;
    browser.click("Pause handler").await;
    browser.sees("Paused by nora").await;
    assert_eq!(paused_by("nora").await, 1);

    browser.goto(&service.url(&format!("resume?handler={HANDLER}"))).await;
    browser.sees("“three”").await;
    store.pause(&Pause::Handler(HANDLER.into()), "ben", Some("five")).await.unwrap();
    browser.click("Resume handler").await;
    browser.sees("Nothing was changed.").await;
    browser.sees("“five”").await;
    assert_eq!(paused_by("ben").await, 1);
    browser.click("Resume handler").await;
    browser.sees("relays running").await;
    assert_eq!(paused_by("ben").await, 0);

    browser.goto(&service.url("pause?handler=billing.create-invoce")).await;
    browser.sees("Check the spelling").await;
    browser.close().await;
    database.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn a_replay_of_many_names_who_was_faster() {
    let database = database("web::faster").await;
    let ids = shop(&database).await;
    let store = SeaOrmStore::new(database.db.clone());
    let service = Service::start(console(&database), Some(ann())).await;
    let browser = Browser::open().await;
    browser.goto(&service.url(&format!("replay?event={INVOICE}.v1"))).await;
    browser.sees("did not answer within 30 s").await;
    for id in &ids[10..15] {
        store.replay(*id, "nora", Some("back")).await.unwrap();
    }
    browser.write("#reason", "back").await;
    browser.click("Replay 118 events").await;
    browser.sees("Replayed 113 dead letters").await;
    browser.sees("5 events were already replayed or skipped: 5 replayed by nora.").await;
    browser.0.refresh().await.unwrap();
    browser.sees("This form has already been submitted").await;
    browser.sees("Replayed 113 dead letters: 113 done, 0 refused, 5 already replayed or skipped.").await;
    browser.click("See what is left").await;
    browser.sees("Only uncertain dead letters match").await;
    browser.close().await;
    database.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn names_and_retrying_events_are_found() {
    let database = database("web::names").await;
    shop(&database).await;
    let service = Service::start(console(&database), Some(ann())).await;
    let browser = Browser::open().await;
    browser.goto(&service.url("find?q=Create-Invoice")).await;
    browser.sees(HANDLER).await;
    browser.sees(&format!("handles {INVOICE}.v1")).await;
    browser.goto(&service.url("find?q=shipping")).await;
    browser.click("shipping.label-printed.v1").await;
    browser.sees("no relay handles it").await;
    browser.goto(&service.url("events?state=retrying")).await;
    browser.find("td a.id").await.click().await.unwrap();
    browser.sees("Retrying /").await;
    browser.click("Retry now").await;
    browser.sees("Retry requested at").await;
    browser.close().await;
    database.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn a_change_without_an_answer_goes_on_and_is_reported() {
    let database = TestDatabase::ready(Backend::Postgres, "web::slow").await;
    let id = shop(&database).await[3];
    let reported = Arc::new(Mutex::new(Vec::new()));
    let hook = reported.clone();
    let console = console(&database).on_action(move |action| {
        hook.lock().unwrap().push(format!("{} {}", action.verb, action.target));
    });
    let service = Service::start(console, Some(ann())).await;
    let browser = Browser::open().await;
    browser.goto(&service.url(&format!("replay?id={id}"))).await;
    // A lock wouldn't do, because a replay gives up waiting for one.
    let stall = "CREATE TABLE go (); CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            WHILE NOT EXISTS (SELECT FROM go) LOOP PERFORM pg_sleep(0.1); END LOOP; RETURN NEW; END $$;
        CREATE TRIGGER stall BEFORE INSERT ON outbox FOR EACH ROW EXECUTE FUNCTION stall()";
    database.db.execute_unprepared(stall).await.unwrap();
    browser.click(&format!("Replay event {id}")).await;
    browser.sees("No answer within 10 seconds").await;
    assert_eq!(*reported.lock().unwrap(), Vec::<String>::new());
    database.db.execute_unprepared("INSERT INTO go DEFAULT VALUES").await.unwrap();
    until("the replay is reported", async || *reported.lock().unwrap() == [format!("replay {id}")]).await;
    browser.click(&format!("Show event {id}")).await;
    browser.sees("Replayed as event").await;
    browser.close().await;
    database.drop().await;
}
