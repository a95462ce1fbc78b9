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
use outbox_core::publish::PublishError;
use std::{collections::HashMap, fmt, io, sync::Arc, time::Duration};
use tokio::{
    sync::{Mutex, MutexGuard},
    time::{Instant, timeout},
};

/// A channel with publisher confirms.
pub(crate) struct Route {
    pub(crate) channel: Channel,
    pub(crate) returns: Returns,
}

/// A connection that is opened when it is needed.
pub(crate) struct Connection {
    pub(crate) servers: Servers,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    connection: Option<lapin::Connection>,
    /// A channel for each exchange and routing key. A missing exchange closes the channel for all its messages. And a
    /// message waits for the confirmations before it, so a slow queue would delay other routes.
    channels: HashMap<String, Arc<Route>>,
    /// The last failure to connect. Calls that have waited for this attempt share it.
    failure: Option<(Instant, String)>,
}

impl State {
    fn connection(&self) -> &lapin::Connection {
        self.connection.as_ref().expect("it is open")
    }
}

impl Connection {
    pub(crate) fn new(servers: Servers) -> Self {
        Self { servers, state: Mutex::default() }
    }

    /// The channel for an exchange and a routing key.
    pub(crate) async fn route(&self, exchange: &str, routing_key: &str) -> Result<Arc<Route>, PublishError> {
        let name = format!("{exchange} {routing_key}");
        let mut state = self.open().await?;
        let is_usable = |route: &&Arc<Route>| route.channel.status().connected() && !route.returns.is_spent();
        if let Some(route) = state.channels.get(&name).filter(is_usable) {
            return Ok(route.clone());
        }
        let channel = new_channel(&state).await?;
        channel.confirm_select(ConfirmSelectOptions::default()).await.map_err(PublishError::unavailable)?;
        // The server limits the channels of a connection. Those in use stay open until their last message is confirmed.
        if state.channels.len() >= usize::from(state.connection().configuration().channel_max() / 2) {
            state.channels.clear();
        }
        let route = Arc::new(Route { channel, returns: Returns::default() });
        state.channels.insert(name, route.clone());
        Ok(route)
    }

    /// A channel for a question whose answer can close it.
    pub(crate) async fn new_channel(&self) -> Result<Channel, PublishError> {
        new_channel(&*self.open().await?).await
    }

    /// Connects unless there is a connection.
    async fn open(&self) -> Result<MutexGuard<'_, State>, PublishError> {
        let asked = Instant::now();
        let mut state = self.state.lock().await;
        match state.connection.as_ref().map(lapin::Connection::status) {
            // Messages that are sent now would wait in the socket, and arrive after their repetitions.
            Some(status) if status.connected() && status.blocked() => Err(PublishError::unavailable(
                "RabbitMQ accepts no messages, because its memory or disk is nearly full",
            )),
            Some(status) if status.connected() => Ok(state),
            _ => {
                if let Some((_, failure)) = state.failure.as_ref().filter(|(at, _)| *at >= asked) {
                    return Err(PublishError::unavailable(failure.clone()));
                }
                match self.servers.connect(connect).await {
                    Ok(connection) => *state = State { connection: Some(connection), ..State::default() },
                    Err(failure) => {
                        state.failure = Some((Instant::now(), failure.clone()));
                        return Err(PublishError::unavailable(failure));
                    }
                }
                Ok(state)
            }
        }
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

async fn new_channel(state: &State) -> Result<Channel, PublishError> {
    state.connection().create_channel().await.map_err(PublishError::unavailable)
}

/// Shows no password.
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

/// The server's limit, if it closed the channel because a message is larger. The answer has no other sign of it than its
/// text: `message size 20000000 is larger than configured max size 16777216`.
pub(crate) fn too_large_for(error: &lapin::Error) -> Option<usize> {
    soft_error(error).filter(|kind| **kind == AMQPSoftError::PRECONDITIONFAILED)?;
    let text = error.to_string();
    let (_, limit) = text.rsplit_once("max size ")?;
    limit.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}
