//! The connection of a publisher, and its channels.

use crate::{returns::Returns, servers::Servers, tls};
use lapin::{
    Channel, ConnectionProperties, ErrorKind,
    options::ConfirmSelectOptions,
    protocol::{AMQPErrorKind, AMQPSoftError},
    runtime::default_runtime,
    tcp::{AMQPUriTcpExt, OwnedTLSConfig},
    uri::AMQPUri,
};
use outbox_core::{publish::PublishError, spi::Cached};
use std::{collections::HashMap, fmt, io, sync::Arc, time::Duration};
use tokio::{sync::Mutex, time::timeout};

/// A channel with publisher confirms.
pub(crate) struct Route {
    pub(crate) channel: Channel,
    pub(crate) returns: Returns,
}

/// A publisher's lazily opened connection, with its channels.
pub(crate) struct Connection {
    pub(crate) servers: Servers,
    open: Cached<Open, String>,
}

struct Open {
    connection: lapin::Connection,
    /// The open channels, one per exchange and routing key. Routes don't share a channel, because a missing exchange
    /// closes it for all messages, and a slow queue delays all later confirmations on it.
    channels: Mutex<HashMap<String, Arc<Route>>>,
}

impl Open {
    /// Fails while the server blocks the connection. Messages would wait in its socket, and could arrive after their
    /// retries.
    fn check_unblocked(&self) -> Result<(), PublishError> {
        if self.connection.status().blocked() {
            let text = "RabbitMQ accepts no messages, because its memory or disk is nearly full";
            return Err(PublishError::unavailable(text));
        }
        Ok(())
    }

    async fn new_channel(&self) -> Result<Channel, PublishError> {
        self.check_unblocked()?;
        self.connection.create_channel().await.map_err(PublishError::unavailable)
    }
}

impl Connection {
    pub(crate) fn new(servers: Servers) -> Self {
        Self { servers, open: Cached::default() }
    }

    /// Returns the channel for an exchange and a routing key, opening one if necessary.
    pub(crate) async fn route(&self, exchange: &str, routing_key: &str) -> Result<Arc<Route>, PublishError> {
        let name = format!("{exchange} {routing_key}");
        let open = self.open().await?;
        let mut channels = open.channels.lock().await;
        open.check_unblocked()?;
        let is_usable = |route: &&Arc<Route>| route.channel.status().connected() && !route.returns.is_spent();
        if let Some(route) = channels.get(&name).filter(is_usable) {
            return Ok(route.clone());
        }
        let channel = open.new_channel().await?;
        channel.confirm_select(ConfirmSelectOptions::default()).await.map_err(PublishError::unavailable)?;
        // The server limits the channels per connection. Evicted channels stay open until their last message is
        // confirmed.
        if channels.len() >= usize::from(open.connection.configuration().channel_max() / 2) {
            channels.clear();
        }
        let route = Arc::new(Route { channel, returns: Returns::default() });
        channels.insert(name, route.clone());
        Ok(route)
    }

    /// Opens a separate channel, for a request whose failure would close the channel.
    pub(crate) async fn new_channel(&self) -> Result<Channel, PublishError> {
        self.open().await?.new_channel().await
    }

    async fn open(&self) -> Result<Arc<Open>, PublishError> {
        let open = async {
            Ok(Open { connection: self.servers.connect(connect).await?, channels: Mutex::default() })
        };
        self.open
            .get(|open| open.connection.status().connected(), open)
            .await
            .map_err(PublishError::unavailable)
    }
}

async fn connect(uri: AMQPUri, settings: OwnedTLSConfig) -> lapin::Result<lapin::Connection> {
    let open = async move |uri: AMQPUri, runtime| {
        let limit = uri.query.connection_timeout().unwrap_or(Duration::MAX);
        let socket = tls::open(uri, settings.clone(), |uri, settings| async move {
            uri.connect_with_config_async(settings.as_ref(), &runtime).await
        });
        Ok(timeout(limit, socket).await.map_err(io::Error::from)??)
    };
    let properties = ConnectionProperties::default().with_connection_name("outbox".into());
    lapin::Connection::connector(uri, default_runtime()?, open, properties).await
}

/// Omits passwords.
impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("servers", &self.servers).finish_non_exhaustive()
    }
}

pub(crate) fn soft_error(error: &lapin::Error) -> Option<&AMQPSoftError> {
    match error.kind() {
        ErrorKind::ProtocolError(error) => match error.kind() {
            AMQPErrorKind::Soft(kind) => Some(kind),
            AMQPErrorKind::Hard(_) => None,
        },
        _ => None,
    }
}

/// Returns the server's message size limit if `error` reports that a message exceeded it. Only the error text
/// identifies this case: `message size 20000000 is larger than configured max size 16777216`.
pub(crate) fn exceeded_size_limit(error: &lapin::Error) -> Option<usize> {
    soft_error(error).filter(|kind| **kind == AMQPSoftError::PRECONDITIONFAILED)?;
    let text = error.to_string();
    let (_, limit) = text.rsplit_once("max size ")?;
    limit.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}
