//! Receives on one link at a time, and attaches the next when that has ended.

use super::read;
use crate::{
    broker::Node,
    connection::{ANSWER_TIME, Attached, Connection},
    fault::{BUSY_WAIT, Fault, Kind, Result},
    wire::Sections,
};
use fe2o3_amqp::{
    link::delivery::DeliveryInfo,
    types::{
        definitions::Fields,
        messaging::{Batch, Data},
        primitives::{Symbol, Value},
    },
};
use futures_util::FutureExt;
use outbox_core::consume::Received;
use std::{
    mem,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{
    task::coop::unconstrained,
    time::{Instant, sleep, timeout},
};

/// How many milliseconds Service Bus waits for a session that has messages.
const SESSION_WAIT_MILLIS: u32 = 30_000;

/// A session is given back if its first message doesn't come in this time.
const FIRST_MESSAGE_WAIT: Duration = Duration::from_secs(5);

/// The same for each further message. Meanwhile Service Bus also deletes the accepted ones, for which the client can't wait.
const NEXT_MESSAGE_WAIT: Duration = Duration::from_millis(300);

/// A link that ends sooner, and without a message, isn't attached again at once.
const MIN_LIFE: Duration = Duration::from_secs(1);

/// What the receivers of a subscription share.
pub(super) struct Shared {
    pub(super) connection: Connection,
    pub(super) node: Node,
    /// How long a session gets credit, so that its lock needs no renewal and others get their turn. `None` without sessions.
    pub(super) session_time: Option<Duration>,
    /// The frames that can wait in each link.
    pub(super) frames: usize,
    /// The messages that each link may get now.
    pub(super) credit: AtomicU32,
}

pub(super) struct Receiver {
    shared: Arc<Shared>,
    link: Option<Link>,
    /// When the last attach began or ended.
    since: Instant,
}

struct Link {
    attached: Attached<fe2o3_amqp::Receiver>,
    has_received: bool,
    to_accept: Vec<DeliveryInfo>,
    /// An error that came behind some messages.
    failure: Option<Fault>,
}

impl Receiver {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self { shared, link: None, since: Instant::now() }
    }

    /// Waits for a message.
    pub(super) async fn next(mut self) -> Result<(Self, Received)> {
        loop {
            let fault = match self.wait().await {
                Ok(Some(message)) => return Ok((self, message)),
                Ok(None) => {
                    self.detach().await;
                    continue;
                }
                Err(fault) => fault,
            };
            let has_worked =
                self.link.take().is_some_and(|link| link.has_received) || self.since.elapsed() >= MIN_LIFE;
            match fault.kind {
                _ if !self.shared.connection.is_open() => return Err(fault),
                // The link was idle, the lock of its session has expired, or no session has messages.
                Kind::Ended | Kind::TimedOut if has_worked => {}
                Kind::Busy | Kind::TimedOut => sleep(BUSY_WAIT).await,
                _ => return Err(fault),
            }
        }
    }

    /// `None` if the session has no more messages, or has had its time.
    async fn wait(&mut self) -> Result<Option<Received>> {
        let Shared { connection, node, session_time, credit, .. } = &*self.shared;
        let link = match &mut self.link {
            Some(link) => link,
            none => {
                self.since = Instant::now();
                let link = none.insert(Box::pin(attach(&self.shared)).await?);
                self.since = Instant::now();
                link
            }
        };
        link.failure.take().map_or(Ok(()), Err)?;
        let (credit, has_time) =
            (credit.load(Relaxed), session_time.is_none_or(|time| self.since.elapsed() < time));
        // Credit is never taken back, because messages may be on their way.
        if (has_time || !link.has_received) && link.attached.link.credit() < credit {
            link.attached.link.set_credit(credit).await?;
        }
        let next = match session_time {
            None => Some(link.receive(&node.name).await),
            Some(_) if !link.has_received => {
                connection.traffic.timeout(FIRST_MESSAGE_WAIT, link.receive(&node.name)).await
            }
            // Large messages of other sessions extend the wait too, so it needs an upper limit.
            Some(time) => {
                let next = connection.traffic.timeout(NEXT_MESSAGE_WAIT, link.receive(&node.name));
                timeout(*time, next).await.ok().flatten()
            }
        };
        next.transpose()
    }

    /// Returns when the broker has read what was sent on the link.
    pub(super) async fn detach(&mut self) {
        if let Some(link) = self.link.take() {
            // If the connection has failed, the next attach reports it.
            drop(self.shared.connection.answer(ANSWER_TIME, Box::pin(link.attached.link.close())).await);
        }
    }

    /// Takes a message that has arrived already.
    pub(super) fn arrived(&mut self) -> Option<Received> {
        let link = self.link.as_mut()?;
        // Tokio would end a batch after 128 messages.
        let result = unconstrained(link.receive(&self.shared.node.name)).now_or_never()?;
        result.map_err(|fault| link.failure = Some(fault)).ok()
    }

    /// Tells the broker that the messages are stored. If that gets lost, it sends them again.
    pub(super) async fn settle(&mut self) -> Result<()> {
        let Some(Link { attached, to_accept, .. }) = &mut self.link else { return Ok(()) };
        Ok(attached.link.accept_all(mem::take(to_accept)).await?)
    }
}

impl Link {
    /// Loses no message if it is cancelled.
    async fn receive(&mut self, queue: &str) -> Result<Received> {
        let (delivery, message) = self.attached.link.recv::<Batch<Data>>().await?.into_parts();
        self.to_accept.push(delivery);
        self.has_received = true;
        Ok(read::message(queue, &Sections::joined(message.body)))
    }
}

async fn attach(Shared { connection, node, session_time, frames, .. }: &Shared) -> Result<Link> {
    let (mut source, mut properties, mut wait) = (node.source(), None, Duration::ZERO);
    if session_time.is_some() {
        // A filter without a name asks for any session that has messages and isn't locked.
        source.filter =
            Some([(Symbol::from("com.microsoft:session-filter"), Value::Null)].into_iter().collect());
        properties = Some(Fields::from_iter([(
            Symbol::from("com.microsoft:timeout"),
            Value::Uint(SESSION_WAIT_MILLIS),
        )]));
        wait = Duration::from_millis(SESSION_WAIT_MILLIS.into());
    }
    let attached = connection.receiver(source, properties, *frames, wait).await?;
    Ok(Link { attached, has_received: false, to_accept: Vec::new(), failure: None })
}
