//! What a customer can set for an endpoint, and what the application can show them.

use super::{SECRET, Server, Table, local, relay, status, stored, try_once};
use outbox_contracts::{AsyncApi, Broker};
use outbox_core::{
    OutboxEvent, Router, RouterBuilder, Status,
    publish::Publication,
    testing::{MemoryBroker, MemoryStore},
};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    copies::Copies,
    database::TestDatabase,
    events::{OrderPlaced, placed_many},
    for_each_database,
    log::Log,
    receiving::numbered,
    running::Running,
    subject::append,
    wait::until,
};
use outbox_webhooks::{Endpoint, Webhooks};
use serde_json::json;
use std::{sync::Arc, time::Duration};

const LOGIN: &str = "Bearer {a}; \"b\", %0d%0a";

#[outbox_tests::test]
async fn an_endpoint_has_its_own_headers_and_timeout() {
    let (log, _guard) = Log::start(tracing::Level::TRACE);
    let server = Server::start(|endpoint, _| status(401).filter(|_| endpoint != "hangs")).await;
    let table = server.table(&["login", "plain", "hangs"]);
    table.set("login", |endpoint| endpoint.header("Authorization", LOGIN)?.header("x-plan", " gold "));
    table.set("hangs", |endpoint| endpoint.timeout(Duration::from_millis(50)));
    let store = stored(&[numbered(1)]);
    let rows = try_once(&store, local(&store, table.clone()).timeout(Duration::from_hours(1))).await;
    let request = &server.of("login")[0];
    assert_eq!([&request.headers["authorization"], &request.headers["x-plan"]], [LOGIN, "gold"]);
    assert!(request.is_signed_with(SECRET) && !server.of("plain")[0].headers.contains_key("authorization"));
    assert!(rows["hangs"].last_error.as_ref().unwrap().1.contains("didn't answer within 50ms"));
    let all = format!("{rows:?} {:?} {} {:?}", store.history(), log.text(), table.attempts());
    assert!(!all.contains("Bearer"), "{all}");
}

#[test]
fn a_bad_setting_is_an_error_where_the_endpoint_is_made_and_shows_no_secret() {
    let endpoint = || Endpoint::new("https://a.example", SECRET).unwrap();
    let ours = [
        "Webhook-Signature",
        "webhook-id",
        "Content-Type",
        "content-length",
        "HOST",
        "Transfer-Encoding",
        "user-agent",
        "Proxy-Authorization",
    ];
    let ours = ours.map(|name| (endpoint().header(name, "QUJD"), "the sender of webhooks decides"));
    let breaks = ["QUJD\r\nx: y", "QUJD\n", "\rQUJD", "QUJD\0", "QUJD\u{2028}"];
    let breaks = breaks.map(|value| (endpoint().header("x-key", value), "has a line break"));
    let others = [
        (endpoint().header("x-key: QUJD", "a"), "without a colon"),
        (endpoint().header("x\r\nQUJD", "a"), "without a colon"),
        (endpoint().header("", "QUJD"), "without a colon"),
        (endpoint().header("x-key", "a").unwrap().header("X-Key", "QUJD"), "given twice"),
        (endpoint().header("x-key", &"QUJD".repeat(2_048)), "8 KiB"),
        (
            Endpoint::new("https://a:QUJD@a.example", SECRET).unwrap().header("authorization", "a"),
            "a login too",
        ),
        (endpoint().timeout(Duration::ZERO), "more than zero"),
        (endpoint().timeout(Duration::MAX), "at most 5 min"),
        (endpoint().rate(0, Duration::from_secs(1)), "at least 1 request"),
        (endpoint().rate(1, Duration::ZERO), "at least 1 request"),
    ];
    for (result, expected) in ours.into_iter().chain(breaks).chain(others) {
        let error = result.unwrap_err().to_string();
        assert!(error.contains(expected) && !error.to_uppercase().contains("QUJD"), "{error}");
    }
    assert!(!format!("{:?}", endpoint().header("x-key", "QUJD")).contains("QUJD"));
}

for_each_database!(the_rate_of_an_endpoint_holds_for_all_relays_and_for_no_other_endpoint);

async fn the_rate_of_an_endpoint_holds_for_all_relays_and_for_no_other_endpoint(database: &TestDatabase) {
    let server = Server::start(|_, _| status(200)).await;
    let (long, store) = ("l".repeat(200), SeaOrmStore::new(database.db.clone()));
    let table = server.table(&[&long, "quick", "free"]);
    table.set(&long, |endpoint| endpoint.rate(1, Duration::from_hours(1)));
    table.set("quick", |endpoint| endpoint.rate(1, Duration::from_millis(50)));
    for round in 1..=2 {
        append(&database.db, &placed_many(5)).await;
        let running = Running::start(relay(&store, local(&store, table.clone())));
        let has_all = || server.of("quick").len() + server.of("free").len() == 10 * round;
        until("the others have all", || async { has_all() }).await;
        let waiting = i64::try_from(5 * round - 1).unwrap();
        let rows = "outbox WHERE (last_error LIKE '%rate is used up%' OR last_error LIKE '%circuit breaker is open%') AND attempts = 0";
        until("the rest waits", || async { database.count(rows).await == waiting }).await;
        running.stop().await;
    }
    assert_eq!(server.of(&long).len(), 1);
}

#[tokio::test]
async fn the_application_gets_each_attempt_and_its_errors_repeat_no_request() {
    let server = Server::start(|endpoint, _| status(endpoint.parse().ok()?)).await;
    let (table, event) = (server.table(&["204", "500", "hangs"]), numbered(1));
    table.set("hangs", |endpoint| endpoint.timeout(Duration::from_millis(50)));
    table.lock().refuses_attempts = true;
    let store = stored(std::slice::from_ref(&event));
    let rows = try_once(&store, local(&store, table.clone())).await;
    assert_eq!(rows["204"].status, Status::Dispatched);
    let mut attempts = table.attempts();
    attempts.sort_by(|a, b| a.endpoint.cmp(&b.endpoint));
    let results: Vec<_> = attempts.iter().map(|attempt| (attempt.status, attempt.error.as_deref())).collect();
    let failures = [
        (Some(500), Some("it answered 500 Internal Server Error")),
        (None, Some("it didn't answer within 50ms")),
    ];
    assert_eq!(results, [(Some(204), None), failures[0], failures[1]]);
    assert!(attempts[2].duration >= Duration::from_millis(50));
    for attempt in attempts {
        assert_eq!((&*attempt.event, attempt.is_test), ("orders.order-numbered.v1", false));
        assert!(attempt.webhook_id == event.message_id.to_string() && attempt.at >= event.occurred_at);
    }
}

#[tokio::test]
async fn a_test_request_is_signed_and_changes_nothing() {
    let (server, store) = (Server::start(|_, _| status(410)).await, MemoryStore::default());
    let table = server.table(&["a"]);
    table.set("a", |endpoint| endpoint.disabled(true).header("x-key", "1"));
    let portal = local(&store, table.clone()).portal().unwrap();
    let attempt = portal.send_test("a", "a\"test", &json!({ "n": 1 })).await.unwrap();
    assert_eq!((attempt.status, attempt.is_test), (Some(410), true));
    assert_eq!(table.attempts(), [attempt]);
    let request = &server.of("a")[0];
    assert!(request.is_signed_with(SECRET) && request.headers["x-key"] == "1");
    assert_eq!((&request.json()["type"], &request.json()["data"]), (&json!("a\"test"), &json!({ "n": 1 })));
    assert!(store.rows().is_empty() && table.lock().rows.contains_key("a"));
    let error = portal.send_test("b", "a.test", &json!({})).await.unwrap_err().to_string();
    assert!(error.contains("no endpoint with this id"), "{error}");

    let refused =
        Webhooks::new(store, table).portal().unwrap().send_test("a", "a.test", &json!({})).await.unwrap();
    assert_eq!((refused.status, server.of("a").len()), (None, 1));
    assert_eq!(refused.error.unwrap(), "its address isn't public; use one that the internet can reach");
}

#[tokio::test]
async fn a_url_is_checked_when_it_is_entered_and_again_before_each_request() {
    let (server, store) = (Server::start(|_, _| status(200)).await, stored(&[numbered(1)]));
    let strict = Webhooks::new(store.clone(), Table::default()).https_only().portal().unwrap();
    for (url, expected) in [
        ("https://127.0.0.1/QUJD", "isn't public"),
        ("https://0x7f.1/QUJD", "isn't public"),
        ("https://[::1]/QUJD", "isn't public"),
        ("http://127.0.0.1/QUJD", "begin its URL with https://"),
        ("localhost/QUJD", "is invalid"),
        ("https://local\nhost/QUJD", "a line break"),
        ("https://localhost:0/QUJD", "port is 0"),
        ("ftp://localhost/QUJD", "another scheme"),
    ] {
        let error = strict.check_url(url).await.unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("QUJD") && !error.contains("127.0"), "{error}");
    }
    let webhooks = || local(&store, server.table(&["a"]));
    assert_eq!(webhooks().portal().unwrap().check_url(&server.url("a")).await, Ok(()));
    assert_eq!(webhooks().https_only().portal().unwrap().check_url(" https://127.0.0.1/a\n").await, Ok(()));
    let rows = try_once(&store, webhooks().https_only()).await;
    assert!(rows["a"].status == Status::Dead && server.of("a").is_empty(), "{rows:?}");
}

#[test]
fn an_asyncapi_document_leaves_out_webhooks_and_local_copies() {
    let store = stored(&[]);
    let document = |router: RouterBuilder| {
        let orders = Publication::new("broker.orders", MemoryBroker::default());
        let router = router.publish(orders.event::<OrderPlaced>().to("orders")).build().unwrap();
        let document = AsyncApi::new("Shop", Broker::Nats, "nats.example.com:4222");
        document.publishes(&router).receives("returns", &router).to_json()
    };
    let plain = document(Router::builder());
    assert_eq!(plain["channels"]["orders"]["address"], "orders");
    let webhooks = Webhooks::new(store.clone(), Table::default()).events(OrderPlaced::EVENT_TYPE);
    let copies = Publication::new("local.copies", Arc::new(Copies::new(store))).event::<OrderPlaced>();
    for router in [webhooks.add_to(Router::builder()).unwrap(), Router::builder().publish(copies)] {
        let document = document(router);
        assert!(document == plain, "{:#}", document["channels"]);
    }
}
