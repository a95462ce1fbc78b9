//! Which failures of a proxy count against an endpoint.

use super::{SECRET, Table, local, stored, try_once};
use outbox_tests::receiving::numbered;
use std::{net::SocketAddr, time::Duration};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpSocket, TcpStream},
};

/// Starts a proxy that answers one request with this status and these headers, and returns its URL.
async fn answering(head: &'static str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://ben:secret@{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        let mut stream = listener.accept().await.unwrap().0;
        stream.read_u8().await.unwrap();
        stream.write_all(format!("HTTP/1.1 {head}\r\ncontent-length: 2\r\n\r\nno").as_bytes()).await.unwrap();
        drop(stream.read_to_end(&mut Vec::new()).await);
    });
    url
}

/// Starts a proxy that opens one tunnel to this server, and returns its URL.
pub(super) async fn tunnelling(server: SocketAddr) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        let mut client = listener.accept().await.unwrap().0;
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(client.read_u8().await.unwrap());
        }
        client.write_all(b"HTTP/1.0 200 Connection established\r\n\r\n").await.unwrap();
        drop(
            tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(server).await.unwrap()).await,
        );
    });
    url
}

/// Returns the stored error of a request, and the number of attempts that the endpoint's owner sees.
async fn send(scheme: &str, proxy: &str) -> (String, usize) {
    let table = Table::default().with("a", &format!("{scheme}://customer.invalid/a"), &[SECRET]);
    let store = stored(&[numbered(1)]);
    let rows = try_once(&store, local(&store, table.clone()).allow_http().proxy(proxy)).await;
    (rows["a"].last_error.clone().unwrap().1, table.attempts().len())
}

#[tokio::test]
async fn a_proxy_that_is_down_or_refuses_our_login_is_no_failure_of_an_endpoint() {
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    for scheme in ["http", "https"] {
        for (proxy, expected) in [
            (format!("http://{}", closed.local_addr().unwrap()), "the proxy can't be reached"),
            (answering("407 Login\r\nproxy-authenticate: Basic").await, "login"),
        ] {
            let (error, attempts) = send(scheme, &proxy).await;
            assert!(error.contains(expected) && attempts == 0, "{scheme}: {error}");
        }
    }
}

#[tokio::test]
async fn a_proxy_that_does_not_answer_is_no_failure_of_an_endpoint() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let table = Table::default().with("a", "https://customer.invalid/a", &[SECRET]);
    let webhooks = local(&stored(&[]), table).proxy(&format!("https://{}", listener.local_addr().unwrap()));
    let portal = webhooks.timeout(Duration::from_secs(1)).portal().unwrap();
    tokio::time::pause();
    let error = portal.send_test("a", "a.test", &1.into()).await.unwrap_err().to_string();
    assert!(error.contains("the proxy can't be reached"), "{error}");
}

#[tokio::test]
async fn a_host_that_the_proxy_denies_is_a_failure_of_its_endpoint() {
    for (scheme, head) in [("http", "407 Rejected"), ("https", "407 Rejected"), ("https", "403 Forbidden")] {
        let (error, attempts) = send(scheme, &answering(head).await).await;
        assert!(error.contains("doesn't allow its host") && error.contains(&head[..3]), "{scheme}: {error}");
        assert_eq!(attempts, 1);
    }
}
