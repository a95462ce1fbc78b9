//! Publishing to the tables of a consumer in the same database.

use super::{PositionChange, Received, local_filter::Filter, store::InboundStore};
use crate::{
    publish::{Order, Outgoing, PublishError, Publisher},
    raise::Envelope,
    risk::SetupRisk,
    store::RAISED_AGGREGATE_HEADER,
    wake::wake_relays_of,
};
use parking_lot::Mutex;
use std::{fmt, sync::Arc};
use tokio::sync::oneshot::{self, error::TryRecvError};

/// Copies events into the tables of a consumer, without a broker. A relay on those tables calls the handlers.
///
/// To keep handlers and publications from waiting for each other, [`independent`](crate::RouterBuilder::independent) is
/// simpler.
///
/// A copy keeps what is left of its event's `give_up_after`.
///
/// **Events without a handler are stored as finished,** because they would block their ordering keys. A
/// [catch-up](crate::operate::CatchUp::only_unhandled) can give them to a later handler. The handlers of all relays on
/// the tables count, also of programs that aren't running. If another program gets a new handler, deploy it before the event
/// is raised, or call [`keep_unhandled`](Self::keep_unhandled). Until a relay has run on the tables, all events wait for one.
///
/// ```
/// # use outbox_core as outbox_seaorm;
/// # async fn run<S: outbox_core::consume::InboundStore + Clone>(outbox: S, inbound: S, handlers: outbox_core::Router)
/// #     -> Result<(), Box<dyn std::error::Error>> {
/// use outbox_seaorm::{Relay, Router, consume::LocalPublisher, publish::Publication};
/// # let stop = std::future::pending::<()>;
///
/// let local = Publication::new("local.handlers", LocalPublisher::new(inbound.clone())).events("*");
/// let publications = Router::builder().discover_only([]).publish(local).build()?; // … and those to brokers
/// tokio::spawn(Relay::new(outbox, publications).run(stop()));
/// tokio::spawn(Relay::new(inbound, handlers).run(stop()));
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct LocalPublisher<S> {
    store: S,
    /// The filter that finds events without a handler. If it is `None`, all events wait for one.
    filter: Option<Arc<Filter>>,
    /// Messages that wait for the next transaction.
    waiting: Arc<Mutex<Vec<Waiting>>>,
    /// The lock held by the call that is storing the waiting messages, so that concurrent calls share a
    /// transaction.
    storing: Arc<tokio::sync::Mutex<()>>,
}

struct Waiting {
    event: Envelope,
    done: oneshot::Sender<Result<(), String>>,
}

impl<S: InboundStore + Clone> LocalPublisher<S> {
    /// Creates a publisher that copies events into `store`. The publishing relay must use other tables than `store`.
    pub fn new(store: S) -> Self {
        Self { store, filter: Some(Arc::default()), waiting: Arc::default(), storing: Arc::default() }
    }

    /// Lets events without a handler wait until a build handles them. Later events of their key wait behind them.
    #[must_use]
    pub fn keep_unhandled(self) -> Self {
        Self { filter: None, ..self }
    }

    fn take_waiting(&self) -> Vec<Waiting> {
        std::mem::take(&mut *self.waiting.lock())
    }
}

impl<S: InboundStore + Clone> Publisher for LocalPublisher<S> {
    async fn publish(&self, message: Outgoing) -> Result<(), PublishError> {
        let mut event = Received::from(&message).event().map_err(PublishError::rejected)?;
        if let Some(filter) = &self.filter
            && !filter.admits(&self.store, &event.event_type).await?
        {
            event = event.without_handler();
        }
        let mut event = event.with_time_left(message.time_left);
        if let Some((kind, subject)) = message.ambiguous_type.zip(message.attributes.get("subject"))
            && let Some(id) = subject.strip_prefix(&format!("{kind}/"))
        {
            event.aggregate_type = Some(kind);
            event.aggregate_id = Some(id.to_owned());
            event.check().map_err(PublishError::rejected)?;
        }
        event.aggregate_type.take_if(|_| event.headers.contains_key(RAISED_AGGREGATE_HEADER));
        let (done, mut result) = oneshot::channel();
        self.waiting.lock().push(Waiting { event, done });
        // The first of several calls stores the messages of all. It holds the lock until it has sent their results.
        let _storing = self.storing.lock().await;
        match result.try_recv() {
            Ok(result) => return result.map_err(PublishError::unavailable),
            Err(TryRecvError::Closed) => return Err(PublishError::unavailable("storing it was interrupted")),
            Err(TryRecvError::Empty) => {}
        }
        let (events, waiting): (Vec<_>, Vec<_>) =
            self.take_waiting().into_iter().map(|Waiting { event, done }| (event, done)).unzip();
        let stored = self.store.store_received("local", &events, &PositionChange::default()).await;
        let result = stored.map(drop).map_err(|error| error.to_string());
        for done in waiting {
            drop(done.send(result.clone()));
        }
        wake_relays_of(self.store.outbox_name().as_ref());
        result.map_err(PublishError::unavailable)
    }

    async fn check(&self, _: &[String]) -> Result<Vec<SetupRisk>, PublishError> {
        self.store.check().await.map(|()| Vec::new()).map_err(PublishError::rejected)
    }

    async fn order_of(&self, _: &[String]) -> Result<Order, PublishError> {
        Ok(Order::KEPT)
    }

    fn is_local(&self) -> bool {
        true
    }
}

impl<S> fmt::Debug for LocalPublisher<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocalPublisher").finish_non_exhaustive()
    }
}
