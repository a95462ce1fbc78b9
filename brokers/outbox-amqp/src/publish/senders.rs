//! The connection of a publisher, and its links to the destinations that were used last.

use super::{
    cached::Cached,
    destinations::Destinations,
    link::{Deadline, Link},
    write::Request,
};
use crate::{
    broker::Broker,
    connection::{Connection, Purpose},
    fault::{BUSY_WAIT, Fault, Kind, Result},
};
use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError},
};
use tokio::time::{Instant, sleep, timeout_at};

/// RabbitMQ allows 64 sessions on a connection by default, and checks need some too.
const MAX_LINKS: usize = 48;

pub(crate) struct Senders {
    pub(crate) broker: Broker,
    pub(crate) destinations: Destinations,
    connection: Cached<Connection>,
    links: Mutex<HashMap<String, Used>>,
}

struct Used {
    link: Arc<Cached<Link>>,
    at: Instant,
}

impl Senders {
    pub(crate) fn new(broker: Broker, destinations: Destinations) -> Self {
        Self { broker, destinations, connection: Cached::default(), links: Mutex::default() }
    }

    pub(super) async fn connection(&self) -> Result<Arc<Connection>> {
        self.connection.get(Connection::is_open, Connection::open(&self.broker, Purpose::Publish)).await
    }

    /// Sends again if the broker is busy, has ended an idle link, or wants a new token.
    pub(super) async fn send(&self, destination: &str, request: &Request, deadline: Deadline) -> Result<()> {
        let mut has_new_link = false;
        loop {
            let Err(fault) = self.send_once(destination, request, deadline).await else { return Ok(()) };
            match fault.kind {
                Kind::Busy if Instant::now() + BUSY_WAIT < deadline.to_send => sleep(BUSY_WAIT).await,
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
            // Most messages find a link, and needn't carry this large future.
            Box::pin(async {
                Link::attach(self.connection().await?, node, self.destinations.max_message_bytes).await
            })
            .await
        };
        let link = timeout_at(deadline.to_send, self.cached_link(destination).get(Link::works, attach)).await;
        link.map_err(|_| Fault::other("it doesn't answer"))??.send(request, deadline).await
    }

    fn cached_link(&self, destination: &str) -> Arc<Cached<Link>> {
        let (mut links, now) = (self.links.lock().unwrap_or_else(PoisonError::into_inner), Instant::now());
        if let Some(used) = links.get_mut(destination) {
            used.at = now;
            return used.link.clone();
        }
        if links.len() >= MAX_LINKS
            && let Some(oldest) = links.iter().min_by_key(|(_, used)| used.at).map(|(name, _)| name.clone())
        {
            // Its link ends when its last message has an answer.
            links.remove(&oldest);
        }
        links.entry(destination.to_owned()).or_insert(Used { link: Arc::default(), at: now }).link.clone()
    }
}
