use super::{
    Service, ann,
    browser::Browser,
    console, database,
    forms::{assert_one_owner, assert_sent_once},
    shop,
};
use axum::{Extension, Router, extract::Request, http::StatusCode};
use outbox_core::{HandlerError, OutboxOperator, Relay, RelayConfig};
use outbox_mongodb::{
    MongoStore,
    mongodb::{Client, Database, bson::doc},
};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    database::unique_name,
    events::{OrderPlaced, placed},
    wait::until,
};
use outbox_web::Console;
use serde_json::json;
use tokio::net::TcpListener;
use tower::ServiceExt;

/// Opens one page of each kind that links and forms lead to. Returns the addresses that fail or leave the prefix, and the
/// number of pages.
const CRAWL: &str = r"const [root, done] = arguments;
    (async () => {
        const [queue, kinds, wrong] = [[root, root + 'find?q=1'], new Set(), []];
        for (const url of queue) {
            const response = await fetch(url);
            if (!response.ok || !response.url.startsWith(root)) wrong.push(response.status + ' ' + url);
            const page = new DOMParser().parseFromString(await response.text(), 'text/html');
            for (const element of page.querySelectorAll('[href], [src], form[action]')) {
                const target = new URL(['href', 'src', 'action'].map((name) => element.getAttribute(name)).find(Boolean), response.url);
                const kind = target.pathname.replace(/-?\d+$/, '');
                if (!target.href.startsWith(root)) wrong.push(target.href + ' on ' + url);
                else if (!element.matches('form') && !kinds.has(kind)) { kinds.add(kind); queue.push(target.href); }
            }
        }
        return [wrong, queue.length];
    })().then(done, (error) => done([[String(error)], 0]));";

async fn assert_links_work(browser: &Browser, root: &str) {
    browser.goto(root).await;
    let found = browser.0.execute_async(CRAWL, vec![json!(root)]).await.unwrap();
    assert!(found[0] == json!([]) && found[1].as_u64() > Some(12), "{found}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn no_link_form_or_redirect_leaves_the_prefix_that_a_proxy_strips() {
    let database = database("web::prefix").await;
    let ids = shop(&database).await;
    let console = console(&database).received(SeaOrmStore::new(database.db.clone())).into_router();
    let service = Router::new().nest_service("/outbox", console.layer(Extension(ann())));
    let proxy = Router::new().fallback(async move |mut request: Request| {
        let path = request.uri().to_string().strip_prefix("/team/shop").map(str::to_owned);
        *request.uri_mut() = path.ok_or(StatusCode::BAD_GATEWAY)?.parse().unwrap();
        *request.extensions_mut() = axum::http::Extensions::new();
        Ok::<_, StatusCode>(service.clone().oneshot(request).await.unwrap())
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let root = format!("http://{}/team/shop/outbox/", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, proxy).into_future());
    let browser = Browser::open().await;
    browser.goto(root.trim_end_matches('/')).await;
    browser.is_at(&root).await;
    assert_links_work(&browser, &root).await;
    for (tables, ids) in [("", &ids[3..5]), ("received/", &ids[5..7])] {
        browser.goto(&format!("{root}{tables}skip?id={}&id={}", ids[0], ids[1])).await;
        browser.write("#reason", "cancelled\n").await;
        browser.sees("2 events skipped").await;
        browser.click(&ids[0].to_string()).await;
        browser.is_at(&format!("{root}{tables}events/{}", ids[0])).await;
    }
    assert_eq!(browser.errors().await, Vec::<String>::new());
    browser.close().await;
    database.drop().await;
}

async fn mongodb() -> Database {
    let url = std::env::var("OUTBOX_TEST_MONGODB_URL")
        .expect("OUTBOX_TEST_MONGODB_URL names a server; scripts/test.sh sets it");
    let admin = Client::with_uri_str(&url).await.unwrap().database("admin");
    // This fails if another test has made the replica set.
    drop(admin.run_command(doc! { "replSetInitiate": {} }).await);
    let is_primary =
        async || admin.run_command(doc! { "hello": 1 }).await.unwrap().get_bool("isWritablePrimary").unwrap();
    until("the replica set has a primary", is_primary).await;
    let db = Client::with_uri_str(&url).await.unwrap().database(&unique_name("web::mongodb"));
    // A failed run leaves its database behind.
    db.drop().await.unwrap();
    db
}

/// Makes passes until no row is unfinished. The handler rejects the orders from `first_rejected` on.
async fn deliver(store: &MongoStore, first_rejected: i32) {
    let mail = move |order: OrderPlaced| async move {
        if order.order_id < first_rejected { Ok(()) } else { Err(HandlerError::terminal("no such address")) }
    };
    let relay =
        Relay::new(store.clone(), outbox_core::Router::builder().on("mail.send", mail).build().unwrap())
            .with_config(RelayConfig { program: "shop".to_owned(), ..RelayConfig::default() });
    until("all rows have ended", async || {
        relay.pass().await.unwrap();
        store.signals().await.unwrap().events.iter().all(|event| event.unfinished() == 0)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium and MongoDB"]
async fn an_incident_is_repaired_on_mongodb() {
    let db = mongodb().await;
    let store = MongoStore::new(db.clone());
    store.migrate().await.unwrap();
    let order = |id: i32| {
        let tenant = if id <= 3 { "acme" } else { "other" };
        placed(id).with_aggregate("order", &format!("4801{id}")).with_header("tenant", tenant)
    };
    store
        .transaction(async |tx| (1..=5).try_for_each(|id| tx.append_envelope(order(id)).map(drop)))
        .await
        .unwrap();
    deliver(&store, 4).await;
    assert_one_owner(&store).await;
    assert_sent_once(|| Console::new(store.clone())).await;

    let (service, browser) =
        (Service::start(Console::new(store.clone()), Some(ann())).await, Browser::open().await);
    assert_links_work(&browser, &service.address).await;
    browser.click("Show 2 dead letters").await;
    browser.click("Replay all 2…").await;
    browser.sees("Nothing has been changed yet").await;
    browser.write("#reason", "addresses are fixed\n").await;
    browser.sees("Replayed 2 dead letters").await;
    deliver(&store, 5).await;
    browser.click("See what became of them").await;
    browser.sees("Dispatched").await;
    browser.sees("no such address").await;
    browser.write("#find", "48011\n").await;
    browser.sees("for mail.send").await;
    browser.goto(&service.url("events/1")).await;
    browser.sees("by ann: “lost”").await;
    assert_eq!(browser.errors().await, Vec::<String>::new());
    browser.close().await;
    db.drop().await.unwrap();
}
