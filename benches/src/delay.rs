//! The network between a program and its database: delays each request, and counts them.
//!
//! It uses threads, because Tokio's timers are too coarse for a millisecond.

use crate::proxy::address;
use std::{
    io::{Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::SeqCst},
    },
    thread,
    time::Duration,
};

/// A proxy in front of a server. A request is all that a client sends until it gets an answer.
#[derive(Debug)]
pub struct Delay {
    server: String,
    own: String,
    requests: Arc<AtomicU32>,
}

impl Delay {
    /// Starts a proxy for the server of a URL.
    pub fn start(url: &str, round_trip: Duration) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let own = listener.local_addr().expect("an address").to_string();
        let (server, requests) = (address(url).to_owned(), Arc::<AtomicU32>::default());
        let delay = Self { server: server.clone(), own, requests: requests.clone() };
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                connect(client, TcpStream::connect(&server).expect("a server"), round_trip, requests.clone());
            }
        });
        delay
    }

    /// The same URL through the proxy.
    pub fn url(&self, url: &str) -> String {
        url.replacen(&self.server, &self.own, 1)
    }

    /// The requests since the last call.
    pub fn take_requests(&self) -> u32 {
        self.requests.swap(0, SeqCst)
    }
}

fn connect(client: TcpStream, server: TcpStream, round_trip: Duration, requests: Arc<AtomicU32>) {
    let is_answered = Arc::new(AtomicBool::new(true));
    let answered = is_answered.clone();
    let copy = |stream: &TcpStream| stream.try_clone().expect("a socket");
    forward(copy(&server), copy(&client), move || answered.store(true, SeqCst));
    forward(client, server, move || {
        if is_answered.swap(false, SeqCst) {
            requests.fetch_add(1, SeqCst);
            thread::sleep(round_trip);
        }
    });
}

fn forward(mut from: TcpStream, mut to: TcpStream, before_each: impl Fn() + Send + 'static) {
    to.set_nodelay(true).expect("a socket");
    thread::spawn(move || {
        let mut buffer = vec![0; 256 * 1024];
        while let Ok(bytes @ 1..) = from.read(&mut buffer) {
            before_each();
            if to.write_all(&buffer[..bytes]).is_err() {
                break;
            }
        }
        drop(to.shutdown(Shutdown::Both));
    });
}
