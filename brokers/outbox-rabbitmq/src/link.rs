//! A connection with one channel, for subscriptions.
//!
//! This module uses the frames and sockets of lapin, but not its consumer. lapin's consumer closes the connection if a
//! property or a header name isn't UTF-8, so one such message would block a queue permanently. It also buffers messages
//! without a byte limit.

use crate::{
    properties::{self, length_prefixed, number},
    servers::Servers,
    tls,
};
use amq_protocol::{
    auth::Credentials,
    frame::{AMQPFrame, ProtocolVersion, gen_frame},
    protocol::{AMQPClass as Class, basic, channel, connection, constants, parse_class},
    tcp::{AMQPUriTcpExt, OwnedTLSConfig},
    types::{AMQPValue, FieldTable, ShortString},
    uri::AMQPUri,
};
use futures_util::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, io::BufReader};
use outbox_core::consume::{BATCH_BYTES, Received, bytes_as_text};
use std::{convert::Infallible, fmt, io, sync::Arc, time::Duration};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    task::JoinSet,
    time::timeout,
};

/// The number of the only AMQP channel that a link opens.
const CHANNEL: u16 = 1;
/// The timeout for the server's response to a request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for closing the channel and the connection gracefully.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum total size of buffered messages. Reading from the socket pauses at this limit.
const MAX_BUFFER_BYTES: usize = 4 * BATCH_BYTES;
/// The largest frame size that is accepted. A larger size indicates that the peer doesn't speak AMQP 0-9-1.
const MAX_FRAME_BYTES: usize = 128 * 1024 * 1024;
/// The class id and method id that start the payload of a `basic.deliver` frame.
const DELIVER: [u8; 4] = [0, 60, 0, 60];

pub(crate) enum LinkError {
    /// The server rejected a request, with this reply code and text. The link can still be used.
    Refused(u16, String),
    Lost(String),
}

impl fmt::Display for LinkError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Refused(_, text) | Self::Lost(text)) = self;
        f.write_str(text)
    }
}

fn lost(reason: impl fmt::Display) -> LinkError {
    LinkError::Lost(reason.to_string())
}

enum Incoming {
    Method(Class),
    /// A delivered message, with its delivery tag and the permit for its bytes in the buffer.
    Message(u64, Box<Received>, OwnedSemaphorePermit),
    End(io::Error),
}

pub(crate) struct Link {
    outgoing: mpsc::UnboundedSender<AMQPFrame>,
    incoming: mpsc::UnboundedReceiver<Incoming>,
    /// The server's major version, if it names one.
    pub(crate) version: Option<u32>,
    /// The I/O task that owns the socket. Dropping the link aborts the task, which closes the socket.
    _task: JoinSet<()>,
}

impl Link {
    pub(crate) async fn connect(servers: &Servers) -> Result<Self, LinkError> {
        servers.connect(Self::open).await.map_err(LinkError::Lost)
    }

    async fn open(uri: AMQPUri, settings: OwnedTLSConfig) -> Result<Self, LinkError> {
        let runtime = lapin::runtime::default_runtime().map_err(lost)?;
        let socket = tls::open(uri.clone(), settings, |uri, settings| async move {
            uri.connect_with_config_async(settings.as_ref(), &runtime).await
        });
        let (reader, writer) = socket.await.map_err(lost)?.split();
        let (outgoing, frames) = mpsc::unbounded_channel();
        let (arrived, incoming) = mpsc::unbounded_channel();
        // Without heartbeats, a crashed machine would keep the lock of its queue.
        let heartbeat = uri.query.heartbeat.filter(|seconds| *seconds > 0).unwrap_or(60);
        let interval = Duration::from_secs(heartbeat.into());
        let mut task = JoinSet::new();
        task.spawn(async move {
            let reader = FrameReader {
                socket: BufReader::with_capacity(64 * 1024, reader),
                read_timeout: interval * 3,
            };
            let Err(error) = tokio::select! {
                ended = reader.forward(&arrived) => ended,
                ended = write(writer, frames, interval / 2) => ended,
            };
            drop(arrived.send(Incoming::End(error)));
        });
        let mut link = Self { outgoing, incoming, version: None, _task: task };
        link.log_in(uri, heartbeat).await?;
        link.open_channel().await?;
        Ok(link)
    }

    async fn log_in(&mut self, uri: AMQPUri, heartbeat: u16) -> Result<(), LinkError> {
        use connection::{AMQPMethod as Method, Open, SecureOk, StartOk, TuneOk};
        drop(self.outgoing.send(AMQPFrame::ProtocolHeader(ProtocolVersion::amqp_0_9_1())));
        let login = Credentials::from(uri.authority.userinfo);
        let mechanism = uri.query.auth_mechanism.unwrap_or_default();
        loop {
            let response = match self.response().await? {
                Class::Connection(Method::Start(start)) => {
                    self.version = major_version(&start.server_properties);
                    Method::StartOk(StartOk {
                        client_properties: client_properties(),
                        mechanism: mechanism.to_string().into(),
                        response: login.try_sasl_auth_string(mechanism).map_err(lost)?,
                        locale: "en_US".into(),
                    })
                }
                Class::Connection(Method::Secure(_)) => {
                    Method::SecureOk(SecureOk { response: login.rabbit_cr_demo_answer() })
                }
                Class::Connection(Method::Tune(tune)) => {
                    let tuned =
                        TuneOk { channel_max: tune.channel_max, frame_max: tune.frame_max, heartbeat };
                    self.send(Class::Connection(Method::TuneOk(tuned)));
                    Method::Open(Open { virtual_host: ShortString::try_new(&*uri.vhost).map_err(lost)? })
                }
                _ => return Ok(()),
            };
            self.send(Class::Connection(response));
        }
    }

    async fn open_channel(&mut self) -> Result<(), LinkError> {
        self.send(Class::Channel(channel::AMQPMethod::Open(channel::Open {})));
        self.response().await.map(drop)
    }

    /// Sends an AMQP method without waiting for a response. If the connection is lost, the next read reports it.
    pub(crate) fn send(&self, method: Class) {
        let channel = if matches!(method, Class::Connection(_)) { 0 } else { CHANNEL };
        drop(self.outgoing.send(AMQPFrame::Method(channel, method)));
    }

    /// Sends a request and returns its response. Must not be called once the link is consuming messages.
    pub(crate) async fn call(&mut self, request: Class) -> Result<Class, LinkError> {
        self.send(request);
        let response = self.response().await;
        if let Err(LinkError::Refused(..)) = response {
            self.send(Class::Channel(channel::AMQPMethod::CloseOk(channel::CloseOk {})));
            self.open_channel().await?;
        }
        response
    }

    async fn response(&mut self) -> Result<Class, LinkError> {
        match timeout(RESPONSE_TIMEOUT, self.next()).await.map_err(|_| lost("RabbitMQ doesn't answer"))?? {
            Incoming::Method(response) => Ok(response),
            _ => Err(lost("RabbitMQ has sent a message instead of an answer")),
        }
    }

    /// Waits for a message, and returns it with its delivery tag. Cancel safe.
    pub(crate) async fn message(&mut self) -> Result<(u64, Received), LinkError> {
        loop {
            if let Incoming::Message(tag, message, _permit) = self.next().await? {
                return Ok((tag, *message));
            }
        }
    }

    async fn next(&mut self) -> Result<Incoming, LinkError> {
        match self.incoming.recv().await.ok_or_else(|| lost("the connection to RabbitMQ was lost"))? {
            Incoming::Method(Class::Channel(channel::AMQPMethod::Close(close))) => {
                Err(LinkError::Refused(close.reply_code, close.reply_text.to_string()))
            }
            Incoming::Method(Class::Connection(connection::AMQPMethod::Close(close))) => {
                Err(lost(close.reply_text))
            }
            Incoming::Method(Class::Basic(basic::AMQPMethod::Cancel(_))) => {
                Err(lost("the server has ended the subscription"))
            }
            Incoming::End(error) => Err(lost(format!("the connection to RabbitMQ was lost: {error}"))),
            other => Ok(other),
        }
    }

    /// Closes the channel and then the connection. In this order, the server requeues unacknowledged messages before
    /// another instance of the service can take over the queue.
    pub(crate) async fn close(mut self) {
        let reply_code = constants::REPLY_SUCCESS;
        let requests = [
            Class::Channel(channel::AMQPMethod::Close(channel::Close { reply_code, ..Default::default() })),
            Class::Connection(connection::AMQPMethod::Close(connection::Close {
                reply_code,
                ..Default::default()
            })),
        ];
        let close = async {
            for request in requests {
                self.send(request);
                while let Ok(Incoming::Message(..)) = self.next().await {}
            }
        };
        drop(timeout(CLOSE_TIMEOUT, close).await);
    }
}

fn major_version(server: &FieldTable) -> Option<u32> {
    server.inner().get("version")?.as_long_string()?.to_string().split('.').next()?.parse().ok()
}

fn client_properties() -> FieldTable {
    let mut properties = FieldTable::default();
    let mut capabilities = FieldTable::default();
    for name in ["authentication_failure_close", "consumer_cancel_notify"] {
        capabilities.insert(name.into(), AMQPValue::Boolean(true));
    }
    properties.insert("capabilities".into(), AMQPValue::FieldTable(capabilities));
    properties.insert("connection_name".into(), AMQPValue::LongString("outbox".into()));
    properties
}

/// Writes queued frames to the socket, and a heartbeat whenever nothing was written for `heartbeat_interval`.
async fn write(
    mut socket: impl AsyncWrite + Unpin,
    mut frames: mpsc::UnboundedReceiver<AMQPFrame>,
    heartbeat_interval: Duration,
) -> io::Result<Infallible> {
    loop {
        let frame = timeout(heartbeat_interval, frames.recv()).await.unwrap_or(Some(AMQPFrame::Heartbeat));
        let frame = frame.ok_or(io::ErrorKind::ConnectionAborted)?;
        let bytes: Vec<u8> = gen_frame(&frame)(Vec::new().into()).map_err(io::Error::other)?.write;
        socket.write_all(&bytes).await?;
        socket.flush().await?;
    }
}

/// A reader for the frames that the server sends.
struct FrameReader<R> {
    socket: R,
    /// How long the server can stay silent before the connection counts as lost.
    read_timeout: Duration,
}

fn malformed() -> io::Error {
    io::Error::other("the answer isn't AMQP 0-9-1; check the port, and whether it needs amqps://")
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    async fn forward(mut self, arrived: &mpsc::UnboundedSender<Incoming>) -> io::Result<Infallible> {
        let buffer = Arc::new(Semaphore::new(MAX_BUFFER_BYTES));
        loop {
            let method = self.next(constants::FRAME_METHOD).await?;
            let incoming = match method.strip_prefix(&DELIVER) {
                Some(arguments) => self.message(arguments, buffer.clone()).await?,
                None => Incoming::Method(parse_class(&*method).map_err(|_| malformed())?.1),
            };
            arrived.send(incoming).map_err(|_| io::ErrorKind::ConnectionAborted)?;
        }
    }

    /// Reads the content that follows a `basic.deliver`.
    async fn message(&mut self, arguments: &[u8], buffer: Arc<Semaphore>) -> io::Result<Incoming> {
        let (tag, redelivered, exchange) = delivery(arguments).ok_or_else(malformed)?;
        let header = self.next(constants::FRAME_HEADER).await?;
        // Skip the class id and the weight at the start of the content header.
        let mut rest = header.get(4..).ok_or_else(malformed)?;
        let size = number(&mut rest, 8).and_then(|size| usize::try_from(size).ok()).ok_or_else(malformed)?;
        let needed = u32::try_from(size.saturating_add(header.len()).min(MAX_BUFFER_BYTES))
            .map_err(io::Error::other)?;
        let permit = buffer.acquire_many_owned(needed).await.map_err(io::Error::other)?;
        let mut body = Vec::with_capacity(size.min(MAX_BUFFER_BYTES));
        while body.len() < size {
            body.append(&mut self.next(constants::FRAME_BODY).await?);
        }
        let mut message = properties::read(&exchange, rest, body);
        message.redelivered = redelivered;
        Ok(Incoming::Message(tag, Box::new(message), permit))
    }

    /// Reads the next frame that isn't a heartbeat, and returns its payload. Fails unless the frame type is `expected`.
    async fn next(&mut self, expected: u8) -> io::Result<Vec<u8>> {
        loop {
            let mut head = [0; 7];
            timeout(self.read_timeout, self.socket.read_exact(&mut head)).await??;
            let [kind, _, _, size @ ..] = head;
            let size = u32::from_be_bytes(size) as usize;
            if ![expected, constants::FRAME_HEARTBEAT].contains(&kind) || size > MAX_FRAME_BYTES {
                return Err(malformed());
            }
            let mut payload = vec![0; size + 1];
            timeout(self.read_timeout, self.socket.read_exact(&mut payload)).await??;
            payload.pop().filter(|end| *end == constants::FRAME_END).ok_or_else(malformed)?;
            if kind == expected {
                return Ok(payload);
            }
        }
    }
}

/// Parses the delivery tag, the flag `redelivered` and the exchange from the arguments of `basic.deliver`. The routing key that
/// follows isn't parsed, because it can contain arbitrary bytes.
fn delivery(mut arguments: &[u8]) -> Option<(u64, bool, String)> {
    let rest = &mut arguments;
    let _consumer = length_prefixed(rest, 1)?;
    let tag = number(rest, 8)?;
    let redelivered = number(rest, 1)? != 0;
    Some((tag, redelivered, bytes_as_text(length_prefixed(rest, 1)?)))
}
