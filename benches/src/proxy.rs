//! Cuts a program off from a server.

use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    sync::watch,
};

/// Stands between a program and a database or broker, and can cut it off.
#[derive(Debug)]
pub struct Proxy {
    /// The URL of the server through this proxy.
    pub url: String,
    /// SQLite has no server, so nothing is cut.
    pub has_server: bool,
    is_up: watch::Sender<bool>,
    server: watch::Sender<String>,
}

impl Proxy {
    /// Starts a proxy for the server of a URL.
    pub async fn start(url: &str) -> Self {
        let is_up = watch::Sender::new(true);
        let server = watch::Sender::new(address(url).to_owned());
        if url.starts_with("sqlite") {
            return Self { url: url.to_owned(), has_server: false, is_up, server };
        }
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let own = listener.local_addr().expect("an address").to_string();
        tokio::spawn(accept(listener, server.subscribe(), is_up.subscribe()));
        Self { url: url.replacen(address(url), &own, 1), has_server: true, is_up, server }
    }

    /// Sends new connections to the server of another URL.
    pub fn move_to(&self, url: &str) {
        self.server.send_replace(address(url).to_owned());
    }

    /// Ends all connections and refuses new ones, or accepts them again.
    pub fn set_up(&self, is_up: bool) {
        self.is_up.send_replace(is_up);
    }
}

/// The host and port of a URL.
pub fn address(url: &str) -> &str {
    let place = url.split_once("://").map_or(url, |(_, rest)| rest);
    place.split('/').next().unwrap_or_default().rsplit('@').next().unwrap_or_default()
}

async fn accept(listener: TcpListener, server: watch::Receiver<String>, is_up: watch::Receiver<bool>) {
    while let Ok((mut client, _)) = listener.accept().await {
        let (server, mut is_up) = (server.borrow().clone(), is_up.clone());
        tokio::spawn(async move {
            if !*is_up.borrow_and_update() {
                return;
            }
            let Ok(mut server) = TcpStream::connect(server).await else { return };
            // Both connections end when the server is cut off.
            tokio::select! {
                _ = copy_bidirectional(&mut client, &mut server) => {}
                _ = is_up.wait_for(|is_up| !is_up) => {}
            }
        });
    }
}
