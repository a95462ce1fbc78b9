//! Webhooks, with the reference library of Standard Webhooks at each endpoint.

mod addresses;
mod answers;
mod backfills;
mod connections;
#[path = "../../../brokers/outbox-webhooks/examples/send_webhooks/main.rs"]
mod example;
mod filters;
mod lookups;
mod owners;
mod proxies;
mod repairs;
mod settings;
mod table;

use axum::{
    extract::Path,
    http::{HeaderMap, StatusCode},
    response::{IntoResponse, Response},
};
use outbox_core::{
    Envelope, OutboxRow, Relay, RelayConfig, Router, Status, consume::InboundStore, testing::MemoryStore,
};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    database::TestDatabase,
    events::OrderNumbered,
    for_each_database,
    log::Log,
    receiving::numbered,
    running::{Running, fast},
    subject::append,
    wait::until,
};
use outbox_webhooks::{Endpoint, Secret, Webhooks};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};
use table::Table;

const SECRET: &str = "whsec_b25lIHNlY3JldCBvZiB0aGUgdGVzdHMgMQ==";
const TOKEN: &str = "token-in-the-url";

#[derive(Clone)]
struct Request {
    endpoint: String,
    headers: HeaderMap,
    body: String,
}

impl Request {
    fn is_signed_with(&self, secret: &str) -> bool {
        standardwebhooks::Webhook::new(secret).unwrap().verify(self.body.as_bytes(), &self.headers).is_ok()
    }

    fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap()
    }
}

/// A server with a path for each endpoint.
struct Server {
    port: u16,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl Server {
    /// `answer` gets the endpoint and the number of its earlier requests. Without an answer, the request hangs.
    async fn start(answer: impl Fn(&str, usize) -> Option<Response> + Clone + Send + Sync + 'static) -> Self {
        let requests = Arc::new(Mutex::new(Vec::<Request>::new()));
        let seen = requests.clone();
        let serve = async move |Path(endpoint): Path<String>, headers: HeaderMap, body: String| {
            let earlier = seen.lock().unwrap().iter().filter(|request| request.endpoint == endpoint).count();
            seen.lock().unwrap().push(Request { endpoint: endpoint.clone(), headers, body });
            match answer(&endpoint, earlier) {
                Some(response) => response,
                None => std::future::pending().await,
            }
        };
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(
            axum::serve(listener, axum::Router::new().route("/{endpoint}", axum::routing::any(serve)))
                .into_future(),
        );
        Self { port, requests }
    }

    fn url(&self, endpoint: &str) -> String {
        format!("http://127.0.0.1:{}/{endpoint}?{TOKEN}", self.port)
    }

    fn table(&self, endpoints: &[&str]) -> Table {
        endpoints.iter().fold(Table::default(), |table, id| table.with(id, &self.url(id), &[SECRET]))
    }

    fn of(&self, endpoint: &str) -> Vec<Request> {
        self.requests.lock().unwrap().iter().filter(|request| request.endpoint == endpoint).cloned().collect()
    }

    fn numbers(&self, endpoint: &str) -> Vec<u64> {
        self.of(endpoint).iter().map(|request| request.json()["data"]["number"].as_u64().unwrap()).collect()
    }
}

#[allow(clippy::unnecessary_wraps)]
fn status(code: u16) -> Option<Response> {
    Some(StatusCode::from_u16(code).unwrap().into_response())
}

fn local<S: InboundStore + Clone>(store: &S, table: Table) -> Webhooks<S, Table> {
    Webhooks::new(store.clone(), table).events("*").allow(|address| address.is_loopback())
}

fn relay<S: InboundStore + Clone>(store: &S, webhooks: Webhooks<S, Table>) -> Relay<S> {
    let (pause, mut config): (_, RelayConfig) = (Duration::from_millis(10), fast());
    (config.circuit.base, config.circuit.cap, config.retry.base) = (pause, pause, pause);
    Relay::new(store.clone(), webhooks.add_to(Router::builder().discover_only([])).unwrap().build().unwrap())
        .with_config(config)
}

fn stored(events: &[Envelope]) -> MemoryStore {
    let store = MemoryStore::default();
    store.append_envelopes(events).unwrap();
    store
}

/// Makes the first attempt of each request, and returns their rows by endpoint.
async fn try_once(
    store: &MemoryStore,
    webhooks: Webhooks<MemoryStore, Table>,
) -> BTreeMap<String, OutboxRow> {
    let relay = relay(store, webhooks);
    relay.pass().await.unwrap();
    relay.pass().await.unwrap();
    store
        .rows()
        .into_iter()
        .filter_map(|row| Some((row.envelope.headers.get("webhook-endpoint")?.clone(), row)))
        .collect()
}

for_each_database!(each_endpoint_gets_each_event_once_and_in_order_while_another_one_fails);

async fn each_endpoint_gets_each_event_once_and_in_order_while_another_one_fails(database: &TestDatabase) {
    let is_down = Arc::new(Mutex::new(true));
    let state = is_down.clone();
    let server = Server::start(move |endpoint, _| {
        status(if endpoint == "down" && *state.lock().unwrap() { 503 } else { 204 })
    })
    .await;
    let events: Vec<_> = (0..30).map(|number| numbered(number).with_header("private", "1")).collect();
    append(&database.db, &events).await;
    let store = SeaOrmStore::new(database.db.clone());
    let running = Running::start(relay(&store, local(&store, server.table(&["a", "b", "down"]))));
    until("two have all", || async {
        server.of("a").len() >= 30 && server.of("b").len() >= 30 && server.of("down").len() > 1
    })
    .await;
    *is_down.lock().unwrap() = false;
    until("all are sent", || async { database.count("outbox WHERE status = 'dispatched'").await == 120 })
        .await;
    running.stop().await;
    let (all, mut late): (Vec<_>, _) = ((0..30).collect(), server.numbers("down"));
    late.dedup();
    assert_eq!([server.numbers("a"), server.numbers("b"), late], [all.clone(), all.clone(), all]);
    assert_eq!(database.count("outbox WHERE attempts = 1 AND aggregate_id = '1'").await, 120);
    let (first, again) = (&server.of("down")[0], &server.of("down")[1]);
    assert!(server.requests.lock().unwrap().iter().all(|request| request.is_signed_with(SECRET)));
    assert!(
        [first, again]
            .iter()
            .all(|request| request.headers["webhook-id"] == *events[0].message_id.to_string())
    );
    let timestamp = events[0].occurred_at.to_rfc3339_opts(chrono::SecondsFormat::Micros, true);
    let expected = json!({ "type": "orders.order-numbered.v1", "timestamp": timestamp, "subject": "order/1", "data": { "number": 0 } });
    assert_eq!((first.json(), first.headers.get("private")), (expected, None));
}

#[test]
fn the_example_repairs_an_endpoint() {
    example::main().unwrap();
}

#[tokio::test]
async fn a_repeated_fan_out_stores_no_second_request() {
    let (server, event) = (Server::start(|_, _| status(200)).await, numbered(1));
    let (requests, table) = (MemoryStore::default(), server.table(&["a"]));
    for _ in 0..2 {
        relay(&stored(std::slice::from_ref(&event)), local(&requests, table.clone())).pass().await.unwrap();
    }
    assert_eq!(requests.rows().len(), 1);
}

/// Together they have more calls than the relay has slots, and more rows than it claims. None ends during the test.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_endpoints_that_hang_keep_no_event_from_another_one() {
    let server = Server::start(|endpoint, _| status(200).filter(|_| endpoint == "works")).await;
    let names: Vec<_> = (0..20).map(|number| format!("hangs-{number}")).chain(["works".to_owned()]).collect();
    let event = |number: u32| {
        Envelope::new(&OrderNumbered { number }).unwrap().with_aggregate("order", &number.to_string())
    };
    let store = stored(&(0..20).map(event).collect::<Vec<_>>());
    let webhooks = local(&store, server.table(&names.iter().map(String::as_str).collect::<Vec<_>>()))
        .max_connections(320);
    let running =
        tokio::spawn(relay(&store, webhooks.timeout(Duration::from_hours(1))).run(std::future::pending()));
    until("one has all", || async { server.of("works").len() == 20 && server.of("hangs-19").len() >= 8 })
        .await;
    store.append_envelopes(&[event(20)]).unwrap();
    until("it has the next one", || async { server.of("works").len() == 21 }).await;
    assert!(names[..20].iter().all(|name| server.of(name).len() <= 8));
    running.abort();
}

#[tokio::test]
async fn during_a_rotation_both_secrets_verify() {
    let (server, new) = (Server::start(|_, _| status(200)).await, Secret::generate().unwrap().expose());
    let table = Table::default().with("both", &server.url("both"), &[&new, SECRET]).with(
        "new",
        &server.url("new"),
        &[&new],
    );
    let store = stored(&[numbered(1)]);
    try_once(&store, local(&store, table)).await;
    let verified = ["both", "new"]
        .map(|endpoint| [&*new, SECRET].map(|secret| server.of(endpoint)[0].is_signed_with(secret)));
    assert_eq!(verified, [[true, true], [true, false]]);
}

#[test]
fn malformed_secrets_and_settings_are_errors_that_do_not_show_them() {
    let long = format!("whsec_{}", "QUJD".repeat(22));
    for (url, secret, expected) in [
        ("https://a.example", "whsec_QUJDQUJD", "has 6 bytes"),
        ("https://a.example", &*long, "has 66 bytes"),
        ("https://a.example", "whsec_QUJD!QUJDQUJDQUJDQUJDQUJDQUJDQUJDQUJ", "isn't Base64"),
        ("https://a.example", "", "has 0 bytes"),
        ("a.example/QUJD", SECRET, "URL of a webhook is invalid"),
        ("file:///QUJD", SECRET, "another scheme"),
    ] {
        let error = Endpoint::new(url, secret).unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("QUJD"), "{error}");
    }
    let webhooks = || local(&MemoryStore::default(), Table::default());
    for (webhooks, expected) in [
        (webhooks().trust("x"), "no valid certificates"),
        (webhooks().proxy("user:QUJD@"), "proxy"),
        (webhooks().timeout(Duration::ZERO), "timeout"),
        (webhooks().max_connections(0), "at least 1"),
    ] {
        let error = webhooks.add_to(Router::builder()).unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("QUJD"), "{error}");
    }
}

#[outbox_tests::test]
async fn secrets_appear_in_no_row_and_no_log() {
    let (log, _guard) = Log::start(tracing::Level::TRACE);
    let echo = |endpoint: &str, _| {
        (endpoint != "hangs").then(|| (StatusCode::BAD_REQUEST, format!("{SECRET} {TOKEN}")).into_response())
    };
    let server = Server::start(echo).await;
    let malformed = format!("{SECRET}!");
    let table = server.table(&["echoes", "hangs"]).with("malformed", &server.url("a"), &[&malformed]);
    let table = table.with(
        "no-tls",
        &server.url("a").replace("http://", &format!("https://user:{TOKEN}@")),
        &[SECRET],
    );
    let store = stored(&[numbered(1)]);
    let rows = try_once(&store, local(&store, table).timeout(Duration::from_secs(2))).await;
    assert!(
        rows.len() == 4 && rows.values().all(|row| row.status == Status::Pending && row.last_error.is_some()),
        "{rows:?}"
    );
    let contents: Vec<_> = rows.values().map(|row| (&row.envelope.payload, &row.envelope.headers)).collect();
    let all = format!(
        "{rows:?} {contents:?} {:?} {} {:?}",
        store.history(),
        log.text(),
        Endpoint::new(&server.url("a"), SECRET)
    );
    assert!(all.contains("malformed") && !all.contains(&SECRET[6..20]) && !all.contains(TOKEN), "{all}");
}
