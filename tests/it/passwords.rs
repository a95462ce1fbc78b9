//! No crate shows a password of a URL, however malformed that is.

use outbox_core::publish::Publisher;
use outbox_kafka::Kafka;
use outbox_nats::Nats;
use outbox_rabbitmq::RabbitMq;
use outbox_seaorm::SeaOrmStore;
use outbox_tests::command::{command, finish, outbox_at};
use outbox_webhooks::{Endpoint, Secret};
use std::fmt::Debug;

/// Each part of a password is one of these. A parser takes some for a host or a port, so they lead to a closed port of this machine.
const PARTS: [&str; 3] = ["hunter", "127.9.8.7", "7654"];

/// URLs whose passwords aren't percent-encoded, or whose rest is wrong.
pub(crate) fn urls(scheme: &str) -> Vec<String> {
    let signs =
        ["#", "#x<", "/", "?", "?a=", " ", "'", "\"", ">", "%", "%zz", ",", "://", "[", "\\", ";", "ü", "\n"];
    let shapes = signs.iter().flat_map(|sign| {
        [
            format!("hunter{sign}hunter"),
            format!("7654{sign}hunter"),
            format!("hunter@127.9.8.7:1{sign}hunter"),
        ]
    });
    let mut urls: Vec<_> =
        shapes.map(|password| format!("{scheme}://127.0.0.2:{password}@127.0.0.1:1/db")).collect();
    let rests = [
        "://ann:hunter",
        "://ann:hunter/db",
        "://ann:hunter]/db",
        "://ann:{hunter}/db",
        "://127.0.0.1:1/db,password=hunter",
        "://ann:12 hunter x@127.0.0.1:1/db",
        "://ann:hunter==@127.0.0.1:1/db?sslmode=require",
        "://ann:hunter@[127.0.0.1",
        "://ann:hunter@127.0.0.1:port",
        ":/ann:hunter@127.0.0.1:1",
        "://127.0.0.1:1/db?PassWord=hunter",
        "://127.0.0.1:1/db?password=hunter@hunter&sslpassword=hunter",
        "://127.0.0.1:1/db;password=hunter",
    ];
    urls.extend(rests.map(|rest| format!("{scheme}{rest}")));
    urls
}

#[track_caller]
pub(crate) fn assert_hidden(text: &str) {
    assert!(!PARTS.iter().any(|part| text.contains(part)), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_command_line_prints_no_password() {
    let mut all = [urls("postgres"), urls("mysql")].concat();
    all.extend(
        [
            "postgres://ann:Top#hunter<ret@127.0.0.1:1/db",
            "host=db password=hunter",
            "sqlite://ann:hunter@nowhere/db",
        ]
        .map(str::to_owned),
    );
    for url in &all {
        // The last one is how a shell splits it without quotes.
        let words: Vec<_> =
            ["status", "--timeout=50ms", "--database-url"].into_iter().chain(url.split(' ')).collect();
        let misspelt = format!("--database-uri={url}");
        let joined = format!("--database-url {url}");
        let (status, stray, misspelt, split, joined) = tokio::join!(
            outbox_at(url, &["status", "--timeout=50ms"]),
            finish(command(&["status", url])),
            finish(command(&[&misspelt])),
            finish(command(&words)),
            finish(command(&["status", &joined]))
        );
        for ended in [status, stray, misspelt, split, joined] {
            assert!(matches!(ended.code, Some(2 | 3)), "{url}: {ended:?}");
            assert_hidden(&format!("{ended:?}"));
        }
    }
    let url = "postgres://ann:hunter@127.0.0.1:1/db";
    finish(command(&["--database-url", url, "list", "--status", "DAED"])).await.failed(2, "'DAED'");
    assert_hidden(
        &outbox_at("sqlite::memory:", &["status", "--schema", url]).await.failed(3, "@127.0.0.1").err,
    );
    outbox_at(&all[0], &["status"]).await.failed(3, "write / ? # and @ as %2F %3F %23 and %40");
}

async fn assert_client_hides<P: Publisher + Debug>(url: &str, client: Result<P, impl Debug>) {
    assert_hidden(&format!("{client:?}"));
    // Without the slashes, clients connect to their default host.
    if let Ok(client) = client
        && url.contains("://")
    {
        assert_hidden(&format!("{:?}", client.check(&["orders".to_owned()]).await.unwrap_err()));
    }
}

#[tokio::test]
async fn the_clients_of_brokers_show_no_password() {
    for url in urls("nats") {
        assert_client_hides(&url, Nats::new(&url)).await;
    }
    for url in urls("amqp") {
        assert_client_hides(&url, RabbitMq::new(&url)).await;
    }
    for url in [urls("SASL_SSL"), urls("kafka"), vec!["ann:hunter@127.0.0.1:1".to_owned()]].concat() {
        assert_hidden(&format!("{:?}", Kafka::new(&url).unwrap_err()));
    }
}

#[test]
fn webhooks_show_no_password() {
    let secret = Secret::generate().unwrap().expose();
    for url in urls("https") {
        assert_hidden(&format!("{:?}", Endpoint::new(&url, &secret)));
    }
    Endpoint::new("https://example.com/@ann", &secret).unwrap();
}

#[tokio::test]
async fn the_console_shows_no_password() {
    use tower::ServiceExt;
    let db = outbox_tests::database::connect("sqlite::memory:", 1).await;
    for url in urls("postgres") {
        let router = outbox_web::Console::new(SeaOrmStore::new(db.clone())).database(url).into_router();
        let request = axum::http::Request::get("/settings").extension(outbox_web::Operator::new("ann"));
        let answer = router.oneshot(request.body(axum::body::Body::empty()).unwrap()).await.unwrap();
        let page =
            String::from_utf8(axum::body::to_bytes(answer.into_body(), usize::MAX).await.unwrap().into())
                .unwrap();
        let footer = page.split_once("<footer").unwrap().1;
        assert!(footer.contains("postgres:"), "{footer}");
        assert_hidden(footer);
    }
}
