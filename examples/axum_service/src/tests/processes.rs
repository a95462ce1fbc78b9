use crate::{
    BoxError, api, database, mail::Mailer, orders, processes, provider::Provider, settings::Settings,
};
use axum::{extract::Request, handler::Handler as _, middleware::from_fn};
use outbox_seaorm::{
    StartOptions,
    operate::{OutboxOperator, Pause},
};
use outbox_tests::{
    database::TestDatabase,
    for_each_empty_database,
    wait::{TIMEOUT, until},
};
use sea_orm::ConnectionTrait;
use std::{net::SocketAddr, sync::Arc};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::{Barrier, oneshot},
    task::JoinHandle,
    time::timeout,
};

for_each_empty_database! {
    the_worker_handles_what_the_web_process_has_saved,
    prometheus_can_scrape_the_metrics_of_the_alerts on [sqlite], // The database makes no difference.
    a_failed_request_stores_neither_order_nor_event,
    items_do_not_overtake_their_order,
    a_stopping_service_answers_open_requests,
}

const BOOK: &str = r#"{"items":["book"]}"#;
const RELAYS: &str = "outbox_control WHERE kind = 'relay'";

fn options() -> StartOptions {
    processes::options(&Settings::default(), Mailer::Log, Provider::default())
}

pub struct Web {
    pub address: SocketAddr,
    pub stop: oneshot::Sender<()>,
    pub task: JoinHandle<Result<(), BoxError>>,
}

impl Web {
    async fn start(database: &TestDatabase, options: StartOptions) -> Self {
        Self::start_for(None, database, options).await
    }

    pub async fn start_for(operator: Option<&str>, database: &TestDatabase, options: StartOptions) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let db = database::open(Some(&database.url)).await.unwrap();
        let (stop, stopped) = oneshot::channel::<()>();
        let routes = api::routes(db.clone(), operator.map(str::to_owned));
        let web = processes::web(options, db, listener, routes, async { drop(stopped.await) });
        Self { address, stop, task: tokio::spawn(web) }
    }

    /// Sends the headers of a request. The server answers `100 Continue` when it waits for the body.
    async fn begin(&self, request: &str, length: usize) -> TcpStream {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        let head = format!("{request} HTTP/1.1\r\nhost: shop\r\nconnection: close\r\n");
        let head = format!(
            "{head}expect: 100-continue\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n\r\n"
        );
        stream.write_all(head.as_bytes()).await.unwrap();
        stream
    }

    pub async fn send(&self, request: &str, body: &str) -> (u16, String) {
        finish(self.begin(request, body.len()).await, body).await
    }
}

/// Sends the body and returns the status and the body of the response.
async fn finish(mut stream: TcpStream, body: &str) -> (u16, String) {
    let mut text = String::new();
    stream.write_all(body.as_bytes()).await.unwrap();
    stream.read_to_string(&mut text).await.unwrap();
    let (_, last) = text.rsplit_once("HTTP/1.1 ").unwrap();
    (last[..3].parse().unwrap(), last.split_once("\r\n\r\n").unwrap().1.to_owned())
}

#[tokio::test]
async fn a_request_is_finished_without_its_client() {
    let steps = Arc::new(Barrier::new(2));
    let work = {
        let steps = steps.clone();
        move || async move {
            steps.wait().await;
            steps.wait().await;
        }
    };
    let service = work.layer(from_fn(api::finish));
    let request = tokio::spawn(service.call(Request::default(), ()));
    steps.wait().await;
    // The server drops a request in the same way when its client hangs up.
    request.abort();
    assert!(request.await.unwrap_err().is_cancelled());
    timeout(TIMEOUT, steps.wait()).await.expect("the handler goes on");
}

async fn the_worker_handles_what_the_web_process_has_saved(database: &TestDatabase) {
    let web = Web::start(database, options().without_relay()).await;
    assert_eq!(web.send("POST /orders", BOOK).await, (201, r#"{"id":1}"#.to_owned()));
    let ann = r#"{"email":"ann@example.com"}"#;
    assert_eq!((web.send("POST /users", ann).await.0, web.send("POST /users", ann).await.0), (201, 409));
    assert_eq!(
        (database.count("outbox WHERE status = 'pending'").await, database.count(RELAYS).await),
        (3, 0)
    );

    let counted = until("the order is counted", async || {
        web.send("GET /sales", "").await.1 == r#"[{"item":"book","orders":1}]"#
    });
    let db = database::open(Some(&database.url)).await.unwrap();
    processes::worker(options(), db, counted).await.unwrap();

    let confirmed = r#"{"id":1,"is_confirmed":true}"#;
    assert_eq!(web.send("GET /orders/1", "").await, (200, confirmed.to_owned()));
    let (status, page) = web.send("GET /ops/outbox/", "").await;
    assert!(status == 403 && page.contains("not named an operator"), "the console is closed: {page}");
    drop(web.stop);
    web.task.await.unwrap().unwrap();
}

async fn prometheus_can_scrape_the_metrics_of_the_alerts(database: &TestDatabase) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let web = Web::start(database, processes::with_metrics(options(), listener).unwrap()).await;
    assert_eq!(web.send("POST /orders", BOOK).await.0, 201);
    let scraper = Web { address, ..web };
    let has = |text: &str, metric: &str, label: &str| {
        text.lines().any(|line| line.starts_with(&format!("{metric}{{")) && line.contains(label))
    };
    until("the metrics show the call", async || {
        let (_, text) = scraper.send("GET /metrics", "").await;
        has(&text, "outbox_handler_calls_total", r#"handler="billing.invoice-order""#)
            && has(&text, "outbox_handler_duration_seconds_bucket", r#"outcome="done""#)
            && has(&text, "outbox_monitor_timestamp_seconds", r#"tables="outbox""#)
    })
    .await;
    drop(scraper.stop);
    scraper.task.await.unwrap().unwrap();
}

async fn items_do_not_overtake_their_order(database: &TestDatabase) {
    let db = database::open(Some(&database.url)).await.unwrap();
    let mut relay = options().test_relay(&db).await.unwrap();
    // The pause holds the order's event back, as a retry or a slow call would.
    let placed = Pause::Event("shop.order-placed".to_owned());
    relay.store().pause(&placed, "test", None).await.unwrap();
    orders::place(&db, ["book", "pen", "ink"].map(str::to_owned).into()).await.unwrap();
    relay.drain().await;

    relay.store().resume(&placed).await.unwrap();
    relay.drain().await.assert_all_dispatched();

    assert_eq!(database.count("invoices WHERE items = 3").await, 1);
    db.close().await.unwrap();
}

async fn a_failed_request_stores_neither_order_nor_event(database: &TestDatabase) {
    let web = Web::start(database, options().without_relay()).await;
    for (body, status) in [("{", 400), ("{}", 422), (r#"{"items":[""]}"#, 422), (r#"{"items":[]}"#, 422)] {
        assert_eq!(web.send("POST /orders", body).await.0, status, "{body}");
    }
    assert_eq!(web.send("GET /orders/one", "").await.0, 404);
    assert_eq!(web.send("GET /verify/%00", "").await.0, 404);
    assert_eq!((database.count("orders").await, database.count("outbox").await), (0, 0));
    database.db.execute_unprepared("DROP TABLE outbox").await.unwrap();
    let (status, text) = web.send("POST /orders", BOOK).await;
    assert_eq!((status, text.contains("outbox"), database.count("orders").await), (500, false, 0));
}

async fn a_stopping_service_answers_open_requests(database: &TestDatabase) {
    let web = Web::start(database, options()).await;
    let mut request = web.begin("POST /orders", BOOK.len()).await;
    // The request's handler now waits for the body.
    request.read_exact(&mut [0; 12]).await.unwrap();
    assert_eq!(database.count(RELAYS).await, 1);
    drop(web.stop);
    until("the relay has stopped", async || database.count(RELAYS).await == 0).await;
    assert_eq!(finish(request, BOOK).await.0, 201);
    web.task.await.unwrap().unwrap();
    assert!(TcpStream::connect(web.address).await.is_err(), "the port is closed");
    assert_eq!(database.count("outbox WHERE status = 'claimed'").await, 0);
}
