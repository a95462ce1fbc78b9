//! Receives the messages of a queue.
//!
//! Two concurrent consumers could store the messages of a key out of order. RabbitMQ prevents that only for queues with
//! certain arguments, so the receiving instance holds a lock: an exclusive queue, which no other connection can
//! declare.

use crate::{
    link::{Link, LinkError},
    queues::{self, ACCESS_REFUSED, NOT_FOUND, PRECONDITION_FAILED, RESOURCE_LOCKED},
    servers::Servers,
    short_string,
};
use amq_protocol::{
    protocol::{
        AMQPClass as Class,
        basic::{AMQPMethod as Method, Ack, Consume, Qos},
        queue::Declare,
    },
    types::{AMQPValue, ShortString},
};
use futures_util::FutureExt;
use outbox_core::{
    SetupRisk,
    consume::{AcceptedRisks, BATCH_BYTES, Positions, Received, Source, SourceError},
    spi::rabbitmq_queue_risks,
};
use std::fmt;
use tokio::task::coop::unconstrained;

/// The default prefetch count: how many unacknowledged messages the server may send.
const DEFAULT_PREFETCH: u16 = 1_000;

/// The number of `connect` calls per attempt to become the queue's only receiver, while the queue has another consumer.
/// Attempts are limited because the server logs each failed attempt.
const CONNECTS_PER_LOCK_ATTEMPT: u32 = 12;

/// A subscription to a queue; see [`RabbitMq::subscribe`](crate::RabbitMq::subscribe).
pub struct Subscription {
    servers: Servers,
    queue: String,
    prefetch: u16,
    /// The exchange to which the queue is bound, if this consumer creates it.
    exchange: Option<String>,
    accepted: AcceptedRisks,
    /// The queue's settings as last discovered. Discovery redeclares the queue until the settings match, and starts
    /// from these settings on the next connection.
    settings: Option<Declare>,
    /// The number of `connect` calls that found another instance receiving from the queue, counting from the last
    /// attempt to take over.
    standbys: u32,
    /// A second connection for declarations and queue statistics, whose responses would otherwise wait behind
    /// deliveries. Neither connection publishes, so the server doesn't block them when its memory or disk is full.
    control_link: Option<Link>,
    open: Option<Open>,
}

struct Open {
    /// The connection that consumes the messages, and holds the lock that keeps other instances from receiving.
    link: Link,
    /// The delivery tag of the last received message, until it is acknowledged.
    last: Option<u64>,
    /// An error that occurred after part of a batch had arrived. The next `receive` call returns it.
    failure: Option<LinkError>,
}

impl From<LinkError> for SourceError {
    fn from(error: LinkError) -> Self {
        match error {
            // Check the text, because a queue whose node is down produces the same code.
            LinkError::Refused(NOT_FOUND, text) if text.contains("no queue") => Self::rejected(format!(
                "the queue doesn't exist; create it and bind it to an exchange, or call `.declare(exchange)` ({text})"
            )),
            LinkError::Refused(ACCESS_REFUSED | RESOURCE_LOCKED | PRECONDITION_FAILED, text) => {
                Self::rejected(text)
            }
            error => Self::unavailable(error.to_string()),
        }
    }
}

impl Subscription {
    pub(crate) fn new(servers: Servers, queue: &str) -> Self {
        Self {
            servers,
            queue: queue.to_owned(),
            prefetch: DEFAULT_PREFETCH,
            exchange: None,
            accepted: AcceptedRisks::default(),
            settings: None,
            standbys: 0,
            control_link: None,
            open: None,
        }
    }

    /// Creates a missing queue when the consumer starts, and the exchange too. From then on, the queue gets all events of
    /// the exchange. In production, create it yourself, with your own limits and permissions.
    #[must_use]
    pub fn declare(mut self, exchange: &str) -> Self {
        self.exchange = Some(exchange.to_owned());
        self
    }

    /// Sets how many unacknowledged messages the server may send to the consumer; at least 1, default 1,000. The client
    /// buffers at most 32 MiB of messages.
    #[must_use]
    pub fn prefetch(mut self, messages: u16) -> Self {
        self.prefetch = messages.max(1);
        self
    }

    fn open(&mut self) -> Result<&mut Open, SourceError> {
        self.open.as_mut().ok_or_else(|| SourceError::unavailable("not connected"))
    }

    /// Returns the queue's message count and consumer count. If `exchange` is given, first declares it and the queue,
    /// and binds them.
    async fn queue_counts(&mut self, exchange: Option<String>) -> Result<(u32, u32), SourceError> {
        let queue = short_string("queue", &self.queue)?;
        // The link is put back only on success, so that a late response can't be mistaken for that of the next request.
        let mut link = match self.control_link.take() {
            Some(link) => link,
            None => Link::connect(&self.servers).await?,
        };
        if let Some(exchange) = exchange {
            queues::create(&mut link, short_string("exchange", &exchange)?, &queue).await?;
        }
        let state = queues::state(&mut link, &queue).await?;
        self.control_link = Some(link);
        Ok((state.message_count, state.consumer_count))
    }

    /// Locks out other instances by declaring the exclusive queue `{queue}.receiver`, and starts consuming. Fails if
    /// the subscribed queue can lose messages, unless each of its risks is accepted.
    async fn start(&mut self, link: &mut Link) -> Result<(), SourceError> {
        let queue = short_string("queue", &self.queue)?;
        // A new instance must fail its start while the old one is still receiving. One on standby has passed that check, and
        // repeats it only when it takes over, because a check can write to our log and to the server's.
        let is_on_standby = self.standbys > 0;
        if !is_on_standby {
            self.refuse_loss(link, &queue).await?;
        }
        let lock = short_string("queue", &format!("{}.receiver", self.queue))?;
        match queues::declare(link, Declare { queue: lock, exclusive: true, ..Declare::default() }).await {
            Err(LinkError::Refused(RESOURCE_LOCKED, _)) => return Err(SourceError::Standby),
            locked => locked?,
        };
        if is_on_standby {
            self.refuse_loss(link, &queue).await?;
        }
        Ok(consume(link, self.prefetch, Consume { queue, ..Consume::default() }).await?)
    }

    async fn refuse_loss(&mut self, link: &mut Link, queue: &ShortString) -> Result<(), SourceError> {
        let risks = self.risks(link, queue).await?;
        self.accepted.judge(risks.iter()).map_err(SourceError::rejected)
    }

    async fn risks(&mut self, link: &mut Link, queue: &ShortString) -> Result<Vec<SetupRisk>, LinkError> {
        let is_version_3 = link.version.is_some_and(|major| major < 4);
        let guess = self.settings.take().unwrap_or_else(|| queues::recommended(queue));
        self.settings = queues::settings(link, guess).await?;
        if let Some(settings) = &self.settings {
            return Ok(rabbitmq_queue_risks(&self.queue, &queues::as_text(settings), is_version_3));
        }
        let problem = "the queue's settings can't be read, and could lose messages";
        let fix = "give the login the permission to configure the queue, shorten a very long name, or check its arguments and \
                   policies yourself";
        let unchecked = SetupRisk::new("queue-unchecked", &self.queue, problem, fix);
        // Only since RabbitMQ 4 does a queue with default settings lose messages.
        if is_version_3 && !self.accepted.contains(&unchecked) {
            tracing::warn!(code = unchecked.code(), "{unchecked}");
        }
        let mut risks = Vec::from_iter((!is_version_3).then_some(unchecked));
        let stream = [("x-queue-type".to_owned(), "stream".to_owned())].into();
        let of_stream = rabbitmq_queue_risks(&self.queue, &stream, is_version_3);
        // Only a stream accepts this argument. It then delivers on this link, so the request is made only if a stream is refused.
        if self.accepted.judge(of_stream.iter()).is_err() {
            let mut request = Consume { queue: queue.clone(), ..Consume::default() };
            request.arguments.insert("x-stream-offset".into(), AMQPValue::LongString("next".into()));
            match consume(link, 1, request).await {
                Ok(()) => risks.extend(of_stream),
                Err(LinkError::Refused(PRECONDITION_FAILED, _)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(risks)
    }
}

async fn consume(link: &mut Link, prefetch_count: u16, request: Consume) -> Result<(), LinkError> {
    link.call(Class::Basic(Method::Qos(Qos { prefetch_count, global: false }))).await?;
    link.call(Class::Basic(Method::Consume(request))).await.map(drop)
}

impl Source for Subscription {
    fn name(&self) -> &str {
        &self.queue
    }

    fn set_accepted_risks(&mut self, accepted: AcceptedRisks) {
        self.accepted = accepted;
    }

    async fn connect(&mut self, _: &Positions) -> Result<(), SourceError> {
        if self.open.is_some() {
            // Releases the lock. The server gives the messages that weren't acknowledged to the next consumer.
            self.disconnect().await;
        }
        let (_, consumers) = self.queue_counts(self.exchange.clone()).await?;
        if consumers > 0 && !self.standbys.is_multiple_of(CONNECTS_PER_LOCK_ATTEMPT) {
            self.standbys += 1;
            return Err(SourceError::Standby);
        }
        let mut link = Link::connect(&self.servers).await?;
        let started = self.start(&mut link).await;
        self.standbys = matches!(started, Err(SourceError::Standby)).into();
        match started {
            Ok(()) => self.open = Some(Open { link, last: None, failure: None }),
            Err(_) => link.close().await,
        }
        started
    }

    async fn receive(&mut self, limit: usize) -> Result<Vec<Received>, SourceError> {
        let Open { link, last, failure } = self.open()?;
        let mut next = Some(match failure.take() {
            Some(error) => Err(error),
            None => link.message().await,
        });
        let mut received = Vec::new();
        let mut bytes = 0;
        while let Some(result) = next {
            match result {
                Ok((tag, message)) => {
                    *last = Some(tag);
                    bytes += message.size();
                    received.push(message);
                }
                Err(error) if received.is_empty() => return Err(SourceError::unavailable(error.to_string())),
                Err(error) => *failure = Some(error),
            }
            let has_capacity = failure.is_none() && received.len() < limit && bytes < BATCH_BYTES;
            // Tokio's cooperative scheduling budget would otherwise end a batch after 128 messages.
            next = has_capacity.then(|| unconstrained(link.message()).now_or_never()).flatten();
        }
        Ok(received)
    }

    async fn acknowledge(&mut self) -> Result<(), SourceError> {
        let Open { link, last, .. } = self.open()?;
        if let Some(delivery_tag) = last.take() {
            link.send(Class::Basic(Method::Ack(Ack { delivery_tag, multiple: true })));
        }
        Ok(())
    }

    async fn disconnect(&mut self) {
        for link in [self.open.take().map(|open| open.link), self.control_link.take()].into_iter().flatten() {
            link.close().await;
        }
    }

    async fn behind(&mut self) -> Result<u64, SourceError> {
        Ok(self.queue_counts(None).await?.0.into())
    }
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription").field("queue", &self.queue).finish_non_exhaustive()
    }
}
