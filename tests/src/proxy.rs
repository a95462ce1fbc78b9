//! A TCP proxy that breaks connections to a server: all at once, without the server's answers, or right after a COMMIT,
//! before the client gets the result.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::SeqCst},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::watch,
};

/// A proxy in front of a server.
#[derive(Debug)]
pub struct Proxy {
    /// URL that goes through the proxy.
    pub url: String,
    armed: Arc<AtomicBool>,
    state: watch::Sender<State>,
}

#[derive(Clone, Copy, Debug, Default)]
struct State {
    mode: Mode,
    /// How often all connections were broken. A connection can miss a mode that ends soon, but not a new count.
    breaks: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Mode {
    #[default]
    Open,
    Cut,
    Silent,
}

impl Proxy {
    /// Starts a proxy for the server of a URL.
    ///
    /// # Panics
    ///
    /// If the URL has no port.
    pub async fn before(url: &str) -> Self {
        let server = address(url);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = url.replacen(server, &listener.local_addr().unwrap().to_string(), 1) + unencrypted(url);
        let armed = Arc::new(AtomicBool::new(false));
        let (state, receiver) = watch::channel(State::default());
        tokio::spawn(accept(listener, server.to_owned(), armed.clone(), receiver));
        Self { url, armed, state }
    }

    /// Breaks all connections, and new ones too, until [`fix`](Self::fix).
    pub fn cut(&self) {
        self.change_to(Mode::Cut);
    }

    /// Drops everything that the server answers, until [`fix`](Self::fix). The server still receives what clients send.
    pub fn lose_answers(&self) {
        self.change_to(Mode::Silent);
    }

    /// Accepts new connections again, and breaks those that have lost answers.
    pub fn fix(&self) {
        self.change_to(Mode::Open);
    }

    /// Lets the next COMMIT succeed, but breaks the connection before the client gets the result.
    pub fn lose_the_next_commits_answer(&self) {
        self.armed.store(true, SeqCst);
    }

    fn change_to(&self, mode: Mode) {
        self.state.send_modify(|state| {
            state.breaks += u32::from(mode == Mode::Cut || state.mode == Mode::Silent);
            state.mode = mode;
        });
    }
}

/// The host and port of a URL.
pub(crate) fn address(url: &str) -> &str {
    let place = url.rsplit('@').next().unwrap_or(url);
    let place = place.split_once("://").map_or(place, |(_, place)| place);
    place.split('/').next().unwrap_or(place)
}

/// The end of a database's URL that keeps statements readable for the proxy.
pub(crate) fn unencrypted(url: &str) -> &'static str {
    match url.split_once("://") {
        Some(("postgres" | "postgresql", _)) => "?sslmode=disable",
        Some(("mysql", _)) => "?ssl-mode=disabled",
        _ => "",
    }
}

async fn accept(
    listener: TcpListener,
    server: String,
    armed: Arc<AtomicBool>,
    state: watch::Receiver<State>,
) {
    let own = listener.local_addr().unwrap().port();
    while let Ok((client, _)) = listener.accept().await {
        let State { mode, breaks } = *state.borrow();
        if mode == Mode::Cut {
            continue;
        }
        let connection = TcpStream::connect(&server).await.unwrap();
        let (armed, mut state, address) = (armed.clone(), state.clone(), Address::new(&server, own));
        tokio::spawn(async move {
            tokio::select! {
                () = forward(client, connection, armed, state.clone(), breaks, address) => {}
                _ = state.wait_for(|state| state.breaks != breaks) => {}
            }
        });
    }
}

/// The address that a Kafka broker tells its clients. They must connect to the proxy instead.
struct Address {
    real: Vec<u8>,
    own: Vec<u8>,
}

impl Address {
    fn new(server: &str, own: u16) -> Self {
        let (host, port) = server.rsplit_once(':').unwrap();
        let encode = |port: u16| [host.as_bytes(), &u32::from(port).to_be_bytes()].concat();
        Self { real: encode(port.parse().unwrap()), own: encode(own) }
    }

    fn replace(&self, answer: &mut [u8]) {
        // Several answers can arrive at once.
        for at in 0..(answer.len() + 1).saturating_sub(self.real.len()) {
            if answer[at..].starts_with(&self.real) {
                answer[at..at + self.own.len()].copy_from_slice(&self.own);
            }
        }
    }
}

/// Ignores `READ COMMITTED`.
pub(crate) fn has_commit(bytes: &[u8]) -> bool {
    let starts = |i: usize, word: &[u8]| bytes[i..].starts_with(word);
    (0..bytes.len()).any(|i| starts(i, b"COMMIT") && !starts(i, b"COMMITTED"))
}

async fn forward(
    mut client: TcpStream,
    mut server: TcpStream,
    armed: Arc<AtomicBool>,
    state: watch::Receiver<State>,
    breaks: u32,
    address: Address,
) {
    let (mut up, mut down) = ([0; 16 * 1024], [0; 16 * 1024]);
    loop {
        tokio::select! {
            read = client.read(&mut up) => {
                let Ok(bytes @ 1..) = read else { return };
                // Nothing that the client sends after a break may pass, even if this task learns of both at once.
                if state.borrow().breaks != breaks || server.write_all(&up[..bytes]).await.is_err() {
                    return;
                }
                let is_commit = has_commit(&up[..bytes]);
                if is_commit && armed.swap(false, SeqCst) {
                    // The server answers after it has committed.
                    drop(server.read(&mut down).await);
                    return;
                }
            }
            read = server.read(&mut down) => {
                let Ok(bytes @ 1..) = read else { return };
                address.replace(&mut down[..bytes]);
                if state.borrow().mode != Mode::Silent && client.write_all(&down[..bytes]).await.is_err() {
                    return;
                }
            }
        }
    }
}
