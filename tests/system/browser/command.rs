use super::{browser::Browser, database, shop};
use outbox_tests::{
    command::{command, finish},
    database::TestDatabase,
};
use std::process::Stdio;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    process::Child,
};

/// Sends a request, and returns the response.
async fn get(address: &str, path: &str, host: &str, cookie: &str) -> String {
    send(
        address,
        &format!("GET {path} HTTP/1.1\r\nhost: {host}\r\ncookie: {cookie}\r\nconnection: close\r\n\r\n"),
    )
    .await
}

async fn send(address: &str, request: &str) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

/// Starts `outbox web`, and returns the printed address.
async fn start(database: &TestDatabase, flags: &[&str]) -> (Child, String) {
    let mut command = command(&[&["web", "--listen", "127.0.0.1:0"], flags].concat());
    let mut process = command.env("DATABASE_URL", &database.url).stdout(Stdio::piped()).spawn().unwrap();
    let mut url = String::new();
    BufReader::new(process.stdout.as_mut().unwrap()).read_line(&mut url).await.unwrap();
    (process, url)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outbox_web_prints_each_view_of_a_payload_and_each_action() {
    let database = database("web::audit").await;
    let id = shop(&database).await[3];
    let (process, url) = start(&database, &["--by", "ann", "--write", "--payload"]).await;
    let (address, token) = url.trim().trim_start_matches("http://").split_once("/?token=").unwrap();
    let cookie = format!("outbox_session_{}={token}", address.rsplit_once(':').unwrap().1);
    get(address, &format!("/events/{id}?show=payload"), address, &cookie).await;
    let form = format!("id={id}&reason=two%0Alines");
    let headers = format!(
        "host: {address}\r\ncookie: {cookie}\r\nsec-fetch-site: same-origin\r\ncontent-length: {}\r\n\
         content-type: application/x-www-form-urlencoded",
        form.len()
    );
    send(address, &format!("POST /skip HTTP/1.1\r\n{headers}\r\nconnection: close\r\n\r\n{form}")).await;
    let kill = format!("kill {}", process.id().unwrap());
    assert!(std::process::Command::new("sh").args(["-c", &kill]).status().unwrap().success());
    let output = String::from_utf8(process.wait_with_output().await.unwrap().stdout).unwrap();
    let lines: Vec<_> = output.lines().filter_map(|line| Some(line.split_once(" UTC ")?.1)).collect();
    assert_eq!(lines, [format!("ann show-payload {id}"), format!("ann skip {id}: two lines")]);
    database.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn outbox_web_opens_only_for_the_printed_address() {
    let database = database("web::command").await;
    let ids = shop(&database).await;
    let (mut process, url) = start(&database, &["--by", "ann", "--write"]).await;
    let (address, token) = url.trim().trim_start_matches("http://").split_once("/?token=").unwrap();
    assert_eq!(token.len(), 64, "{url}");

    let browser = Browser::open().await;
    browser.goto(url.trim()).await;
    browser.sees("3 things need attention").await;
    assert_eq!(
        browser.0.current_url().await.unwrap().as_str(),
        format!("http://{address}/"),
        "without the token"
    );
    browser.sees("Resume…").await;
    browser.goto(&format!("http://{address}/events/{}", ids[0])).await;
    browser.sees("You have no right to see it").await;
    browser.goto(&format!("http://{address}/events/{}?show=payload", ids[0])).await;
    browser.sees("start it again with --payload").await;
    // Another console on the same machine doesn't end the session.
    let (mut other, second) = start(&database, &[]).await;
    browser.goto(second.trim()).await;
    browser.sees("(read only)").await;
    browser.goto(&format!("http://{address}/")).await;
    browser.sees("Resume…").await;
    browser.close().await;
    other.kill().await.unwrap();

    let (_, port) = address.rsplit_once(':').unwrap();
    let cookie = format!("outbox_session_{port}={token}");
    assert!(get(address, "/", address, &cookie).await.contains("3 things need attention"));
    for (host, cookie) in [(address, &*format!("outbox_session_{port}=guess")), ("evil.example", &cookie)] {
        for path in ["/", "/metrics"] {
            let response = get(address, path, host, cookie).await;
            assert!(response.starts_with("HTTP/1.1 403"), "{host}{path}: {response}");
        }
    }
    process.kill().await.unwrap();
    let mut remote = command(&["web", "--listen", "0.0.0.0:0"]);
    remote.env("DATABASE_URL", &database.url);
    finish(remote).await.failed(2, "SSH tunnel");
    database.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outbox_web_runs_in_a_container() {
    let database = database("web::container").await;
    let token = "0123456789abcdef".repeat(2);
    let (mut process, url) = start(&database, &["--token", &token]).await;
    let address =
        url.trim().trim_start_matches("http://").strip_suffix("/?token=…").expect("logs are no place for it");
    let (_, port) = address.rsplit_once(':').unwrap();
    let response = get(address, "/", address, &format!("outbox_session_{port}={token}")).await;
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    let kill = format!("kill {}", process.id().unwrap());
    assert!(std::process::Command::new("sh").args(["-c", &kill]).status().unwrap().success());
    assert_eq!(process.wait().await.unwrap().code(), Some(0), "it handles SIGTERM");

    let mut guessable = command(&["web", "--token", "secret"]);
    guessable.env("DATABASE_URL", &database.url);
    finish(guessable).await.failed(2, "at least 32 characters");
    database.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prometheus_reads_only_the_metrics_and_only_if_they_are_enabled() {
    let database = database("web::metrics").await;
    shop(&database).await;
    let (mut process, url) = start(&database, &["--metrics", "--allow-remote", "DB1.internal"]).await;
    let (remote, _) = url.trim_start_matches("http://").split_once("/?token=").unwrap();
    let local = remote.replace("DB1.internal", "127.0.0.1");
    let address = local.as_str();
    let metrics = get(address, "/metrics", remote, "").await;
    let by_address = get(address, "/metrics", "10.0.0.7:4780", "").await;
    assert!(by_address.starts_with("HTTP/1.1 200"), "as in Kubernetes: {by_address}");
    let dead =
        r#"outbox_dead_letters{tables="outbox",event="billing.invoice-requested.v1",class="timeout"} 118"#;
    assert!(metrics.starts_with("HTTP/1.1 200") && metrics.contains(dead), "{metrics}");
    for (path, host) in [("/", address), ("/events", address), ("/metrics", "evil.example")] {
        let response = get(address, path, host, "").await;
        assert!(response.starts_with("HTTP/1.1 403"), "{host}{path}: {response}");
    }
    process.kill().await.unwrap();
    database.drop().await;
}
