//! Connections are limited, used again, and made through proxies.

use super::{SECRET, Server, Table, local, relay, status, stored, try_once};
use outbox_core::{
    Envelope, MessageId, OutboxRow, OutboxStore, Status,
    spi::{PermitRequest, Rate},
};
use outbox_tests::{
    events::OrderNumbered,
    receiving::numbered,
    running::Running,
    wait::{TIMEOUT, until},
};
use outbox_webhooks::{Attempt, Requests, SEND};
use std::{
    fs::File,
    io::{ErrorKind, Read, Write},
    net::{TcpListener, TcpStream},
    process::Command,
    sync::{Arc, Mutex, Weak},
    time::{Duration, Instant},
};

#[derive(Default)]
struct Counts {
    accepted: usize,
    open: usize,
    most_open: usize,
    answered: usize,
}

/// Servers on several ports that count their connections. They run until this is dropped.
struct Servers {
    urls: Vec<String>,
    counts: Arc<Mutex<Counts>>,
}

impl Servers {
    /// They answer once `hold` connections have been open at once. Each is closed without an answer at its request `fatal`.
    fn start(ports: usize, hold: usize, fatal: usize) -> Self {
        // On 127.0.0.1, a client of another test can still be dialling a port that has become free, and would be counted.
        let address = if cfg!(target_os = "linux") { "127.0.0.2:0" } else { "127.0.0.1:0" };
        let listeners: Vec<_> = (0..ports).map(|_| TcpListener::bind(address).unwrap()).collect();
        let urls =
            listeners.iter().map(|listener| format!("http://{}", listener.local_addr().unwrap())).collect();
        let counts = Arc::default();
        let shared = Arc::downgrade(&counts);
        std::thread::spawn(move || serve(&listeners, &shared, hold, fatal));
        Self { urls, counts }
    }

    fn table(&self, endpoints: usize) -> Table {
        let urls = self.urls.iter().cycle().take(endpoints).enumerate();
        urls.fold(Table::default(), |table, (id, url)| table.with(&id.to_string(), url, &[SECRET]))
    }

    fn count(&self, of: fn(&Counts) -> usize) -> usize {
        of(&self.counts.lock().unwrap())
    }
}

/// How long a close may take to arrive.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// It accepts first, and then looks which connections are still open. TCP can still deliver a close after the next connection.
/// So if more than `hold` seem to be open, it answers nothing, and counts them only if they stay.
fn serve(listeners: &[TcpListener], counts: &Weak<Mutex<Counts>>, hold: usize, fatal: usize) {
    let mut open: Vec<(TcpStream, Vec<u8>, usize)> = Vec::new();
    let mut within_limit_at = Instant::now();
    while let Some(counts) = counts.upgrade() {
        let mut counts = counts.lock().unwrap();
        for listener in listeners {
            listener.set_nonblocking(true).unwrap();
            while let Ok((stream, _)) = listener.accept() {
                stream.set_nonblocking(true).unwrap();
                open.push((stream, Vec::new(), 0));
                counts.accepted += 1;
            }
        }
        open.retain_mut(|(stream, read, _)| {
            stream.read_to_end(read).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
        });
        counts.open = open.len();
        let is_over_limit = hold > 0 && open.len() > hold;
        if !is_over_limit {
            within_limit_at = Instant::now();
        }
        let is_settled = !is_over_limit || within_limit_at.elapsed() > CLOSE_TIMEOUT;
        if is_settled {
            counts.most_open = counts.most_open.max(open.len());
        }
        open.retain_mut(|(stream, read, requests)| {
            if is_settled && counts.most_open >= hold && read.ends_with(b"}}") {
                read.clear();
                *requests += 1;
                if *requests == fatal {
                    return false;
                }
                stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok").unwrap();
                counts.answered += 1;
            }
            true
        });
        drop(counts);
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[tokio::test]
async fn all_endpoints_together_have_few_connections_idle_ones_included() {
    let (servers, store) = (Servers::start(40, 16, usize::MAX), stored(&[numbered(1)]));
    let running = Running::start(relay(&store, local(&store, servers.table(300)).max_connections(16)));
    until("all are sent", || async {
        store.rows().iter().filter(|row| row.status == Status::Dispatched).count() == 301
    })
    .await;
    assert_eq!(
        (servers.count(|counts| counts.most_open), servers.count(|counts| counts.answered)),
        (16, 300)
    );
    assert!(store.history().is_empty() && store.rows().iter().all(|row| row.attempts == 1));
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(31)).await;
    tokio::time::resume();
    until("the idle ones are closed", || async { servers.count(|counts| counts.open) == 0 }).await;
    running.stop().await;
}

#[tokio::test]
async fn a_connection_is_used_again_and_replaced_when_its_server_has_closed_it() {
    let (servers, store) = (Servers::start(1, 0, 4), stored(&(0..9).map(numbered).collect::<Vec<_>>()));
    let table = servers.table(1);
    let running = Running::start(relay(&store, local(&store, table.clone())));
    until("all are sent", || async { servers.count(|counts| counts.answered) == 9 }).await;
    running.stop().await;
    assert_eq!(table.attempts().iter().map(|attempt| attempt.status).collect::<Vec<_>>(), [Some(200); 9]);
    assert!((3..9).contains(&servers.count(|counts| counts.accepted)));
}

#[tokio::test]
async fn endpoints_that_hang_leave_connections_for_another_one() {
    let server = Server::start(|endpoint, _| status(200).filter(|_| endpoint == "works")).await;
    let event = |number: u32| {
        Envelope::new(&OrderNumbered { number }).unwrap().with_aggregate("order", &number.to_string())
    };
    let store = stored(&(0..8).map(event).collect::<Vec<_>>());
    let webhooks = local(&store, server.table(&["a", "b", "works"])).max_connections(8);
    let running =
        tokio::spawn(relay(&store, webhooks.timeout(Duration::from_hours(1))).run(std::future::pending()));
    let hanging = || server.of("a").len() + server.of("b").len();
    until("two hang", || async { hanging() >= 6 && server.of("works").len() == 8 }).await;
    store.append_envelopes(&[event(8)]).unwrap();
    until("the other one has the next event", || async { server.of("works").len() == 9 }).await;
    assert_eq!(hanging(), 6);
    running.abort();
}

/// It runs in a process of its own, which can have few files.
#[tokio::test]
async fn a_process_without_descriptors_does_not_blame_the_endpoint() {
    if std::env::var_os("FEW_FILES").is_some() {
        use_up_all_descriptors().await;
    } else {
        let test = "webhooks::connections::a_process_without_descriptors_does_not_blame_the_endpoint";
        let mut limited = Command::new("sh");
        limited
            .args(["-c", r#"ulimit -n 64 && exec "$0" --exact "$1""#])
            .arg(std::env::current_exe().unwrap())
            .arg(test);
        let output = String::from_utf8(limited.env("FEW_FILES", "1").output().unwrap().stdout).unwrap();
        assert!(output.contains("1 passed"), "{output}");
    }
}

async fn use_up_all_descriptors() {
    let (server, store) = (Server::start(|_, _| status(200)).await, stored(&[numbered(1)]));
    let table = server.table(&["address"]).with(
        "name",
        &server.url("name").replace("127.0.0.1", "localhost"),
        &[SECRET],
    );
    let relay = relay(&store, local(&store, table.clone()));
    let files: Vec<_> = std::iter::from_fn(|| File::open("/dev/null").ok()).collect();
    relay.pass().await.unwrap();
    relay.pass().await.unwrap();
    drop(files);
    for row in &store.rows()[1..] {
        let error = &row.last_error.as_ref().unwrap().1;
        assert!(error.contains("this process has no free file descriptor") && row.attempts == 0, "{error}");
    }
    assert_eq!((store.rows().len(), table.attempts()), (3, vec![]));
}

#[tokio::test]
async fn logins_in_urls_become_headers_and_https_goes_through_a_tunnel() {
    let (proxy, store) = (Server::start(|_, _| status(200)).await, stored(&[numbered(1)]));
    let table = Table::default().with("a", "http://ann:p%40ss@customer.invalid:81/a?b#c", &[SECRET]);
    let address = format!("http://ben:secret@127.0.0.1:{}", proxy.port);
    try_once(&store, local(&store, table).allow_http().proxy(&address)).await;
    let headers = &proxy.of("a")[0].headers;
    let headers =
        ["host", "authorization", "proxy-authorization"].map(|name| headers[name].to_str().unwrap());
    assert_eq!(headers, ["customer.invalid:81", "Basic YW5uOnBAc3M=", "Basic YmVuOnNlY3JldA=="]);

    let (proxy, store) = (TcpListener::bind("127.0.0.1:0").unwrap(), stored(&[numbered(1)]));
    let address = format!("http://ben:secret@{}", proxy.local_addr().unwrap());
    let seen = std::thread::spawn(move || {
        let (mut stream, mut head) = (proxy.accept().unwrap().0, Vec::new());
        while !head.ends_with(b"\r\n\r\n") {
            head.push(0);
            stream.read_exact(std::slice::from_mut(head.last_mut().unwrap())).unwrap();
        }
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
        let mut first = [0];
        stream.read_exact(&mut first).unwrap();
        (String::from_utf8(head).unwrap(), first)
    });
    let table = Table::default().with("a", "https://customer.invalid/token", &[SECRET]);
    try_once(&store, local(&store, table).proxy(&address)).await;
    let (head, first) = seen.join().unwrap();
    assert!(
        head.starts_with("CONNECT customer.invalid:443 ") && head.contains("Basic YmVuOnNlY3JldA=="),
        "{head}"
    );
    assert_eq!(first, [22], "a handshake of TLS follows");
}

#[tokio::test]
async fn a_request_that_has_waited_for_a_connection_obeys_what_has_changed_meanwhile() {
    let server = Server::start(|endpoint, _| status(200).filter(|_| endpoint != "hangs")).await;
    let (table, store) = (server.table(&["hangs"]), stored(&[numbered(1)]));
    let webhooks = local(&store, table.clone()).max_connections(1).timeout(Duration::from_hours(1));
    let portal = webhooks.portal().unwrap();
    let holder = tokio::spawn(async move { portal.send_test("hangs", "a.test", &1.into()).await });
    until("the connection is taken", || async { server.of("hangs").len() == 1 }).await;
    table.lock().rows.clear();
    let ids = ["deleted", "disabled", "moved", "paused", "rated"];
    let table = ids.iter().fold(table, |table, id| table.with(id, &server.url(id), &[SECRET]));
    table.set("rated", |endpoint| endpoint.rate(1, Duration::from_hours(1)));
    let running = Running::start(relay(&store, webhooks));
    until("all have found their endpoints", || async { table.lock().lookups > ids.len() }).await;

    table.lock().rows.remove("deleted");
    table.lock().rows.get_mut("disabled").unwrap().is_disabled = true;
    let table = table.with("moved", &server.url("new"), &[SECRET]);
    Requests::to(&store, "paused").pause("ann", None).await.unwrap();
    let name = format!("{SEND}/{}", MessageId::from_name("rated"));
    let request = PermitRequest { handler: &name, rate: Rate::new(1, Duration::from_hours(1)), wanted: 1 };
    assert_eq!(store.take_permits(&request).await.unwrap().taken, 1, "a request that waits has no permit");
    // Only a long wait makes them look again.
    tokio::time::sleep(Duration::from_secs(1)).await;
    holder.abort();
    let has_result = |row: &OutboxRow| row.finished_at.is_some() || row.last_error.is_some();
    until("all have a result", || async { store.rows().iter().all(has_result) }).await;
    running.stop().await;
    assert_eq!((ids.map(|id| server.of(id).len()), server.of("new").len()), ([0; 5], 1));
    assert_eq!(table.attempts().len(), 1);
}

/// Sends this data to a server that answers once the head has arrived, and then reads the body. Returns the bytes that it got.
async fn answered_early(answer: String, data: &str) -> (Attempt, u64) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let table = Table::default().with("a", &format!("http://{}", listener.local_addr().unwrap()), &[SECRET]);
    let server = tokio::task::spawn_blocking(move || {
        let mut stream = listener.accept().unwrap().0;
        stream.read_exact(&mut [0]).unwrap();
        stream.write_all(answer.as_bytes()).unwrap();
        std::thread::sleep(Duration::from_millis(300));
        std::io::copy(&mut stream, &mut std::io::sink()).unwrap_or_default()
    });
    let portal = local(&stored(&[]), table).timeout(TIMEOUT).portal().unwrap();
    let attempt = portal.send_test("a", "a.test", &data.into()).await.unwrap();
    drop(portal);
    (attempt, server.await.unwrap())
}

#[tokio::test]
async fn an_early_or_odd_answer_is_a_success_once_the_whole_request_is_sent() {
    let answer = |headers: &str| format!("HTTP/1.1 200 OK\r\n{headers}content-length: 0\r\n\r\n");
    let (attempt, bytes) = answered_early(answer(""), &"x".repeat(8_000_000)).await;
    assert!(attempt.status == Some(200) && bytes > 8_000_000, "{attempt:?}, {bytes}");
    for headers in ["x: a\r\n b\r\n", "x : a\r\n", "no colon\r\n", &"x: a\r\n".repeat(200)] {
        assert_eq!(answered_early(answer(headers), "").await.0.error, None, "{headers}");
    }
    let error = answered_early("hello\r\n\r\n".to_owned(), "").await.0.error.unwrap();
    assert!(error.starts_with("its answer isn't valid HTTP"), "{error}");
}
