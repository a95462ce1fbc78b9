//! Where requests may go. The filter is tested as a function; requests go only to the test's own servers.

use super::{SECRET, Server, Table, local, proxies::tunnelling, status, stored, try_once};
use outbox_core::{Status, testing::MemoryStore};
use outbox_tests::receiving::numbered;
use outbox_webhooks::{Webhooks, is_public};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use std::{
    io::{Read, Write},
    process::Command,
    sync::Arc,
};

#[test]
fn only_addresses_of_the_internet_are_public() {
    let private = "0.0.0.0 10.1.2.3 100.100.100.200 127.9.9.9 168.63.129.16 169.254.169.254 172.16.0.1 172.31.255.255 192.0.0.192 \
        192.168.0.1 198.19.0.1 224.0.0.1 255.255.255.255 :: ::1 ::10.0.0.1 ::ffff:127.0.0.1 64:ff9b::a9fe:a9fe 64:ff9b:1::1 \
        2002:a00:1:: 2001::1 2001:db8::1 fd00:ec2::254 fe80::1 fec0::1 ff02::1";
    let public = "1.1.1.1 100.128.0.1 172.15.255.255 172.32.0.1 223.255.255.255 ::ffff:1.1.1.1 64:ff9b::101:101 2001:4860::1 2606:4700::1";
    for (addresses, expected) in [(private, false), (public, true)] {
        for address in addresses.split_whitespace() {
            assert_eq!(is_public(address.parse().unwrap()), expected, "{address}");
        }
    }
}

/// `check_url` opens no connection, and resolves neither an IP address nor a name behind a proxy.
#[tokio::test]
async fn plain_http_is_only_for_private_addresses_that_are_allowed() {
    async fn verdicts(webhooks: Webhooks<MemoryStore, Table>, hosts: &[&str]) -> Vec<&'static str> {
        let (portal, mut verdicts) = (webhooks.portal().unwrap(), Vec::new());
        for host in hosts {
            verdicts.push(match portal.check_url(&format!("http://{host}/a")).await {
                Ok(()) => "ok",
                Err(error) if error.to_string().contains("https://") => "plain",
                Err(_) => "private",
            });
        }
        verdicts
    }
    let new = || Webhooks::new(stored(&[]), Table::default());
    let hosts = ["1.1.1.1", "[::ffff:1.1.1.1]", "10.0.0.1"];
    assert_eq!(verdicts(new(), &hosts).await, ["plain", "plain", "private"]);
    assert_eq!(verdicts(new().allow(|_| true), &hosts).await, ["plain", "plain", "ok"]);
    assert_eq!(verdicts(new().allow(|_| true).https_only(), &hosts).await, ["plain"; 3]);
    assert_eq!(verdicts(new().allow_http(), &hosts).await, ["ok", "ok", "private"]);

    let proxy = Server::start(|_, _| status(200)).await;
    let proxied = || new().allow(|_| true).proxy(&format!("http://127.0.0.1:{}", proxy.port));
    assert_eq!(verdicts(proxied(), &["customer.invalid", "10.0.0.1"]).await, ["plain", "ok"]);
}

#[tokio::test]
async fn a_request_in_plain_http_to_a_name_does_not_reach_the_proxy() {
    let (proxy, store) = (Server::start(|_, _| status(200)).await, stored(&[numbered(1)]));
    let table = Table::default().with("a", "http://customer.invalid/a", &[SECRET]);
    let rows =
        try_once(&store, local(&store, table).proxy(&format!("http://127.0.0.1:{}", proxy.port))).await;
    assert!(rows["a"].status == Status::Dead && proxy.of("a").is_empty(), "{rows:?}");
    assert!(rows["a"].last_error.as_ref().unwrap().1.contains("`Webhooks::allow_http`"), "{rows:?}");
}

#[tokio::test]
async fn a_private_address_is_refused_in_every_spelling() {
    let server = Server::start(|_, _| status(200)).await;
    let hosts = ["127.0.0.1", "localhost", "0x7f.1", "2130706433", "[::ffff:127.0.0.1]"];
    let table = hosts.iter().fold(Table::default(), |table, host| {
        table.with(host, &server.url("a").replace("127.0.0.1", host), &[SECRET])
    });
    let store = stored(&[numbered(1)]);
    let rows = try_once(&store, Webhooks::new(store.clone(), table).events("orders.*")).await;
    for host in hosts {
        assert!(
            rows[host].status == Status::Dead
                && rows[host].last_error.as_ref().unwrap().1.contains("isn't public"),
            "{:?}",
            rows[host]
        );
    }
    assert!(server.of("a").is_empty());
}

#[tokio::test]
async fn a_proxy_gets_the_requests_and_may_be_private() {
    let (proxy, store) = (Server::start(|_, _| status(200)).await, stored(&[numbered(1)]));
    let table = Table::default().with("a", "http://customer.invalid/a", &[SECRET]);
    try_once(
        &store,
        Webhooks::new(store.clone(), table)
            .events("orders.*")
            .allow_http()
            .proxy(&format!("http://localhost:{}", proxy.port)),
    )
    .await;
    assert_eq!(proxy.of("a")[0].headers["host"], "customer.invalid");
}

#[tokio::test]
async fn https_needs_a_trusted_certificate() {
    let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout - -subj /CN=localhost \
        -addext subjectAltName=DNS:localhost -addext basicConstraints=critical,CA:FALSE";
    let pem = Command::new("openssl").args(request.split_whitespace()).output().unwrap().stdout;
    let (certificate, key) =
        (CertificateDer::from_pem_slice(&pem).unwrap(), PrivateKeyDer::from_pem_slice(&pem).unwrap());
    #[allow(deprecated, reason = "it is the provider that our crates link")]
    let config =
        rustls::ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let config = Arc::new(config.with_single_cert(vec![certificate], key).unwrap());
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let table = Table::default().with("a", &format!("https://localhost:{}", address.port()), &[SECRET]);
    let proxy = tunnelling(address).await;
    std::thread::spawn(move || {
        for stream in listener.incoming().take(4) {
            let mut tls = rustls::StreamOwned::new(
                rustls::ServerConnection::new(config.clone()).unwrap(),
                stream.unwrap(),
            );
            if tls.read(&mut [0; 4096]).is_ok() {
                tls.write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n").unwrap();
                drop(tls.read_to_end(&mut Vec::new()));
            }
        }
    });
    let store = stored(&[numbered(1)]);
    let error = try_once(&store, local(&store, table.clone())).await["a"].last_error.clone().unwrap().1;
    assert!(error.contains("certificate"), "{error}");
    // A byte order mark hides only the first section of a file, which is the key here.
    let pem = String::from_utf8(pem).unwrap();
    let marked = format!("\u{feff}{}", &pem[pem.find("-----BEGIN CERTIFICATE").unwrap()..]);
    let marked = marked.replace(" CERTIFICATE-", " X509 CERTIFICATE-");
    for (proxy, pem) in [(None, &pem), (Some(&*proxy), &marked)] {
        let store = stored(&[numbered(1)]);
        let webhooks = local(&store, table.clone()).trust(pem);
        let rows = try_once(&store, proxy.into_iter().fold(webhooks, Webhooks::proxy)).await;
        assert_eq!(rows["a"].status, Status::Dispatched, "{rows:?}");
    }
    // The certificate is trusted, but names only `localhost`.
    let store = stored(&[numbered(1)]);
    let table = Table::default().with("a", &format!("https://{address}"), &[SECRET]);
    let error = try_once(&store, local(&store, table).trust(&pem)).await["a"].last_error.clone().unwrap().1;
    assert!(error.contains("not valid for name"), "{error}");
}
