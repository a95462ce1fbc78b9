//! A publisher's connection, and an LRU cache of its links to destinations.

use super::{
    destinations::Destinations,
    link::{Deadline, Link},
    write::Request,
};
use crate::{
    broker::Broker,
    connection::{Connection, Purpose},
    fault::{BUSY_BACKOFF, Fault, Kind, Result},
};
use outbox_core::spi::Cached;
use parking_lot::Mutex;
use std::{collections::HashMap, sync::Arc};
use tokio::time::{Instant, sleep, timeout_at};

/// The maximum number of cached links. Each link needs a session; RabbitMQ allows 64 per connection by default, and
/// destination checks need some too.
const MAX_LINKS: usize = 48;

pub(crate) struct Senders {
    pub(crate) broker: Broker,
    pub(crate) destinations: Destinations,
    connection: Cached<Connection, Fault>,
    links: Mutex<HashMap<String, LinkEntry>>,
}

struct LinkEntry {
    link: Arc<Cached<Link, Fault>>,
    last_used: Instant,
}

impl Senders {
    pub(crate) fn new(broker: Broker, destinations: Destinations) -> Self {
        Self { broker, destinations, connection: Cached::default(), links: Mutex::default() }
    }

    pub(super) async fn connection(&self) -> Result<Arc<Connection>> {
        self.connection.get(Connection::is_open, Connection::open(&self.broker, Purpose::Publish)).await
    }

    /// Sends a request and waits for its confirmation. Retries if the broker is busy, has ended an idle link, or
    /// requires a new token.
    pub(super) async fn send(&self, destination: &str, request: &Request, deadline: Deadline) -> Result<()> {
        let mut has_new_link = false;
        loop {
            let Err(fault) = self.send_once(destination, request, deadline).await else { return Ok(()) };
            match fault.kind {
                Kind::Busy if Instant::now() + BUSY_BACKOFF < deadline.to_send => sleep(BUSY_BACKOFF).await,
                Kind::Ended | Kind::Denied if !has_new_link && Instant::now() < deadline.to_send => {
                    has_new_link = true;
                }
                kind => {
                    return Err(Fault::new(kind, format!("{} (destination {destination:?})", fault.text)));
                }
            }
        }
    }

    async fn send_once(&self, destination: &str, request: &Request, deadline: Deadline) -> Result<()> {
        let attach = async {
            let node = self.destinations.node(&self.broker, destination);
            // Boxed, because this future is large and most messages reuse a cached link.
            Box::pin(async {
                Link::attach(self.connection().await?, node, self.destinations.max_message_bytes).await
            })
            .await
        };
        let link =
            timeout_at(deadline.to_send, self.cached_link(destination).get(Link::is_usable, attach)).await;
        link.map_err(|_| Fault::other("it doesn't answer"))??.send(request, deadline).await
    }

    fn cached_link(&self, destination: &str) -> Arc<Cached<Link, Fault>> {
        let mut links = self.links.lock();
        let now = Instant::now();
        if let Some(entry) = links.get_mut(destination) {
            entry.last_used = now;
            return entry.link.clone();
        }
        if links.len() >= MAX_LINKS
            && let Some(oldest) =
                links.iter().min_by_key(|(_, entry)| entry.last_used).map(|(name, _)| name.clone())
        {
            // The evicted link stays attached until its last in-flight message has an outcome.
            links.remove(&oldest);
        }
        links
            .entry(destination.to_owned())
            .or_insert(LinkEntry { link: Arc::default(), last_used: now })
            .link
            .clone()
    }
}
