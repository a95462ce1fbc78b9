use super::{HTML, INVOICE, Service, ann, browser::Browser, console, database, shop};
use axum::{Router, response::Html, routing::get};
use fantoccini::Locator;
use outbox_seaorm::TableNames;
use outbox_web::Operator;
use sea_orm::ConnectionTrait;
use std::sync::{Arc, Mutex};
use tokio::net::TcpListener;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn a_viewer_finds_the_reason_of_a_failure_and_can_change_nothing() {
    let database = database("web::viewer").await;
    let ids = shop(&database).await;
    let closed = Service::start(console(&database), None).await;
    let service = Service::start(console(&database), Some(Operator::new("eve"))).await;
    let browser = Browser::open().await;
    browser.goto(&closed.address).await;
    browser.sees("The application has not named an operator").await;
    browser.sees("nest_service(\"/ops/outbox\"").await;

    browser.goto(service.address.trim_end_matches('/')).await;
    // Relative links need the slash.
    browser.is_at(&service.address).await;
    browser.errors().await; // The refused page.
    browser.sees("3 things need attention").await;
    browser.sees("(read only)").await;
    browser.lacks("Resume…").await;
    browser.click("Show 120 dead letters").await;
    let filtered = service.url(&format!("events?event={INVOICE}.v1"));
    browser.is_at(&filtered).await;
    browser.sees("timeout 118").await;
    let shown = browser.find("tbody").await.text().await.unwrap();
    browser.0.refresh().await.unwrap();
    assert_eq!(browser.find("tbody").await.text().await.unwrap().lines().next(), shown.lines().next());
    browser.lacks("Replay").await;

    // JavaScript would round this id.
    let large = ids.last().unwrap().to_string();
    browser.click(&large).await;
    browser.sees(&format!("outbox replay {large}")).await;
    assert!(browser.0.title().await.unwrap().contains(&large));
    assert!(browser.0.current_url().await.unwrap().path().ends_with(&large));
    browser.goto(&service.url(&format!("events/{}", ids[0]))).await;
    browser.sees(HTML).await;
    assert_eq!(
        browser.errors().await,
        Vec::<String>::new(),
        "neither a dialog nor a violation of the policy"
    );

    browser.lacks("Show payload").await;
    browser.goto(&service.url("events?state=waiting")).await;
    browser.sees("no relay handles it").await;
    browser.goto(&service.url("relays")).await;
    browser.sees("kafka.billing-events publication").await;
    let pages = [
        format!("events/{}?show=payload", ids[0]),
        format!("replay?id={}", ids[0]),
        "purge".to_owned(),
        "catch-up?header=a%3Db".to_owned(),
    ];
    for page in pages {
        browser.goto(&service.url(&page)).await;
        browser.sees("Not permitted").await;
    }
    browser.goto(&service.url("events/77777")).await;
    browser.sees("Event 77777 does not exist").await;
    browser.close().await;
    database.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn received_events_have_their_own_pages() {
    let database = database("web::received").await;
    let id = shop(&database).await[3];
    let tables = TableNames::new().prefix("inbound_");
    tables.migrate(&database.db).await.unwrap();
    let console = console(&database).received(tables.store(database.db.clone()));
    let service = Service::start(console, Some(ann())).await;
    let browser = Browser::open().await;
    let follow = async |text| browser.0.find(Locator::LinkText(text)).await.unwrap().click().await.unwrap();
    browser.goto(&service.address).await;
    follow("Received events").await;
    browser.sees("All good").await;
    follow("Events").await;
    browser.is_at(&service.url("received/events")).await;
    browser.sees("No dead letters.").await;
    let copy = format!("INSERT INTO inbound_outbox SELECT * FROM outbox WHERE id = {id}");
    database.db.execute_unprepared(&copy).await.unwrap();
    browser.goto(&service.url(&format!("received/events/{id}"))).await;
    browser.sees(&format!("outbox --prefix inbound_ replay {id}")).await;
    follow("Own events").await;
    browser.sees("3 things need attention").await;
    browser.close().await;
    database.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn a_payload_is_shown_exactly_and_each_view_is_reported() {
    let database = database("web::payload").await;
    let ids = shop(&database).await;
    let seen = Arc::new(Mutex::new(Vec::new()));
    let hook = seen.clone();
    let console = console(&database).on_action(move |action| {
        hook.lock().unwrap().push(format!("{} {} {}", action.by, action.verb, action.target));
    });
    let service = Service::start(console, Some(ann().may_see_payloads(true))).await;
    let browser = Browser::open().await;
    browser.goto(&service.url(&format!("events/{}", ids[0]))).await;
    browser.lacks("9007199254740993").await;
    browser.click("Show payload").await;
    browser.sees("\"amount\": 9007199254740993,\n  \"price\": 1.10").await;
    assert_eq!(*seen.lock().unwrap(), [format!("ann show-payload {}", ids[0])]);

    // Another site can't change anything, although the browser would send its cookies.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let evil = format!("http://{}/", listener.local_addr().unwrap());
    let form = format!(
        "<form method=post action='{}'><input name=id value={}><button>Win a prize</button></form>",
        service.url("replay"),
        ids[0]
    );
    let site = Router::new().route("/", get(async move || Html(format!("<main>{form}</main>"))));
    tokio::spawn(axum::serve(listener, site).into_future());
    browser.goto(&evil).await;
    browser.click("Win a prize").await;
    browser.sees("this request comes from another site").await;
    assert_eq!(database.count("outbox WHERE replay > 0").await, 0);
    browser.close().await;
    database.drop().await;
}
