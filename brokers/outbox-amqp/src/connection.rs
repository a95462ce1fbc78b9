//! A connection to a broker, and its links.
//!
//! Each link has its own AMQP session, because RabbitMQ responds to some link errors by ending the whole session.

use crate::{
    broker::{Address, Broker, Node, Product},
    fault::{Fault, Kind, Result},
    service_bus::{Renewal, Tokens},
    wire::{Traffic, WRAP_BYTES, wrap},
};
use fe2o3_amqp::{
    Receiver, Sender, Session,
    connection::ConnectionHandle,
    link::CreditMode,
    session::SessionHandle,
    types::{
        definitions::{Fields, ReceiverSettleMode, SenderSettleMode},
        messaging::Source,
    },
};
use outbox_core::{
    MessageId,
    spi::{connect_to_any, tls_config},
};
use std::{
    error::Error,
    fmt::Debug,
    net::Shutdown,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpStream, lookup_host},
    sync::Mutex,
    time::timeout,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

/// The timeout for a response from the broker. It is shorter than the timeout of a relay's destination check, which
/// would otherwise cancel the wait.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);

/// The AMQP idle timeout. The connection closes if the broker sends nothing for this long, not even a heartbeat.
const IDLE_TIMEOUT_MILLIS: u32 = 50_000;

/// The maximum size of an incoming frame. The broker splits larger messages into several frames.
const MAX_FRAME_BYTES: u32 = 32 * 1024;

/// The number of frames that the session of a receiving link can buffer.
const SESSION_BUFFER_FRAMES: usize = 32;

pub(crate) struct Connection {
    product: Product,
    handle: Mutex<ConnectionHandle<()>>,
    /// A duplicate handle of the client's socket, with which [`abort`](Self::abort) shuts the socket down.
    socket: std::net::TcpStream,
    is_aborted: AtomicBool,
    tokens: Option<Arc<Tokens>>,
    pub(crate) traffic: Arc<Traffic>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Publish,
    Receive,
}

trait Stream: AsyncRead + AsyncWrite + Debug + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Debug + Send + Unpin> Stream for S {}

/// A link with its session. Dropping it ends both.
pub(crate) struct Attached<L> {
    pub(crate) link: L,
    _session: SessionHandle<()>,
}

impl Connection {
    /// Connects to the first of the broker's addresses that accepts the connection.
    pub(crate) async fn open(broker: &Broker, purpose: Purpose) -> Result<Self> {
        let mut errors = Vec::new();
        let mut kind = Kind::Other;
        let addresses = broker.addresses.iter().enumerate().cycle();
        for (index, address) in addresses.skip(broker.preferred.load(Relaxed)).take(broker.addresses.len()) {
            let fault =
                match timeout(RESPONSE_TIMEOUT, Box::pin(Self::open_at(broker, address, purpose))).await {
                    Ok(Ok(connection)) => return Ok(connection),
                    Ok(Err(fault)) => fault,
                    Err(_) => Fault::other("it doesn't answer"),
                };
            broker.preferred.store(index + 1, Relaxed);
            errors.push(format!("{}: {}", address.display_name, fault.text));
            if matches!(fault.kind, Kind::Denied | Kind::Busy) {
                kind = fault.kind;
            }
        }
        Err(Fault::new(kind, format!("can't connect to {} at {}", broker.product, errors.join("; at "))))
    }

    async fn open_at(broker: &Broker, address: &Address, purpose: Purpose) -> Result<Self> {
        if broker.authorities.is_some() && !address.is_encrypted {
            return Err(Fault::other(
                "`trust` was called, but the address isn't encrypted; begin it with amqps://",
            ));
        }
        let (stream, socket) = connect_socket(address).await.map_err(Fault::other)?;
        let mut stream: Box<dyn Stream> = if address.is_encrypted {
            let stream = encrypt(stream, &address.host, broker.authorities.as_deref()).await;
            Box::new(stream.map_err(|error| Fault::other(format!("TLS has failed: {error}")))?)
        } else {
            Box::new(stream)
        };
        let traffic = Arc::new(Traffic::default());
        // A publisher receives messages too: Service Bus replies to each token with a message.
        if purpose == Purpose::Receive || broker.credential.is_some() {
            stream = Box::new(wrap(stream, MAX_FRAME_BYTES, traffic.clone()));
        }
        let client = fe2o3_amqp::Connection::builder()
            .container_id(format!("outbox-{}", MessageId::new()))
            .hostname(&*address.virtual_host)
            .sasl_profile(address.login.clone())
            .max_frame_size(MAX_FRAME_BYTES + WRAP_BYTES)
            .idle_time_out(IDLE_TIMEOUT_MILLIS);
        let mut handle = client.open_with_stream(stream).await?;
        let tokens = match &broker.credential {
            Some(credential) => {
                Some(Arc::new(Tokens::attach(&mut handle, &address.host, credential.clone()).await?))
            }
            None => None,
        };
        Ok(Self {
            product: broker.product,
            handle: Mutex::new(handle),
            socket,
            is_aborted: AtomicBool::new(false),
            tokens,
            traffic,
        })
    }

    pub(crate) fn is_open(&self) -> bool {
        let has_closed = self.handle.try_lock().is_ok_and(|handle| handle.is_closed());
        !has_closed
            && !self.is_aborted.load(Relaxed)
            && self.tokens.as_ref().is_none_or(|tokens| tokens.is_usable())
    }

    /// Shuts the socket down immediately, discarding data that the client hasn't written yet. A graceful close would
    /// send that data first.
    pub(crate) fn abort(&self) {
        self.is_aborted.store(true, Relaxed);
        drop(self.socket.shutdown(Shutdown::Both));
    }

    /// Closes the connection gracefully: sends buffered data, and waits until the broker confirms the close.
    pub(crate) async fn close(&self) {
        drop(timeout(RESPONSE_TIMEOUT, async { self.handle.lock().await.close().await }).await);
    }

    /// Waits for the broker's response to `request`. A timeout aborts the connection, which is unusable after it.
    pub(crate) async fn await_response<T, E: Into<Fault>>(
        &self,
        limit: Duration,
        request: impl Future<Output = std::result::Result<T, E>>,
    ) -> Result<T> {
        let Some(response) = self.traffic.timeout(limit, request).await else {
            self.abort();
            return Err(Fault::other(format!("{} doesn't answer", self.product)));
        };
        response.map_err(Into::into)
    }

    /// Authorizes links to `node` until the returned guard is dropped. Returns `None` for brokers other than Service
    /// Bus, which need no token.
    pub(crate) async fn authorize(&self, node: &Node) -> Result<Option<Renewal>> {
        let Some(tokens) = &self.tokens else { return Ok(None) };
        tokens.authorize(&node.name).await.map(Some)
    }

    /// Attaches a sending link to `node`. `max_bytes` limits the message size; 0 leaves the limit to the broker.
    pub(crate) async fn sender(&self, node: &Node, max_bytes: u64) -> Result<Attached<Sender>> {
        let mut session = self.begin(Session::builder()).await?;
        let link = Sender::builder()
            .name(MessageId::new().to_string())
            .target(node.target())
            .sender_settle_mode(SenderSettleMode::Unsettled)
            .max_message_size(max_bytes);
        Ok(Attached {
            link: self.await_response(RESPONSE_TIMEOUT, Box::pin(link.attach(&mut session))).await?,
            _session: session,
        })
    }

    /// Attaches a receiving link without credit. Reading from the connection pauses while the link has `frames` frames
    /// buffered. `wait` extends the timeout for the broker's response.
    pub(crate) async fn receiver(
        &self,
        source: Source,
        properties: Option<Fields>,
        frames: usize,
        wait: Duration,
    ) -> Result<Attached<Receiver>> {
        let mut session = self.begin(Session::builder().buffer_size(SESSION_BUFFER_FRAMES)).await?;
        let mut link = Receiver::builder()
            .name(MessageId::new().to_string())
            .source(source)
            .sender_settle_mode(SenderSettleMode::Unsettled)
            .credit_mode(CreditMode::Manual)
            .auto_accept(false)
            // If no session has messages, Service Bus can respond without our filter before it sends the actual error.
            .verify_incoming_source(false);
        link.properties = properties;
        link.buffer_size = frames;
        if self.product == Product::ServiceBus {
            // This is how Microsoft's clients request peek-lock mode.
            link = link.receiver_settle_mode(ReceiverSettleMode::Second);
        }
        Ok(Attached {
            link: self.await_response(RESPONSE_TIMEOUT + wait, Box::pin(link.attach(&mut session))).await?,
            _session: session,
        })
    }

    /// Checks that a receiving link to `node` can be attached, without consuming a message.
    pub(crate) async fn probe(&self, node: &Node) -> Result<()> {
        let attached = self.receiver(node.source(), None, SESSION_BUFFER_FRAMES, Duration::ZERO).await?;
        // A broker can accept a link, and then immediately detach it with an error.
        self.await_response(RESPONSE_TIMEOUT, attached.link.close()).await
    }

    pub(crate) async fn begin(&self, session: fe2o3_amqp::session::Builder) -> Result<SessionHandle<()>> {
        let begin = async {
            let mut handle = self.handle.lock().await;
            let session = Box::pin(session.begin(&mut handle)).await;
            session.map_err(|error| if handle.is_closed() { Fault::ended() } else { Fault::other(error) })
        };
        self.await_response(RESPONSE_TIMEOUT, begin).await
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.abort();
    }
}

async fn connect_socket(address: &Address) -> std::io::Result<(TcpStream, std::net::TcpStream)> {
    let resolved = lookup_host((&*address.host, address.port)).await?.collect();
    let socket = connect_to_any(resolved, TcpStream::connect).await?.into_std()?;
    socket.set_nodelay(true)?;
    Ok((TcpStream::from_std(socket.try_clone()?)?, socket))
}

async fn encrypt(
    socket: TcpStream,
    host: &str,
    authorities: Option<&str>,
) -> std::result::Result<TlsStream<TcpStream>, Box<dyn Error + Send + Sync>> {
    let connector = TlsConnector::from(Arc::new(tls_config(authorities, None)?));
    Ok(connector.connect(host.to_owned().try_into()?, socket).await?)
}
