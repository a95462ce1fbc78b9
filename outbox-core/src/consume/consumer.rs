//! A subscription with the relay that handles its messages.

use super::{
    FormatError, Positions, Received, Source, SourceError,
    format::{Reader, refusing_repeats},
    jump,
    receiver::{Build, Receiver},
    store::InboundStore,
    unhandled::Admission,
    unreadable::Rereader,
};
use crate::{
    event::EventName,
    origin::log,
    panics::catch_panic,
    raise::Envelope,
    relay::{Relay, RelayError, RelayHealth, Started, Task},
    risk::{SetupRisk, SetupRisks},
    router::Router,
};
use std::{fmt, sync::Arc, time::Duration};
use tokio::{
    sync::{oneshot, watch},
    time::timeout,
};

/// How long `start` waits for the broker to accept or reject a subscription.
const FIRST_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Receives events from a message broker, stores them, and calls their handlers. `StartOptions::consume` creates and runs one.
///
/// ```no_run
/// # use outbox_core as outbox_seaorm;
/// # async fn run(
/// #     orders: impl outbox_core::consume::Source,
/// #     inbound: impl outbox_core::consume::InboundStore + Clone,
/// #     handlers: outbox_core::Router,
/// # ) -> Result<(), Box<dyn std::error::Error>> {
/// use outbox_seaorm::consume::Consumer;
///
/// // `orders` comes from the broker's crate, and `inbound` has its own tables.
/// Consumer::new(orders, inbound, handlers).run(std::future::pending()).await?;
/// # Ok(())
/// # }
/// ```
///
/// * **Each message is stored once.** A duplicate is recognised by its source, id and name, as long as the row exists; see
///   [`Retention::dispatched`](crate::Retention::dispatched).
/// * **Order:** messages with the same key are handled in the order in which the broker delivers them.
/// * **A message that can't be read** becomes a dead letter with its bytes. Replay it after you have deployed a version
///   that reads it. Later unreadable messages of its key wait behind it, and readable ones pass it.
/// * **Messages that the broker has deleted too early** are reported by a dead letter; see [`Jump`](super::Jump).
/// * **Events without a handler are stored as finished,** so that a [catch-up](crate::operate::CatchUp::only_unhandled) can give
///   them to a later one. List those that you don't need with [`ignore_events`](Self::ignore_events). An event in a version that no
///   relay reads yet waits for one, and holds up its key.
/// * **With zero retention,** duplicates are still recognised for [`Retention::history`](crate::Retention::history), unless
///   you purge the inbox earlier.
/// * **Keys and headers** that aren't UTF-8, and keys with NUL, become hexadecimal: `0x00000007`. A key of more than 400
///   bytes, or a correlation id of more than 200, becomes its beginning and a hash.
/// * **Consumers can share tables** if their subscriptions have different names. They pass unreadable messages on as the
///   event `outbox.unreadable-message-of-…`.
/// * **Clients prefetch** about 64 MiB on Kafka, 32 MiB on RabbitMQ and AMQP 1.0, and 18 MiB on NATS. A larger message is
///   still read whole.
///
/// Give the router its handlers with [`on`](crate::RouterBuilder::on) or
/// [`discover_only`](crate::RouterBuilder::discover_only), not with `discover`, if the service also handles its own events.
#[must_use]
pub struct Consumer<C, S> {
    source: C,
    relay: Relay<S>,
    reader: Reader,
    build: Build,
    max_unfinished: u32,
    max_message_bytes: usize,
    admission: Admission,
}

/// A consumer couldn't start.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum ConsumerError {
    /// The consumer's relay couldn't start.
    #[error(transparent)]
    Relay(RelayError),
    /// The subscription has a risk that isn't accepted.
    #[error(transparent)]
    Risks(SetupRisks),
    /// The broker rejects the subscription.
    #[error("subscription {subscription:?}: {error}")]
    Source {
        /// The name of the subscription.
        subscription: String,
        /// The broker's error.
        error: SourceError,
    },
}

impl From<RelayError> for ConsumerError {
    fn from(error: RelayError) -> Self {
        match error {
            RelayError::Risks(risks) => Self::Risks(risks),
            error => Self::Relay(error),
        }
    }
}

/// Delegates to `Display`, because `main` prints a returned error with `Debug`.
impl fmt::Debug for ConsumerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl<C: Source, S: InboundStore + Clone> Consumer<C, S> {
    /// Creates a consumer. The tables of the store must not be those of the service's own outbox.
    pub fn new(source: C, store: S, router: Router) -> Self {
        Self::with_relay(source, Relay::new(store, router), &[])
    }

    pub(crate) fn with_relay(source: C, relay: Relay<S>, handled_elsewhere: &[EventName]) -> Self {
        let reader: Reader = Arc::new(|message| message.event().map(Some));
        // The events of handlers in other processes wait for them, even if no such process has started yet.
        let mut admission = Admission::default();
        admission.add_handled(handled_elsewhere);
        Self {
            source,
            relay,
            reader,
            build: Build::default(),
            max_unfinished: 1_000_000,
            max_message_bytes: 16 * 1024 * 1024,
            admission,
        }
    }

    pub(crate) fn in_build(self, build: Build) -> Self {
        Self { build, ..self }
    }

    /// Changes the relay: its configuration, observers and alerts.
    ///
    /// ```
    /// # use outbox_core::{RelayConfig, consume::*};
    /// # fn f<C: Source, S: InboundStore + Clone>(consumer: Consumer<C, S>) -> Consumer<C, S> {
    /// consumer.relay(|relay| relay.on_dead_letter(|letter| eprintln!("alert: {letter}")))
    /// # }
    /// ```
    pub fn relay(mut self, change: impl FnOnce(Relay<S>) -> Relay<S>) -> Self {
        self.relay = change(self.relay);
        self
    }

    /// Sets a parser for messages in a custom format. The parser returns `Ok(None)` to ignore a message. If it fails or
    /// panics, the message becomes a dead letter.
    ///
    /// ```
    /// # use outbox_core as outbox_seaorm;
    /// # use outbox_core::consume::*;
    /// # fn f<C: Source, S: InboundStore + Clone>(consumer: Consumer<C, S>) -> Consumer<C, S> {
    /// use outbox_seaorm::EventName;
    ///
    /// const PAID: EventName = EventName::new("payments.payment-received", 1);
    ///
    /// consumer.read_with(|message| match &*message.topic {
    ///     "legacy-payments" => message.as_event(&PAID).map(Some), // plain JSON
    ///     _ => message.event().map(Some),                         // CloudEvents
    /// })
    /// # }
    /// ```
    pub fn read_with(
        mut self,
        read: impl Fn(&Received) -> Result<Option<Envelope>, FormatError> + Send + Sync + 'static,
    ) -> Self {
        self.reader = Arc::new(move |message: &Received| {
            // The text of a panic can contain the payload.
            let error = "the closure of `read_with` panicked; the log of the service has the reason";
            catch_panic(|| read(message)).unwrap_or_else(|_| Err(FormatError::new(error)))
        });
        self
    }

    /// Stops receiving while this many stored messages are unfinished; default 1,000,000. Further messages wait in the
    /// broker. Unreadable messages don't count, nor do messages that wait only for a handler which has never run.
    pub fn max_unfinished(mut self, messages: u32) -> Self {
        self.max_unfinished = messages.max(1);
        self
    }

    /// Sets the size of the largest payload that is stored; default 16 MiB. A larger message becomes a dead letter without
    /// its payload. On MySQL and MariaDB, `max_allowed_packet` limits it too.
    pub fn max_message_bytes(mut self, bytes: usize) -> Self {
        self.max_message_bytes = bytes;
        self
    }

    /// Lists events that this service doesn't need, by their names without a version. In a name, `*` stands for any characters. As long
    /// as such an event has no handler, it isn't stored, and raises no alert.
    ///
    /// ```
    /// # use outbox_core::consume::*;
    /// # fn f<C: Source, S: InboundStore + Clone>(consumer: Consumer<C, S>) -> Consumer<C, S> {
    /// consumer.ignore_events(["orders.order-shipped", "billing.*"])
    /// # }
    /// ```
    pub fn ignore_events(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.admission.ignored.extend(names.into_iter().map(Into::into));
        self
    }

    /// Lets events without a handler wait until a build handles them, instead of storing them as finished. Later events of their key
    /// wait behind them.
    pub fn keep_unhandled(mut self) -> Self {
        self.admission.keeps_unhandled = true;
        self
    }

    /// Returns a handle that reports the health of the relay and of the subscription.
    pub fn health(&self) -> RelayHealth {
        self.relay.health()
    }

    /// Receives and handles messages until `shutdown` is ready, then stops gracefully like
    /// [`Relay::run`](crate::Relay::run). Messages that weren't stored stay in the broker.
    ///
    /// While broker or database can't be reached, it keeps trying.
    ///
    /// # Errors
    ///
    /// Only at the start: those of [`Relay::run`](crate::Relay::run), or the subscription is rejected or has a risk.
    ///
    /// # Cancel safety
    ///
    /// As [`Relay::run`](crate::Relay::run).
    pub fn run(
        self,
        shutdown: impl Future<Output = ()> + Send,
    ) -> impl Future<Output = Result<(), ConsumerError>> + Send {
        // Boxed to keep the caller's future small.
        Box::pin(self.run_until(shutdown, None))
    }

    /// Returns a task that counts as started after its first attempt to connect. A rejection is an error only until then. Later,
    /// the consumer reports it as its health and keeps trying, so that it doesn't stop the other tasks.
    pub(crate) fn into_task(self) -> Task<ConsumerError> {
        Task::new(Some(self.health()), |shutdown, started| self.run_until(shutdown, Some(started)))
    }

    async fn run_until(
        self,
        shutdown: impl Future<Output = ()> + Send,
        on_start: Option<Started>,
    ) -> Result<(), ConsumerError> {
        let (stop, stopped) = watch::channel(false);
        let (started, has_started) = oneshot::channel();
        let subscription = self.source.name().to_owned();
        let (relay, receiver) = self.into_parts();
        let mut relay_stopped = stopped.clone();
        let handle = async {
            let stopped = async { drop(relay_stopped.wait_for(|stop| *stop).await) };
            let announced = || started.send(()).unwrap_or_default();
            let result = relay.run_until(stopped, Box::new(announced)).await;
            stop.send_replace(true);
            result
        };
        let receive = async {
            // Only after the relay has announced its handlers. Otherwise an older instance could skip their events.
            if has_started.await.is_err() {
                return Ok(());
            }
            let (attempted, first_attempt) = oneshot::channel();
            let attempted = on_start.is_some().then_some(attempted);
            let receiving = relay.store().origin().scope(async {
                let mut stopped = stopped;
                tokio::select! {
                    biased;
                    () = relay.risk_gate().opened() => {}
                    _ = stopped.wait_for(|stop| *stop) => return Ok(()),
                }
                receiver.run(stopped, attempted).await
            });
            let (result, ()) = tokio::join!(receiving, report_start(first_attempt, on_start));
            stop.send_replace(true);
            result
        };
        let shutdown = async {
            shutdown.await;
            stop.send_replace(true);
            std::future::pending::<()>().await;
        };
        let work = async { tokio::join!(handle, receive) };
        let (handled, outcome) = tokio::select! {
            biased;
            done = work => done,
            () = shutdown => unreachable!("it never ends"),
        };
        handled?;
        outcome.map_err(|error| {
            if let SourceError::Rejected(cause) = &error
                && let Some(risks) = cause.downcast_ref::<SetupRisks>()
            {
                return ConsumerError::Risks(risks.clone());
            }
            ConsumerError::Source { subscription, error }
        })
    }

    /// Returns the relay, with the handlers for unreadable and missed messages, and the receiver that feeds it.
    fn into_parts(self) -> (Relay<S>, Receiver<C, S>) {
        let Self { mut source, relay, reader, build, max_unfinished, max_message_bytes, mut admission } =
            self;
        let subscription = source.name().to_owned();
        let accepted = relay.router().accepted().clone();
        let reader = refusing_repeats(reader, &subscription, &accepted);
        source.set_accepted_risks(accepted.clone());
        let store = relay.store().clone();
        if relay.retention().deletes_immediately() {
            store.keep_records();
        }
        if relay.router().routes().is_empty() && !admission.keeps_unhandled {
            log!(
                warn,
                subscription,
                "the consumer has no handlers, so it skips all events that no other relay handles; call .on(...)"
            );
        }
        let relay = relay.map_router(jump::with_handlers);
        admission.add_handled(relay.router().routes());
        let admission = Arc::new(admission);
        let rereader = Rereader::new(
            &subscription,
            store.clone(),
            reader.clone(),
            admission.clone(),
            relay.observers().clone(),
        );
        let relay = relay.map_router(|router| rereader.add_to(router));
        let receiver = Receiver {
            admission,
            order_warning: Some(unordered(&subscription)).filter(|risk| !accepted.contains(risk)),
            accepted,
            health: relay.health(),
            observers: relay.observers().clone(),
            source,
            store,
            reader,
            build,
            max_unfinished,
            max_message_bytes,
            max_row_bytes: max_message_bytes,
            seen: Positions::new(),
            capacity: 0,
            positions: Positions::new(),
            is_active: None,
            is_checked: false,
        };
        (relay, receiver)
    }
}

fn unordered(subscription: &str) -> SetupRisk {
    let problem = "the queue keeps no order, so the events of an ordering key can be handled in any order";
    let fix = "if their order matters, use a FIFO queue on SQS, or a queue with sessions on Service Bus";
    SetupRisk::new("unordered-queue", subscription, problem, fix).warning()
}

/// Calls `on_start` after the first attempt to connect, unless the broker has rejected it.
async fn report_start(first_attempt: oneshot::Receiver<()>, on_start: Option<Started>) {
    if let Some(on_start) = on_start
        && !matches!(timeout(FIRST_CONNECT_TIMEOUT, first_attempt).await, Ok(Err(_)))
    {
        on_start();
    }
}

impl<C: Source, S> fmt::Debug for Consumer<C, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consumer")
            .field("subscription", &self.source.name())
            .field("relay", &self.relay)
            .finish_non_exhaustive()
    }
}
